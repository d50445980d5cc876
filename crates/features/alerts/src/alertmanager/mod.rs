//! Alertmanager's configuration file and its API.

mod compare;
mod endpoints;
mod file;
mod receivers;
mod status;

pub use endpoints::ListedSilence;
pub(crate) use endpoints::register;
pub use file::AlertmanagerFile;
