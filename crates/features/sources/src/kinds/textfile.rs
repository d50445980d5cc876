//! Reads `*.prom` files, like the textfile collector of node_exporter.

use crate::env::Env;
use crate::exposition;
use crate::sample::Sample;
use crate::source::{Kind, Source};
use crate::spec::{Mode, Spec};
use async_trait::async_trait;
use peermon_model::{Unit, units};
use serde::Deserialize;
use std::collections::HashSet;
use std::fs::{self, File};
use std::hash::BuildHasher;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinHandle;

pub(crate) const KIND: Kind = Kind {
    name: "textfile",
    mode: Mode::PollEachNode,
    secrets: &[],
    build,
};

const FILES_MAX: usize = 1_000;
/// The size of all files together.
const BYTES_MAX: u64 = 16 << 20;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    /// Files that have not changed for this long are ignored.
    max_age: Option<String>,
}

struct TextFiles {
    directory: PathBuf,
    max_age: Duration,
    /// A read that outlasted its timeout. No other is started, because each occupies a thread.
    reading: Option<JoinHandle<Result<Vec<TextFile>, String>>>,
}

struct TextFile {
    name: String,
    /// The age and contents.
    contents: io::Result<(Duration, String)>,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, String> {
    let options: Options = spec.options()?;
    let max_age = options.max_age.as_deref().map(units::parse_duration);
    let max_age = (max_age.transpose()).map_err(|error| format!("max_age: {error}"))?;
    if spec.target().is_empty() {
        return Err("the target must be a directory of *.prom files".into());
    }
    Ok(Box::new(TextFiles {
        directory: spec.target().into(),
        max_age: max_age.unwrap_or(Duration::MAX),
        reading: None,
    }))
}

#[async_trait]
impl Source for TextFiles {
    async fn run(&mut self, env: &Env) -> Result<(), String> {
        let directory = self.directory.clone();
        let reading = (self.reading)
            .get_or_insert_with(|| tokio::task::spawn_blocking(move || read_all(&directory)));
        let files = reading.await;
        self.reading = None;

        let mut seen = HashSet::new();
        for TextFile { name, contents } in files.map_err(|error| error.to_string())?? {
            let errors = match contents {
                Ok((age, text)) => self.push_file(env, &name, age, &text, &mut seen)?,
                Err(error) => {
                    env.warn(format!("{name}: {error}"));
                    1
                }
            };
            let sample = Sample::gauge("textfile.errors", Unit::Count, errors.into());
            env.push(sample.label("file", name).help("Problems with the file."))?;
        }
        Ok(())
    }
}

impl TextFiles {
    /// Pushes the valid samples of one file, and returns the number of problems.
    fn push_file(
        &self,
        env: &Env,
        name: &str,
        age: Duration,
        text: &str,
        seen: &mut HashSet<u64>,
    ) -> Result<u32, String> {
        let sample = Sample::gauge("textfile.age", Unit::Seconds, age.as_secs_f64());
        env.push((sample.label("file", name)).help("Time since the file was written."))?;
        if age > self.max_age {
            let age = units::age(age.as_secs_f64());
            env.warn(format!(
                "{name}: ignored, because its age of {age} exceeds max_age"
            ));
            return Ok(1);
        }

        let mut errors = 0;
        for (line, sample) in exposition::samples(text) {
            let problem = match sample {
                Ok(sample)
                    if seen.insert(seen.hasher().hash_one((&sample.metric, &sample.labels))) =>
                {
                    env.push(sample)
                        .map_err(|error| format!("{name}:{line}: {error}"))?;
                    continue;
                }
                Ok(sample) => format!("{:.60} repeats an earlier series", sample.metric),
                Err(problem) => problem,
            };
            env.warn(format!("{name}:{line}: {problem}"));
            errors += 1;
        }
        Ok(errors)
    }
}

/// Reads the files, smallest first, so that one that reaches a limit does not hide the others.
fn read_all(directory: &Path) -> Result<Vec<TextFile>, String> {
    let unreadable = |error| format!("cannot read {}: {error}", directory.display());
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.extension().is_some_and(|suffix| suffix == "prom") {
            paths.push((path.metadata().map_or(0, |data| data.len()), path));
        }
        if paths.len() > FILES_MAX {
            return Err(format!("the directory has more than {FILES_MAX} files"));
        }
    }
    paths.sort();

