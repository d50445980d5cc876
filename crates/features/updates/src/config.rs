//! The `[update]` section.

use minisign_verify::PublicKey;
use serde::{Deserialize, Deserializer, de::Error};
use std::time::Duration;
use url::Url;

pub(crate) const KEY: &str = "update";
pub(crate) const SAMPLE: &str = r#"# Signed updates, which are off until a key is listed. See docs/updates.md.
# [update]
# keys = []                  # minisign public keys, such as "RWQf6LRC..."
# probation = "30s"          # how long a new release must stay healthy
# timeout = "2m"             # extra time for it to become healthy
# replace_executable = true  # also replace the installed file, unless a package owns it
# url = "https://example.org/peermon-x86_64"    # check this release periodically
# check_interval = "6h"
# automatic = false          # roll out what the check finds; needs an administrator node
"#;

/// The options that the launcher reads. It ignores the others, which may be newer than it is.
const LAUNCHER_OPTIONS: [&str; 3] = ["keys", "probation", "timeout"];

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    #[serde(deserialize_with = "keys")]
    pub(crate) keys: Vec<PublicKey>,
    #[serde(deserialize_with = "duration")]
    pub(crate) probation: Duration,
    #[serde(deserialize_with = "duration")]
    pub(crate) timeout: Duration,
    pub(crate) replace_executable: bool,
    pub(crate) url: Option<Url>,
    #[serde(deserialize_with = "duration")]
    pub(crate) check_interval: Duration,
    pub(crate) automatic: bool,
}

impl Config {
    /// Reads the launcher's options from the top-level table of a configuration file.
    pub(crate) fn for_launcher(file: &toml::Table) -> Result<Config, toml::de::Error> {
        let section = file.get(KEY).and_then(toml::Value::as_table);
        let mut section = section.cloned().unwrap_or_default();
        section.retain(|key, _| LAUNCHER_OPTIONS.contains(&key));
        section.try_into()
    }
}

impl Default for Config {
    fn default() -> Self {
        Config {
            keys: Vec::new(),
            probation: Duration::from_secs(30),
            timeout: Duration::from_mins(2),
            replace_executable: true,
            url: None,
            check_interval: Duration::from_hours(6),
            automatic: false,
        }
    }
}

fn keys<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<PublicKey>, D::Error> {
    let invalid = |_| Error::custom("expected the second line of a minisign public key file");
    Vec::<String>::deserialize(deserializer)?
        .iter()
        .map(|key| PublicKey::from_base64(key).map_err(invalid))
        .collect()
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let duration = peermon_runtime::config::duration(deserializer)?;
    if !(Duration::from_secs(1)..=Duration::from_hours(30 * 24)).contains(&duration) {
        return Err(Error::custom("expected 1s to 30d"));
    }
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn launcher_ignores_options_of_newer_versions() {
        let file = "future = 1\n[update]\nprobation = '5s'\nfuture = 2";
        let config = Config::for_launcher(&file.parse().expect("valid TOML"));
        assert_eq!(config.expect("valid").probation, Duration::from_secs(5));
    }
}
