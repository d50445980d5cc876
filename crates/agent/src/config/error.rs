use std::path::PathBuf;

/// An error loading the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is missing or unreadable.
    #[error(
        "cannot read the configuration file {}: {source}; check the path and its permissions",
        path.display()
    )]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The file is not valid TOML.
    #[error("{location}: not valid TOML: {message}")]
    Syntax {
        /// File and line.
        location: String,
        /// The parser's message.
        message: String,
    },
    /// The option does not exist.
    #[error("{location}: unknown option {key:?}{}", hint(.suggestion))]
    Unknown {
        /// File and line, or the command line.
        location: String,
        /// The unknown key.
        key: String,
        /// The most similar valid key.
        suggestion: Option<&'static str>,
    },
    /// An option has an invalid value.
    #[error("{location}: {key} {message}")]
    Value {
        /// File and line, environment variable, or the command line.
        location: String,
        /// The option's key.
        key: String,
        /// The problem, phrased to follow the key: "must be ...".
        message: String,
    },
    /// Validation of the merged configuration failed.
    #[error("invalid configuration: {0}")]
    Invalid(String),
}

fn hint(suggestion: &Option<&'static str>) -> String {
    match suggestion {
        Some(key) => format!("; did you mean {key:?}?"),
        None => "; see packaging/peermon.toml for all options".to_string(),
    }
}
