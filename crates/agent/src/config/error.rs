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
    /// An option cannot be set.
    #[error("{location}: {error}")]
    Option {
        /// File and line, environment variable, or the command line.
        location: String,
        /// The problem.
        error: OptionError,
    },
    /// Validation of the merged configuration failed.
    #[error("invalid configuration: {0}")]
    Invalid(String),
}

/// An error setting one option.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum OptionError {
    /// The option does not exist.
    #[error("unknown option {key:?}{}", hint(.suggestion))]
    Unknown {
        /// The unknown key.
        key: String,
        /// The most similar valid key.
        suggestion: Option<&'static str>,
    },
    /// The value is invalid.
    #[error("{key} {}", predicate(.message))]
    Value {
        /// The option's key.
        key: &'static str,
        /// A requirement that starts with "must", or a description of the problem.
        message: String,
    },
}

fn hint(suggestion: &Option<&'static str>) -> String {
    match suggestion {
        Some(key) => format!("; did you mean {key:?}?"),
        None => "; `peermon daemon --print-sample-config` lists all options".to_string(),
    }
}

/// Phrases a message so that it can follow the key.
fn predicate(message: &str) -> String {
    match message.starts_with("must ") {
        true => message.to_string(),
        false => format!("is invalid: {message}"),
    }
}

/// Returns the known name closest to `key`, if any is reasonably close.
pub(super) fn closest_match<'a>(
    key: &str,
    known: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let leaf = |k: &str| k.rsplit('.').next().unwrap_or(k).to_string();
    let known = known.filter(|k| *k != key);
    // The right name in the wrong section counts as a single edit.
    let distance = |k: &&str| edit_distance(k, key).min(edit_distance(&leaf(k), &leaf(key)) + 1);
    // Ties go to the earlier entry, which is the more commonly used one.
    known
        .map(|k| (distance(&k), k))
        .min_by_key(|(d, _)| *d)
        .filter(|(d, _)| *d <= key.len().min(60) / 3 + 1)
        .map(|(_, k)| k)
}

/// Returns the edit distance between the first 64 characters of each string.
fn edit_distance(a: &str, b: &str) -> usize {
    let prefix = |text: &str| text.chars().take(64).collect::<String>();
    strsim::osa_distance(&prefix(a), &prefix(b))
}
