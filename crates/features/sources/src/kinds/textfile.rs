//! Reads `*.prom` files, like the textfile collector of node_exporter.

use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::buffer::Update;
use crate::polling::env::Env;
use crate::polling::exposition;
use crate::polling::response::Meter;
use crate::polling::sample::Sample;
use crate::polling::source::{Kind, Source};
use async_trait::async_trait;
use peermon_localfile::{Access, Directory};
use peermon_model::{Unit, labels_bytes, units};
use peermon_platform::clock::system_time;
use serde::Deserialize;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::task::JoinHandle;

pub(crate) const KIND: Kind = Kind {
    name: "textfile",
    mode: Mode::PollEachNode,
    credentials: |_| None,
    metrics: &["textfile.age", "textfile.errors"],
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
    reader: Reader,
    max_age: Duration,
}

/// Reads the files of one directory.
pub(super) struct Reader {
    directory: PathBuf,
    /// A read that outlasted its timeout. No other is started, because each occupies a thread.
    reading: Option<JoinHandle<Result<Vec<TextFile>, RunError>>>,
}

struct TextFile {
    name: String,
    /// The time of the last change, and the contents.
    contents: io::Result<(SystemTime, Vec<u8>)>,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    let options: Options = spec.options()?;
    let max_age = options.max_age.as_deref().map(units::parse_duration);
    let max_age = max_age
        .transpose()
        .map_err(|error| DefinitionError::part("max_age", error))?;
    if spec.target().is_empty() {
        return Err(Invalid(
            "the target must be a directory of *.prom files".into(),
        ));
    }
    Ok(Box::new(TextFiles {
        reader: Reader::new(spec.target().into()),
        max_age: max_age.unwrap_or(Duration::MAX),
    }))
}

