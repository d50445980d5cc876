//! The `[compat]` section.

use peermon_model::AllowList;
use peermon_options::options;
use peermon_options::syntax::{Listener, Networks, Parsed, Syntax};
use std::net::{IpAddr, SocketAddr};

pub(crate) const KEY: &str = "compat";

options! {
    "compat." => pub(crate) struct Config {
        /// Address that serves Ganglia XML to gmetad and gstat, such as "127.0.0.1:8649", or
        /// "" for none. See docs/guides/outputs.md.
        #[serde(with = "Listener")]
        ganglia_listen: Option<SocketAddr> = None, Reload;

        /// Name of the cluster in Ganglia.
        #[serde(with = "Parsed::<String>")]
        ganglia_cluster: String = "peermon".into(), Reload;

        /// Address for clients of the original PeerMon, such as "127.0.0.1:1981", or "" for
        /// none.
        #[serde(with = "Listener")]
        peermon_listen: Option<SocketAddr> = None, Reload;

        /// Up to 256 networks that may connect to these addresses, such as ["10.0.0.0/8"].
        /// Loopback is always allowed. Neither protocol has authentication.
        #[serde(with = "Networks")]
        allow: AllowList = AllowList::default(), Reload;
    }
}

impl Config {
    /// Returns whether a client may connect. Neither protocol has authentication.
    pub(crate) fn allows(&self, client: IpAddr) -> bool {
        client.to_canonical().is_loopback()
            || self.allow.0.iter().any(|prefix| prefix.contains(client))
    }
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
