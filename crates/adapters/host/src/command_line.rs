//! Reads the command lines of processes without getting stuck with them.
//!
//! The kernel copies a command line from the process's memory, under a lock. A thread that waits
//! for a dead file server can hold that lock, whatever the state of the main thread. The read
//! therefore runs on a thread that the caller can abandon.

use crate::file::{read_prefix, read_trimmed};
use crate::pool::Pool;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// Number of bytes read of a command line, which can have megabytes.
const BYTES_MAX: usize = 4096;
/// Interval between looks at a thread that has not finished its read.
const POLL_INTERVAL: Duration = Duration::from_millis(15);
/// Time allowed for a thread that is only waiting for a CPU.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of reads in progress, each of which occupies a thread.
const READS_MAX: usize = 64;
/// Maximum for the processes of one user, so that one job cannot hide everybody's command lines.
const READS_PER_USER_MAX: usize = 6;

static READER: LazyLock<Reader> = LazyLock::new(Reader::new);

/// Returns the first 4 KiB of the command line of the process with this directory in `/proc`.
///
/// Returns `None` if the process has exited or is stuck. The first call for a stuck process blocks
/// for about 30 ms, and later ones not at all.
pub fn read_command_line(process: &Path) -> Option<Vec<u8>> {
    let user = process.metadata().ok()?.uid();
    READER.run(process.join("cmdline"), user, |path| {
        read_prefix(path, BYTES_MAX)
    })
}

struct Reader {
    pool: Pool,
    reads: Arc<Mutex<Vec<Arc<Read>>>>,
}

/// A read in progress.
struct Read {
    path: PathBuf,
    user: u32,
    /// The directory in `/proc` of the thread, once it has begun.
    thread: OnceLock<PathBuf>,
    is_abandoned: OnceLock<()>,
}

impl Reader {
    fn new() -> Self {
        Reader {
            pool: Pool::new("peermon-cmdline"),
            reads: Arc::default(),
        }
    }

    fn run(
        &self,
        path: PathBuf,
        user: u32,
        work: impl FnOnce(&Path) -> Option<Vec<u8>> + Send + 'static,
    ) -> Option<Vec<u8>> {
        let read = self.admit(path, user)?;
        let (sender, result) = channel();
        let (own, reads) = (Arc::clone(&read), Arc::clone(&self.reads));
        self.pool.submit(move || {
            let thread = std::fs::read_link("/proc/thread-self").unwrap_or_default();
            own.thread.get_or_init(|| Path::new("/proc").join(thread));
            let bytes = work(&own.path);
            // The caller's next read would otherwise start another thread.
            lock(&reads).retain(|other| !Arc::ptr_eq(other, &own));
            sender.send(bytes).ok();
        });

        // A fixed timeout would either be long, or lose command lines whenever the host is busy.
        let started = Instant::now();
        let mut was_asleep = false;
        while started.elapsed() < TIMEOUT {
            match result.recv_timeout(POLL_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                answer => return answer.ok().flatten(),
            }
            let is_asleep = read.thread.get().is_some_and(|thread| !is_runnable(thread));
            if std::mem::replace(&mut was_asleep, is_asleep) && is_asleep {
                break;
            }
        }
        read.is_abandoned.get_or_init(|| ());
        result.try_recv().ok().flatten()
    }

    /// Registers a read and provides its thread, unless the process is stuck or a limit is reached.
    fn admit(&self, path: PathBuf, user: u32) -> Option<Arc<Read>> {
        let mut reads = lock(&self.reads);
        let mut stuck = reads
            .iter()
            .filter(|read| read.user == user && read.is_abandoned.get().is_some());
        if reads.len() >= READS_MAX
            || stuck.clone().count() >= READS_PER_USER_MAX
            || stuck.any(|read| read.path == path)
        {
            return None;
        }

        self.pool.grow_to(reads.len() + 1).ok()?;
        let read = Arc::new(Read {
            path,
            user,
            thread: OnceLock::new(),
            is_abandoned: OnceLock::new(),
        });
        reads.push(Arc::clone(&read));
        Some(read)
    }
}

fn is_runnable(thread: &Path) -> bool {
    let stat = read_trimmed(&thread.join("stat")).unwrap_or_default();
    stat.rsplit_once(") ")
        .is_some_and(|(_, fields)| fields.starts_with('R'))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stuck_processes_hide_only_their_users_command_lines() {
        let reader = Reader::new();
        let is_read = |pid: usize, user| {
            let path = pid.to_string().into();
            reader.run(path, user, |_| Some(Vec::new())).is_some()
        };

        let mut releases = Vec::new();
        for pid in 0..READS_PER_USER_MAX {
            assert!(is_read(100, 1));
            let (release, gate) = channel();
            releases.push(release);
            let stuck = reader.run(pid.to_string().into(), 1, move |_| gate.recv().ok());
            assert_eq!(stuck, None);
            assert!(!is_read(pid, 1), "a stuck process gets no second thread");
        }
        assert!(!is_read(100, 1));
        assert!(is_read(200, 2));

        drop(releases);
        while !is_read(0, 1) {
            std::thread::yield_now();
        }
    }
}