#[async_trait]
impl Source for TextFiles {
    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        for TextFile { name, contents } in self.reader.read(env).await? {
            let errors = match contents {
                Ok((changed, text)) => {
                    let age = (UNIX_EPOCH + system_time())
                        .duration_since(changed)
                        .unwrap_or_default();
                    self.push_file(env, &name, age, &text).await?
                }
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
    async fn push_file(
        &self,
        env: &Env,
        name: &str,
        age: Duration,
        text: &[u8],
    ) -> Result<u32, RunError> {
        let sample = Sample::gauge("textfile.age", Unit::Seconds, age.as_secs_f64());
        env.push(
            sample
                .label("file", name)
                .help("Time since the file was written."),
        )?;
        if age > self.max_age {
            let age = units::age(age.as_secs_f64());
            env.warn(format!(
                "{name}: ignored, because its age of {age} exceeds max_age"
            ));
            return Ok(1);
        }
        push_samples(env, name, text).await
    }
}

impl Reader {
    pub(super) fn new(directory: PathBuf) -> Reader {
        let reading = None;
        Reader { directory, reading }
    }

    /// Adds the files to a scrape, with node_exporter's metrics about them. As there, a file that
    /// cannot be read does not fail the scrape.
    pub(super) async fn push_as_exporter(&mut self, env: &Env) -> Result<(), RunError> {
        let files = self.read(env).await;
        let mut has_failed = files.is_err();
        let files = files.inspect_err(|error| env.warn(error));
        for TextFile { name, contents } in files.unwrap_or_default() {
            let contents = contents.inspect_err(|error| env.warn(format!("{name}: {error}")));
            let Ok((changed, text)) = contents else {
                has_failed = true;
                continue;
            };
            has_failed |= push_samples(env, &name, &text).await? > 0;

            let time = changed.duration_since(UNIX_EPOCH).unwrap_or_default();
            let seconds = time.as_secs() as f64;
            let sample = Sample::gauge("node_textfile_mtime_seconds", Unit::None, seconds);
            let path = self.directory.join(name);
            let sample = sample.label("file", path.to_string_lossy());
            env.push(sample.help("When the file was written."))?;
        }
        let failed = f64::from(u8::from(has_failed));
        let sample = Sample::gauge("node_textfile_scrape_error", Unit::None, failed);
        env.push(sample.help("1 if a file could not be read in full."))
    }

    async fn read(&mut self, env: &Env) -> Result<Vec<TextFile>, RunError> {
        let directory = self.directory.clone();
        let access = env.access(&directory);
        let reading = self.reading.get_or_insert_with(|| {
            peermon_platform::spawn_blocking(move || read_all(&directory, access))
        });
        let files = reading.await;
        self.reading = None;
        files.map_err(RunError::other)?
    }
}

/// Pushes the valid samples of the file `name`, and returns the number of invalid lines.
async fn push_samples(env: &Env, name: &str, text: &[u8]) -> Result<u32, RunError> {
    let mut errors = 0;
    let mut meter = Meter::new(env);
    meter.hold(text.len())?;
    for (line, sample) in exposition::samples(text) {
        let labels = sample.as_ref().map_or(0, |one| labels_bytes(&one.labels));
        meter.pass(size_of::<Sample>() + labels).await;
        let problem = match sample {
            Ok(sample) => match env.record(sample, Update::Set) {
                Ok(()) => continue,
                Err(refusal) if refusal.stops_poll() => {
                    return Err(RunError::context(format!("{name}:{line}"), refusal));
                }
                Err(refusal) => refusal.to_string(),
            },
            Err(problem) => problem.to_string(),
        };
        env.warn(format!("{name}:{line}: {problem}"));
        errors += 1;
    }
    Ok(errors)
}

/// Reads the files, smallest first, so that a limit is reported for the largest.
fn read_all(path: &Path, access: Access) -> Result<Vec<TextFile>, RunError> {
    let unreadable = |error| match access {
        Access::Configured => RunError::File(path.into(), error),
        Access::Public => RunError::File(path.into(), error)
            .hint("change that, or add it to the node's sources.directories"),
    };
    let directory = Directory::open(path, access).map_err(unreadable)?;

    let mut names = Vec::new();
    for name in directory.names().map_err(unreadable)? {
        let name = name.map_err(unreadable)?;
        if Path::new(&name).extension() == Some("prom".as_ref()) {
            names.push((directory.size(&name), name));
        }
        if names.len() > FILES_MAX {
            return Err(RunError::Limit(format!(
                "the directory has more than {FILES_MAX} files"
            )));
        }
    }
    names.sort();

    let mut budget = BYTES_MAX;
    let files = names.iter().map(|(_, name)| TextFile {
        name: name.to_string_lossy().into(),
        contents: read(&directory, name, &mut budget),
    });
    Ok(files.collect())
}

fn read(
    directory: &Directory,
    name: &OsStr,
    budget: &mut u64,
) -> io::Result<(SystemTime, Vec<u8>)> {
    let file = directory.file(name).map_err(io::Error::other)?;
    if file.metadata().len() > *budget {
        let message = format!("the files exceed {} MiB together", BYTES_MAX >> 20);
        return Err(io::Error::other(message));
    }

    let changed = file.metadata().modified()?;
    let bytes = file.read(*budget).map_err(io::Error::other)?;
    *budget -= bytes.len() as u64;

    let mut text = Vec::with_capacity(bytes.len());
    peermon_model::text::Decoded::new(bytes.as_slice()).read_to_end(&mut text)?;
    Ok((changed, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::SourceTest;
    use crate::polling::trial::testing::{lines, poll, poll_setting};
    use serde_json::json;
    use std::fs::{self, File, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    /// Polls files that are given as their name, age in hours and contents.
    async fn check(files: &[(&str, u64, &str)]) -> (Vec<String>, SourceTest) {
        let directory = tempfile::tempdir().expect("a directory");
        for (name, hours, text) in files {
            let path = directory.path().join(name);
            fs::write(&path, text).expect("a writable file");
            let time = SystemTime::now() - Duration::from_hours(*hours);
            File::open(path)
                .and_then(|file| file.set_modified(time))
                .expect("a new time");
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
        assert_eq!(test.warnings, ["a.prom:2: the value is not a number"]);
    }

    #[tokio::test]
    async fn byte_order_mark_does_not_cost_the_first_line() {
        let (lines, _) = check(&[("a.prom", 0, "\u{feff}a 1\r\nb 2\r\n")]).await;
        assert_eq!(lines, ["here a 1", "here b 2"]);
    }

    #[tokio::test]
    async fn repeated_series_affects_only_its_line() {
        let (lines, test) = check(&[("a.prom", 0, "a 1"), ("b.prom", 0, "a 2\nb 3")]).await;
        assert_eq!(lines, ["here a 1", "here b 3"]);
        assert_eq!(
            test.warnings,
            [r#"b.prom:1: skipped "a": it repeats an earlier series"#]
        );
    }

    #[tokio::test]
    async fn file_with_too_many_series_is_named() {
        let flood: String = (0..50).map(|i| format!("a{{i=\"{i}\"}} 1\n")).collect();
        let (_, test) = check(&[("a.prom", 0, &flood), ("z.prom", 0, "z 1")]).await;
        assert!(
            test.error
                .is_some_and(|e| e.starts_with("a.prom:17: more than 20 series"))
        );
    }

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[tokio::test]
    async fn links_do_not_disclose_a_private_file() {
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let path = |name| directory.path().join(name);
        set_mode(directory.path(), 0o1777);
        for (name, text, mode) in [("key", "hunter 2", 0o600), ("a.prom", "a 1", 0o644)] {
            fs::write(path(name), text).unwrap();
            set_mode(&path(name), mode);
        }
        symlink(path("key"), path("soft.prom")).unwrap();
        fs::hard_link(path("key"), path("hard.prom")).unwrap();

        let definition = json!({"kind": "textfile", "target": directory.path()});
        for test in [
            poll(definition.clone()).await,
            poll_setting(definition, "").await,
        ] {
            assert!(lines(&test).contains(&"here a 1".into()));
            assert_eq!(test.warnings.len(), 2, "{test:?}");
            assert!(!format!("{test:?}").contains("hunter"), "{test:?}");
        }
    }

    #[tokio::test]
    async fn setting_reads_a_private_directory_only_if_the_node_allows_it() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        set_mode(root, 0o700);
        fs::write(root.join("a.prom"), "a 1").unwrap();
        fs::create_dir(root.join("sub")).unwrap();

        for (target, allowed, is_read) in [
            ("", "", true),
            ("", "sub", false),
            ("sub/..", "sub", false),
            ("missing", "sub", false),
        ] {
            let definition = json!({"kind": "textfile", "target": root.join(target)});
            let config = format!("sources.directories = [{:?}]", root.join(allowed));
            let test = poll_setting(definition, &config).await;
            assert_eq!(lines(&test).contains(&"here a 1".into()), is_read);
            let is_refused = test
                .error
                .is_some_and(|e| e.contains("is missing, or is not"));
            assert_eq!(is_refused, !is_read, "{target}");
        }
    }
}
