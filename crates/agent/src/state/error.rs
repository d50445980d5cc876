use std::fmt;
use std::io;
use std::path::PathBuf;

/// An error accessing the state directory.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// A file system operation failed.
    #[error("cannot {operation} {}: {source}{}", path.display(), io_hint(source))]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Other users have access to a private file or directory.
    #[error(
        "{} is accessible to other users (mode {mode:04o}), so keys may be compromised; run: \
         chmod {} {}",
        path.display(),
        fix,
        path.display()
    )]
    InsecurePermissions {
        /// The file or directory.
        path: PathBuf,
        /// The current mode.
        mode: u32,
        /// The `chmod` argument that fixes the mode.
        fix: &'static str,
    },
    /// A file cannot be parsed.
    #[error("{} is not {expected}; {hint}", path.display())]
    Corrupt {
        /// The corrupt file.
        path: PathBuf,
        /// Description of the expected contents.
        expected: String,
        /// Suggested next step.
        hint: &'static str,
    },
    /// A version of peermon whose files this one cannot read has used the directory.
    #[error(
        "the state directory {} has the newer format {format}; upgrade peermon, or choose another \
         directory with --state-dir DIR",
        path.display()
    )]
    NewerFormat {
        /// The state directory.
        path: PathBuf,
        /// The number in its `format` file.
        format: u32,
    },
    /// The configured cluster key file does not exist.
    #[error(
        "cluster key file {} does not exist; copy it from another node, or omit the option and \
         run `peermon join TOKEN`",
        path.display()
    )]
    Missing {
        /// The configured path.
        path: PathBuf,
    },
    /// The file system did not respond in time.
    #[error(
        "timed out accessing {}; check for a hung disk or network file system and try again",
        path.display()
    )]
    Timeout {
        /// The state directory.
        path: PathBuf,
    },
    /// Another daemon has locked the directory.
    #[error(
        "{holder} is using the state directory {}; stop it or choose another directory with \
         --state-dir DIR",
        path.display()
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The other daemon.
        holder: LockHolder,
    },
}

/// The owner of a state directory's lock.
#[derive(Debug)]
pub enum LockHolder {
    /// A local process, with its PID if known.
    Process(Option<u32>),
    /// A daemon on another machine, typically through a shared home directory.
    OtherMachine,
}

impl fmt::Display for LockHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LockHolder::Process(Some(pid)) => write!(f, "another daemon (process {pid})"),
            LockHolder::Process(None) => f.write_str("another daemon"),
            LockHolder::OtherMachine => f.write_str("a daemon on another machine"),
        }
    }
}

fn io_hint(source: &io::Error) -> &'static str {
    match source.kind() {
        io::ErrorKind::PermissionDenied => {
            "; make the daemon's user its owner or choose another directory with --state-dir DIR"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "; free some space on that file system"
        }
        io::ErrorKind::ReadOnlyFilesystem => "; choose a writable directory with --state-dir DIR",
        _ => "",
    }
}
