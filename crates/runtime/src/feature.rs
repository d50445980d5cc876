//! The declaration of a feature and its configuration.

use crate::Context;
use serde::de::DeserializeOwned;

/// A part of the daemon that is built on a [`Context`].
#[derive(Clone, Copy, Debug)]
pub struct Feature {
    /// The name in logs and in `peermon status`.
    pub name: &'static str,
    /// The parts of the configuration file that the feature reads.
    pub sections: &'static [Section],
    /// Registers endpoints and spawns tasks. Runs on the tokio runtime and must not block.
    pub start: fn(&Context),
}

/// A top-level table, or array of tables, in the configuration file.
#[derive(Clone, Copy, Debug)]
pub struct Section {
    /// The key, such as `history`.
    pub key: &'static str,
    /// Commented TOML for the sample configuration.
    pub sample: &'static str,
    /// Checks a value before the daemon accepts it.
    pub validate: fn(toml::Value) -> Result<(), toml::de::Error>,
}

impl Section {
    /// Declares a section that deserialises to `T`.
    pub const fn new<T: DeserializeOwned>(key: &'static str, sample: &'static str) -> Section {
        Section {
            key,
            sample,
            validate: |value| value.try_into::<T>().map(drop),
        }
    }
}
