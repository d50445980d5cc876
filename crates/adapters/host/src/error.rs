//! Errors from reading the host.

use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// A failure to collect a value from the host.
#[derive(Debug, Error)]
pub enum CollectError {
    /// A file could not be read. Missing optional kernel files are not errors.
    #[error("cannot read {}: {cause}", file.display())]
    Read {
        /// Path of the file.
        file: PathBuf,
        /// The underlying I/O error.
        #[source]
        cause: io::Error,
    },
    /// A file has unexpected contents.
    #[error("{}: cannot parse {field}: expected {expected}, found {found:?}", file.display())]
    Parse {
        /// Path of the file.
        file: PathBuf,
        /// The field being parsed.
        field: String,
        /// The offending text, truncated.
        found: String,
        /// Description of the expected format.
        expected: &'static str,
    },
    /// A file exceeds the size limit.
    #[error("{} exceeds the size limit of {max} bytes", file.display())]
    TooLarge {
        /// Path of the file.
        file: PathBuf,
        /// The limit in bytes.
        max: usize,
    },
    /// Any other failure, such as a timeout or a driver error.
    #[error("{0}")]
    Other(String),
}

impl CollectError {
    /// Creates the error for a `file` that could not be read.
    pub fn read(file: &Path, cause: io::Error) -> Self {
        CollectError::Read {
            file: file.to_path_buf(),
            cause,
        }
    }
}
