use super::sections::Features;
use std::path::PathBuf;
use toml::Value;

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
    /// The features to start, whose options may also be set.
    pub features: Features,
    pub(super) values: Vec<(String, Value)>,
}

impl Overrides {
    /// Sets an option by key, such as `gossip.rate_max`. The value has the same syntax as the
    /// environment variable.
    pub fn set(&mut self, key: &str, value: impl Into<String>) -> &mut Self {
        self.values
            .push((key.to_string(), Value::String(value.into())));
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
            .map(|v| Value::String(v.into()))
            .collect();
        self.values.push((key.to_string(), Value::Array(items)));
        self
    }
}