    let mut budget = BYTES_MAX;
    let files = paths.iter().map(|(_, path)| TextFile {
        name: (path.file_name().unwrap_or_default().to_string_lossy()).into(),
        contents: read(path, &mut budget),
    });
    Ok(files.collect())
}

fn read(path: &Path, budget: &mut u64) -> io::Result<(Duration, String)> {
    let metadata = path.metadata()?;
    // Opening a FIFO would block.
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let Some(remaining) = budget.checked_sub(metadata.len()) else {
        let message = format!("the files exceed {} MiB together", BYTES_MAX >> 20);
        return Err(io::Error::other(message));
    };

    let mut bytes = Vec::new();
    File::open(path)?.take(*budget).read_to_end(&mut bytes)?;
    *budget = remaining;
    let age = metadata.modified()?.elapsed().unwrap_or_default();
    Ok((age, String::from_utf8_lossy(&bytes).into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::SourceTest;
    use crate::trial::testing::{lines, poll};
    use serde_json::json;
    use std::time::SystemTime;

    /// Polls files that are given as their name, age in hours and contents.
    async fn check(files: &[(&str, u64, &str)]) -> (Vec<String>, SourceTest) {
        let directory = tempfile::tempdir().expect("a directory");
        for (name, hours, text) in files {
            let path = directory.path().join(name);
            fs::write(&path, text).expect("a writable file");
            let time = SystemTime::now() - Duration::from_hours(*hours);
            (File::open(path).and_then(|file| file.set_modified(time))).expect("a new time");
        }
        let target = directory.path();
        let definition =
            json!({"kind": "textfile", "target": target, "max_age": "2h", "series_max": 20});
        let test = poll(definition).await;
        let mut lines = lines(&test);
        lines.retain(|line| !line.contains("textfile."));
        (lines, test)
    }

    #[tokio::test]
    async fn old_file_shows_its_age_and_expires() {
        let files = [
            ("a.prom", 1, "a 1"),
            ("b.prom", 3, "b 1"),
            ("c.tmp", 0, "c 1"),
        ];
        let (lines, test) = check(&files).await;

        assert_eq!(lines, ["here a 1"]);
        let ages = test.samples.iter().filter(|s| s.metric == "textfile.age");
        assert_eq!(Vec::from_iter(ages.map(|s| s.value as u32 / 3599)), [1, 3]);
        assert!(test.warnings[0].starts_with("b.prom: ignored"));
    }

    #[tokio::test]
    async fn bad_line_is_named_and_the_others_are_kept() {
        let (lines, test) = check(&[("a.prom", 0, "a 1\nb one\nc 3")]).await;
        assert_eq!(lines, ["here a 1", "here c 3"]);
        assert_eq!(test.warnings, ["a.prom:2: \"one\" is not a number"]);
    }

    #[tokio::test]
    async fn repeated_series_affects_only_its_line() {
        let (lines, test) = check(&[("a.prom", 0, "a 1"), ("b.prom", 0, "a 2\nb 3")]).await;
        assert_eq!(lines, ["here a 1", "here b 3"]);
        assert_eq!(test.warnings, ["b.prom:1: a repeats an earlier series"]);
    }

    #[tokio::test]
    async fn file_with_too_many_series_does_not_hide_the_others() {
        let flood: String = (0..50).map(|i| format!("a{{i=\"{i}\"}} 1\n")).collect();
        let (lines, test) = check(&[("a.prom", 0, &flood), ("z.prom", 0, "z 1")]).await;
        assert!(lines.contains(&"here z 1".into()));
        assert!(
            test.error
                .is_some_and(|e| e.starts_with("a.prom:17: more than 20 series"))
        );
    }
}
