use super::input::Input;
use super::options;
use super::{Config, ConfigError};
use std::path::PathBuf;

/// Command-line options, which take precedence over the environment and the file.
///
/// ```
/// use peermon_agent::Overrides;
///
/// let mut flags = Overrides::default();
/// flags.set("name", "node-1").list("join", ["10.0.0.1:19810", "10.0.0.2:19810"]);
/// ```
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Overrides {
    /// Path of the configuration file. If set, the file must exist.
    pub config: Option<PathBuf>,
    /// The features to start, whose sections the file may contain.
    pub features: super::Features,
    values: Vec<(String, Input)>,
}

impl Overrides {
    /// Sets an option by key, such as `gossip.rate_max`. The value has the same syntax as the
    /// environment variable.
    pub fn set(&mut self, key: &str, value: impl Into<String>) -> &mut Self {
        self.values
            .push((key.to_string(), Input::String(value.into())));
        self
    }

    /// Sets a list option.
    pub fn list<T: Into<String>>(
        &mut self,
        key: &str,
        values: impl IntoIterator<Item = T>,
    ) -> &mut Self {
        let items = values
            .into_iter()
            .map(|v| Input::String(v.into()))
            .collect();
        self.values.push((key.to_string(), Input::List(items)));
        self
    }

    pub(super) fn apply(&self, config: &mut Config) -> Result<(), ConfigError> {
        for (key, value) in &self.values {
            let location = "command line".to_string();
            let Some(option) = options::find(key) else {
                return Err(ConfigError::Unknown {
                    location,
                    key: key.clone(),
                    suggestion: options::suggest(key),
                });
            };
            option
                .apply(config, value)
                .map_err(|message| ConfigError::Value {
                    location,
                    key: key.clone(),
                    message,
                })?;
        }
        Ok(())
    }
}
