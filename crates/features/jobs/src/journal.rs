//! A file of JSON lines in the state directory, in which the last line of each key counts.
//!
//! A change is one appended line, so its cost does not grow with the number of jobs. The file is
//! written anew when most of its lines are outdated.

use parking_lot::Mutex;
use peermon_api::Error;
use peermon_api::codec::from_stored_value;
use peermon_runtime::{Context, blocking, write_durably};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The outdated lines that are always tolerated.
const SPARE_LINES: usize = 256;
/// The least time between two flushes to the disk that nobody waits for.
const SYNC_PAUSE: Duration = Duration::from_millis(500);

/// What a saved change must survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Survive {
    /// A crash of the daemon. It reaches the disk a moment later.
    Crash,
    /// A power failure.
    PowerFailure,
}

/// One journal. Clones share it.
#[derive(Clone)]
pub(crate) struct Journal {
    cx: Context,
    name: &'static str,
    inner: Arc<Inner>,
    has_changed: Arc<Notify>,
}

struct Inner {
    path: PathBuf,
    lines: Mutex<Lines>,
    /// `None` if the file must be written anew. It is locked first, and only on worker threads.
    file: Mutex<Option<Arc<File>>>,
}

#[derive(Default)]
struct Lines {
    by_key: BTreeMap<String, Vec<u8>>,
    unwritten: Vec<u8>,
    /// The lines in the file and in `unwritten`.
    count: usize,
}

impl Journal {
    /// Opens the journal `name`. Returns its entries in the order of their keys, or `None` if there is no such file.
    pub(crate) fn open<T: DeserializeOwned>(
        cx: &Context,
        name: &'static str,
        key: fn(&T) -> String,
    ) -> (Journal, Option<Vec<T>>) {
        let (inner, entries) = Inner::open(cx.host.state_dir().join(name), key);
        let journal = Journal {
            cx: cx.clone(),
            name,
            inner: Arc::new(inner),
            has_changed: Arc::default(),
        };
        cx.supervise(name, &journal, |journal| async move {
            loop {
                journal.has_changed.notified().await;
                if journal.save(Survive::PowerFailure).await.is_err() {
                    journal.has_changed.notify_one();
                }
                tokio::time::sleep(SYNC_PAUSE).await;
            }
        });
        let stopping = journal.clone();
        cx.on_shutdown(async move {
            if !stopping.inner.lines.lock().unwritten.is_empty() {
                stopping.save(Survive::PowerFailure).await.ok();
            }
        });
        (journal, entries)
    }

    /// Replaces an entry. It is saved soon, or by [`Journal::save`].
    pub(crate) fn set(&self, key: String, entry: &impl Serialize) {
        self.inner.set(key, entry);
        self.has_changed.notify_one();
    }

    /// Leaves an entry out when the file is next written anew. Until then, a restart brings it back.
    pub(crate) fn forget(&self, key: &str) {
        self.inner.lines.lock().by_key.remove(key);
    }

    /// Returns when all changes so far are saved.
    pub(crate) async fn save(&self, survive: Survive) -> Result<(), Error> {
        let inner = self.inner.clone();
        let result = blocking(move || inner.save(survive)).await?;
        let problem = result.err().map(|error| {
            let path = self.inner.path.display();
            format!("cannot save jobs in {path}: {error}")
        });
        self.cx.set_storage_problem(self.name, problem.clone());
        problem.map_or(Ok(()), |problem| Err(Error::Conflict(problem)))
    }
}

impl Inner {
    fn open<T: DeserializeOwned>(path: PathBuf, key: fn(&T) -> String) -> (Inner, Option<Vec<T>>) {
        let bytes = std::fs::read(&path).inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(?path, %error, "cannot read the saved jobs");
            }
        });
        let mut lines = Lines::default();
        let mut entries = BTreeMap::new();
        for line in bytes.as_deref().unwrap_or_default().split(|b| *b == b'\n') {
            // A power failure can leave the last line incomplete.
            let value = serde_json::from_slice(line).ok();
            if let Some(entry) = value.and_then(|value| from_stored_value::<T>(&value).ok()) {
                lines.by_key.insert(key(&entry), [line, b"\n"].concat());
                entries.insert(key(&entry), entry);
            }
        }
        let inner = Inner {
            path,
            lines: Mutex::new(lines),
            file: Mutex::default(),
        };
        (
            inner,
            bytes.is_ok().then(|| entries.into_values().collect()),
        )
    }

    fn set(&self, key: String, entry: &impl Serialize) {
        let mut line = serde_json::to_vec(entry).expect("entries serialise to JSON");
        line.push(b'\n');
        let mut lines = self.lines.lock();
        lines.unwritten.extend(&line);
        lines.count += 1;
        lines.by_key.insert(key, line);
    }

    fn save(&self, survive: Survive) -> io::Result<()> {
        let file = self.write()?;
        if survive == Survive::Crash {
            return Ok(());
        }
        // After a failed flush, nobody knows what the file holds.
        file.sync_data().inspect_err(|_| *self.file.lock() = None)
    }

    fn write(&self) -> io::Result<Arc<File>> {
        let mut slot = self.file.lock();
        let mut lines = self.lines.lock();
        let unwritten = std::mem::take(&mut lines.unwritten);
        let is_compact = lines.count <= 2 * lines.by_key.len() + SPARE_LINES;

        let file = if let Some(file) = slot.take().filter(|_| is_compact) {
            drop(lines);
            (&*file).write_all(&unwritten)?;
            file
        } else {
            let all = Vec::from_iter(lines.by_key.values().flatten().copied());
            lines.count = lines.by_key.len();
            drop(lines);
            write_durably(&self.path, &all)?;
            Arc::new(File::options().append(true).open(&self.path)?)
        };
        *slot = Some(file.clone());
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    type Entry = (String, u32);

    fn open(path: &Path) -> (Inner, Option<Vec<Entry>>) {
        Inner::open(path.into(), |entry: &Entry| entry.0.clone())
    }

    fn put(journal: &Inner, key: &str, value: u32) -> io::Result<()> {
        journal.set(key.into(), &(key, value));
        journal.save(Survive::Crash)
    }

    #[test]
    fn last_whole_line_of_a_key_counts_and_the_file_stays_small() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("journal");
        let (journal, entries) = open(&path);
        assert_eq!(entries, None);
        for value in 0..1000 {
            put(&journal, "a", value)?;
        }
        assert!(std::fs::read_to_string(&path)?.lines().count() <= SPARE_LINES + 2);

        File::options()
            .append(true)
            .open(&path)?
            .write_all(b"[\"a\",1")?;
        put(&open(&path).0, "b", 7)?;
        assert_eq!(
            open(&path).1,
            Some(vec![("a".into(), 999), ("b".into(), 7)])
        );
        Ok(())
    }

    #[test]
    fn change_that_could_not_be_saved_is_saved_with_the_next() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("missing/journal");
        let (journal, _) = open(&path);
        assert!(put(&journal, "a", 1).is_err());

        std::fs::create_dir(directory.path().join("missing"))?;
        put(&journal, "b", 2)?;
        assert_eq!(open(&path).1, Some(vec![("a".into(), 1), ("b".into(), 2)]));
        Ok(())
    }
}
