use peermon_host::CollectError;
use thiserror::Error;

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
