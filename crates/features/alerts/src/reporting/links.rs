//! Chooses the web UI to which messages link.

use peermon_model::{NodeEntry, Snapshot};
use peermon_runtime::is_live;
use std::net::{IpAddr, SocketAddr};

/// Every node serves the same charts, so this works on any of them. It is the address that the daemon
/// holds, whereas `localhost` can lead to one on which another user listens.
const FALLBACK: &str = "http://127.0.0.1:19811";

/// Returns the address of the web UI, without a trailing slash: that of this node if it is open to
/// the network, and otherwise that of another live node, preferably with HTTPS.
pub(crate) fn base_url(table: &Snapshot) -> String {
    let of_others = || {
        let live = table.nodes.iter().filter(|node| is_live(node));
        live.filter_map(url_of)
            .min_by_key(|url| (!url.starts_with("https:"), url.clone()))
    };
    let own = table.node(&table.me).and_then(url_of);
    own.or_else(of_others).unwrap_or_else(|| FALLBACK.into())
}

fn url_of(node: &NodeEntry) -> Option<String> {
    let url = node.record.facts.value("api.url")?.to_string();
    let (scheme, authority) = url.split_once("://")?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);
    if !["http", "https"].contains(&scheme) || !authority.chars().all(is_allowed) {
        return None;
    }

    let wildcard = authority.parse::<SocketAddr>().ok();
    let Some(wildcard) = wildcard.filter(|address| address.ip().is_unspecified()) else {
        return Some(url);
    };
    let is_served = |ip: &IpAddr| !ip.is_loopback() && (ip.is_ipv4() || wildcard.is_ipv6());
    let mut addresses = node.record.addresses.iter().map(SocketAddr::ip);
    Some(match addresses.find(is_served) {
        Some(ip) => format!("{scheme}://{}", SocketAddr::new(ip, wildcard.port())),
        None => format!("{scheme}://{}:{}", node.record.name, wildcard.port()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{NodeId, Record, Value};
    use std::sync::Arc;

    /// Each node has a gossip address and an `api.url`. The first sends the message.
    #[track_caller]
    fn check(nodes: &[(&str, &str)], expected: &str) {
        let entries = nodes.iter().zip(0..).map(|((address, url), index)| {
            let name = format!("n{index}").parse().expect("a name");
            let mut record = Record::new(NodeId([index; 32]), name);
            record.addresses = vec![format!("{address}:19810").parse().expect("an address")];
            record.facts.put("api.url", None, Value::text(url));
            NodeEntry::new(Arc::new(record), Default::default())
        });
        let table = Snapshot {
            nodes: entries.collect(),
            ..Snapshot::empty(NodeId([0; 32]))
        };
        assert_eq!(base_url(&table), expected);
    }

    #[test]
    fn links_lead_to_a_web_ui_that_is_open_to_the_network() {
        let any = "https://0.0.0.0:443";
        check(&[("10.0.0.1", any)], "https://10.0.0.1:443");
        check(&[("127.0.0.1", any)], "https://n0:443");
        check(&[("[fd00::1]", any)], "https://n0:443");
        check(&[("[fd00::1]", "http://[::]:80")], "http://[fd00::1]:80");
        check(&[("10.0.0.1", "https://head:443")], "https://head:443");
        check(
            &[("10.0.0.2", any), ("10.0.0.1", any)],
            "https://10.0.0.2:443",
        );
        check(
            &[
                ("10.0.0.1", ""),
                ("10.0.0.2", "http://0.0.0.0:80"),
                ("10.0.0.3", any),
            ],
            "https://10.0.0.3:443",
        );
        check(
            &[("10.0.0.1", ""), ("10.0.0.2", "https://a/ <!channel>")],
            FALLBACK,
        );
    }
}
