//! The `[compat]` section.

use peermon_model::{AllowList, IpPrefix};
use serde::{Deserialize, Deserializer, de::Error};
use std::net::{IpAddr, SocketAddr};

pub(crate) const KEY: &str = "compat";
pub(crate) const SAMPLE: &str = r#"# Ports for other monitors' clients, closed by default. See docs/outputs.md.
# [compat]
# ganglia_listen = "127.0.0.1:8649"  # XML for gmetad and gstat
# ganglia_cluster = "peermon"        # the cluster's name in Ganglia
# peermon_listen = "127.0.0.1:1981"  # for the original PeerMon's clients
# allow = ["10.0.0.0/8"]             # clients other than loopback
"#;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) ganglia_listen: Option<SocketAddr>,
    pub(crate) ganglia_cluster: Option<String>,
    pub(crate) peermon_listen: Option<SocketAddr>,
    #[serde(deserialize_with = "prefixes")]
    allow: AllowList,
}

impl Config {
    /// Returns whether a client may connect. Neither protocol has authentication.
    pub(crate) fn allows(&self, client: IpAddr) -> bool {
        client.to_canonical().is_loopback()
            || self.allow.0.iter().any(|prefix| prefix.contains(client))
    }
}

fn prefixes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<AllowList, D::Error> {
    let texts = Vec::<String>::deserialize(deserializer)?;
    let prefixes = texts.iter().map(|text| text.parse::<IpPrefix>());
    let prefixes: Result<_, _> = prefixes.collect();
    prefixes.map(AllowList).map_err(Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_listed_clients_are_allowed() {
        let listed = Config {
            allow: AllowList(vec!["10.0.0.0/8".parse().unwrap()]),
            ..Config::default()
        };
        for (client, by_default, if_listed) in [
            ("::ffff:127.0.0.1", true, true),
            ("10.1.1.1", false, true),
            ("11.1.1.1", false, false),
        ] {
            let client = client.parse().unwrap();
            assert_eq!(Config::default().allows(client), by_default, "{client}");
            assert_eq!(listed.allows(client), if_listed, "{client}");
        }
    }
}
