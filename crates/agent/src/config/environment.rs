//! Options from environment variables. For example, `PEERMON_GOSSIP_LISTEN` sets `gossip.listen`.

use super::input::Input;
use super::{Config, ConfigError, OPTIONS, OptionSpec};
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

const PREFIX: &str = "PEERMON_";
/// Variable that holds the path of the configuration file.
const CONFIG: &str = "PEERMON_CONFIG";
/// Variables used by client commands rather than the daemon.
const CLIENT_VARIABLES: &[&str] = &["PEERMON_API", "PEERMON_TOKEN"];

/// The `PEERMON_*` environment variables.
#[derive(Default, Debug)]
pub(super) struct Environment {
    /// Path of the configuration file, if set.
    pub(super) config: Option<PathBuf>,
    /// Warnings about unknown variables.
    pub(super) warnings: Vec<String>,
    values: Vec<(&'static OptionSpec, OsString)>,
}

/// Extracts the `PEERMON_*` variables. Unknown ones only cause a warning, as they may belong to
/// another program.
pub(super) fn read(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Environment {
    let mut environment = Environment::default();
    for (name, value) in variables {
        let Some(name) = name.to_str().filter(|n| n.starts_with(PREFIX)) else {
            continue;
        };
        if name == CONFIG {
            environment.config = (!value.is_empty()).then(|| PathBuf::from(value));
        } else if let Some(option) = OPTIONS.iter().find(|o| o.variable() == name) {
            environment.values.push((option, value));
        } else if !CLIENT_VARIABLES.contains(&name) {
            environment
                .warnings
                .push(format!("ignoring unknown environment variable {name}"));
        }
    }
    environment
}

impl Environment {
    pub(super) fn apply(&self, config: &mut Config) -> Result<(), ConfigError> {
        for (option, value) in &self.values {
            let invalid = |message| ConfigError::Value {
                location: format!("environment variable {}", option.variable()),
                key: option.key.to_string(),
                message,
            };
            let text = OsStr::to_str(value).ok_or_else(|| invalid("must be UTF-8".to_string()))?;
            option
                .apply(config, &Input::String(text.to_string()))
                .map_err(invalid)?;
        }
        Ok(())
    }
}
