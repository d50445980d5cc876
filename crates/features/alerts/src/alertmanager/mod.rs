//! Alertmanager's configuration file and its API.

mod endpoints;
mod file;
mod receivers;
mod status;

pub(crate) use endpoints::register;
pub use file::AlertmanagerFile;
