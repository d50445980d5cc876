use super::error::LockHolder;
use super::{StateError, file};
use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::path::Path;

/// Name of the PID file in the state directory.
pub const PID: &str = "pid";
/// Name of the lock file.
const LOCK: &str = "lock";

/// An exclusive lock on the state directory, released on drop or process exit.
///
/// Both the directory and a file in it are locked. The directory lock works on read-only file
/// systems, but only file locks apply across machines on a network file system.
#[derive(Debug)]
pub(super) struct Lock {
    _dir: File,
    _file: Option<File>,
}

impl Lock {
    pub(super) fn acquire(dir: &Path) -> Result<Self, StateError> {
        let handle = File::open(dir).map_err(file::io_error("open", dir))?;
        match flock(&handle, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {
                let file = lock_file(dir)?;
                // The PID file is only informational, so errors are ignored.
                drop(file::write(
                    &dir.join(PID),
                    &format!("{}\n", std::process::id()),
                ));
                Ok(Lock {
                    _dir: handle,
                    _file: file,
                })
            }
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let pid = file::read_secret(&dir.join(PID))
                    .ok()
                    .flatten()
                    .and_then(|t| t.trim().parse().ok());
                Err(StateError::Locked {
                    path: dir.to_path_buf(),
                    holder: LockHolder::Process(pid),
                })
            }
            Err(e) => Err(file::io_error("lock", dir)(e.into())),
        }
    }
}

/// Locks the lock file. Returns `None` if the file system is read-only or does not support locks.
fn lock_file(dir: &Path) -> Result<Option<File>, StateError> {
    // Never replace the file, because another machine may hold a lock on it.
    let Ok(file) = file::open_or_create(&dir.join(LOCK)) else {
        return Ok(None);
    };
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(StateError::Locked {
            path: dir.to_path_buf(),
            holder: LockHolder::OtherMachine,
        }),
        Err(_) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates another machine by locking the file but not the directory.
    #[test]
    fn lock_held_by_another_machine_is_detected() {
        let dir = crate::testing::TempDir::new();
        drop(Lock::acquire(dir.path()).expect("directory is unlocked"));

        let other = File::options()
            .write(true)
            .open(dir.path().join(LOCK))
            .expect("open lock file");
        flock(&other, FlockOperation::LockExclusive).expect("lock was released");
        let message = Lock::acquire(dir.path())
            .expect_err("file is locked")
            .to_string();
        assert!(
            message.starts_with("a daemon on another machine is using the state directory"),
            "{message}"
        );

        drop(other);
        Lock::acquire(dir.path()).expect("lock was released");
    }
}
