//! The cluster settings for alerting, and the alerts that they mute.

pub(crate) mod inhibitions;
pub mod policy;
pub mod silence;
