//! Daemon configuration.
//!
//! Each option is a field of a `serde` struct, declared in `options.rs`, in the gossip engine or in
//! a feature. [`Config::load`] starts from their defaults and applies the file, the environment and
//! the flags, in that order. Values from `peermon config set` are applied last. Each layer sets one
//! key at a time, so that an error can name its line or variable.

pub(crate) mod cluster;
mod derived;
mod error;
mod file;
mod load;
mod options;
mod overrides;
mod paths;
mod sample;
mod sections;
mod seed;
mod syntax;
mod tables;
mod validate;

pub use cluster::cluster_keys;
pub use error::{ConfigError, OptionError};
pub use options::{
    Api, Collect, Config, Discovery, Dns, Gossip, Log, LogFormat, LogLevel, Node, Origin, Probes,
    Record, Sparklines,
};
pub use overrides::Overrides;
pub use paths::DefaultPaths;
pub use sample::sample;
pub use sections::Features;
pub use seed::Seed;
pub use syntax::ValueSource;
pub(crate) use tables::TOPIC_BYTES_MAX;
pub use tables::VitalConfig;

#[cfg(test)]
mod tests;
