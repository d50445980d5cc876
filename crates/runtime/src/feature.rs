//! The declaration of a feature.

use crate::Context;
use peermon_options::OptionSpec;

/// A part of the daemon that is built on a [`Context`].
#[derive(Clone, Copy, Debug)]
pub struct Feature {
    /// The name in logs and in `peermon status`.
    pub name: &'static str,
    /// The options that the feature reads with [`Context::config`].
    pub options: &'static [&'static [OptionSpec]],
    /// Registers endpoints and spawns tasks. Runs on the tokio runtime and must not block.
    pub start: fn(&Context),
}
