use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// An error from a collector run. Samples emitted before the error remain valid.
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
    pub(crate) fn read(file: &Path, cause: io::Error) -> Self {
        CollectError::Read {
            file: file.to_path_buf(),
            cause,
        }
    }
}

/// Defers errors, so that one faulty device does not hide the others.
#[derive(Default)]
pub(crate) struct FirstError(Option<CollectError>);

impl FirstError {
    /// Returns the value of `result`, or stores its error if it is the first.
    pub(crate) fn check<T>(&mut self, result: Result<T, CollectError>) -> Option<T> {
        result.map_err(|error| self.0.get_or_insert(error)).ok()
    }

    /// Returns the first error, if there was one.
    pub(crate) fn finish(self) -> Result<(), CollectError> {
        self.0.map_or(Ok(()), Err)
    }
}

/// An invalid collector configuration.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum ConfigError {
    /// The configuration names a collector that does not exist.
    #[error("unknown collector {given:?}; available collectors: {known}")]
    UnknownCollector {
        /// The configured name.
        given: String,
        /// Comma-separated list of valid names.
        known: String,
    },
    /// A custom metric has an invalid name.
    #[error("invalid custom metric name {given:?}: {reason}")]
    CustomName {
        /// The configured name.
        given: String,
        /// The rule that the name violates.
        reason: &'static str,
    },
    /// A custom metric has a relative file path.
    #[error("custom metric {name:?} has the relative path {given:?}; use an absolute path")]
    CustomFile {
        /// The metric name.
        name: String,
        /// The configured path.
        given: String,
    },
    /// Too many custom metrics are configured.
    #[error("{given} custom metrics are configured, but the limit is {max}")]
    TooManyCustom {
        /// The number configured.
        given: usize,
        /// The limit.
        max: usize,
    },
}
