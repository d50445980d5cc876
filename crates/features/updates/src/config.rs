//! The `[update]` section.

use minisign_verify::PublicKey;
use peermon_options::syntax::{
    Boolean, DAY, FromText, List, Optional, SECOND, Syntax, Time, mismatch, text,
};
use peermon_options::{Value, options};
use std::time::Duration;
use url::Url;

pub(crate) const KEY: &str = "update";

/// The options that the launcher reads. It ignores the others, which may be newer than it is.
const LAUNCHER_OPTIONS: [&str; 3] = ["keys", "probation", "timeout"];

type Period = Time<SECOND, { 30 * DAY }>;

options! {
    "update." => pub(crate) struct Config {
        /// Up to 64 minisign public keys that may sign releases, such as ["RWQf6LRC..."].
        /// Updates are off until a key is listed. See docs/guides/updates.md.
        #[serde(with = "List::<Key, 64>")]
        keys: Vec<String> = Vec::new(), Reload;

        /// How long a new release must stay healthy before it is accepted (1s to 30d).
        #[serde(with = "Period")]
        probation: Duration = Duration::from_secs(30), Reload;

        /// Extra time for a new release to become healthy (1s to 30d).
        #[serde(with = "Period")]
        timeout: Duration = Duration::from_mins(2), Reload;

        /// Also replace the installed executable, unless a package owns it.
        #[serde(with = "Boolean")]
        replace_executable: bool = true, Reload;

        /// URL of a release to check periodically, such as
        /// `https://example.org/peermon-x86_64`, or "" for none.
        #[serde(with = "Optional::<FromText<Url>>")]
        url: Option<Url> = None, Reload;

        /// Time between checks of update.url (1s to 30d).
        #[serde(with = "Period")]
        check_interval: Duration = Duration::from_hours(6), Reload;

        /// Roll out a newer release when the check finds one. Requires an administrator node.
        #[serde(with = "Boolean")]
        automatic: bool = false, Reload;
    }
}

impl Config {
    /// Reads the launcher's options from the top-level table of a configuration file.
    pub(crate) fn for_launcher(file: &toml::Table) -> Result<Config, toml::de::Error> {
        let section = file.get(KEY).and_then(toml::Value::as_table);
        let mut section = section.cloned().unwrap_or_default();
        section.retain(|key, _| LAUNCHER_OPTIONS.contains(&key));
        section.try_into()
    }

    /// Returns the keys that may sign releases.
    pub(crate) fn public_keys(&self) -> Vec<PublicKey> {
        let keys = self.keys.iter().map(|key| PublicKey::from_base64(key));
        keys.flatten().collect()
    }
}

/// A minisign public key in base64.
struct Key;

impl Syntax for Key {
    type Output = String;

    fn parse(value: &Value) -> Result<String, String> {
        let key = text(value)?;
        PublicKey::from_base64(key)
            .map(|_| key.into())
            .map_err(|_| mismatch("the second line of a minisign public key file", value))
    }

    fn format(key: &String) -> Value {
        key.as_str().into()
    }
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
