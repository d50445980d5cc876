//! Alertmanager's configuration file and its API.

mod endpoints;
mod file;
mod receivers;
mod status;
mod yaml;

pub(crate) use endpoints::register;
pub use file::AlertmanagerFile;
pub use yaml::Remark;
