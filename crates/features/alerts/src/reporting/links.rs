//! Chooses the web UI to which messages link.

use peermon_model::{NodeEntry, Snapshot};
use peermon_runtime::is_live;
use std::net::{IpAddr, SocketAddr};

/// The default address, for a node that serves no web UI. Every node has the same charts, so it works on the others. It
/// is the address that the daemon holds, whereas `localhost` can lead to one on which another user listens.
const FALLBACK: &str = "http://127.0.0.1:19811";

/// Returns the address of the web UI, without a trailing slash: that of this node if it is open to the network, or else
/// that of another live node, preferably with HTTPS, or else this node's on loopback. `listening` has the addresses that
/// this node has bound, and is empty before it has tried.
pub(crate) fn base_url(table: &Snapshot, listening: &[String]) -> String {
    let bound = listening.iter().filter_map(|url| {
        let address: SocketAddr = url.split_once("://")?.1.parse().ok()?;
        Some((url, address))
    });
    let (local, open): (Vec<_>, Vec<_>) =
        bound.partition(|(_, address)| address.ip().is_loopback());

    // The advertised address can have the name in the certificate, but its port may be taken, or not be fixed.
    let is_bound = |url: &String| {
        let mut ports = open.iter().map(|(_, address)| address.port());
        listening.is_empty() || ports.any(|port| url.ends_with(&format!(":{port}")))
    };
    let own = table.node(&table.me).and_then(|me| {
        let of_socket = || open.iter().rev().find_map(|(url, _)| reachable(me, url));
        advertised(me).filter(is_bound).or_else(of_socket)
    });
    let of_others = || {
        let others = table
            .nodes
            .iter()
            .filter(|node| node.record.id != table.me && is_live(node));
        others
            .filter_map(advertised)
            .min_by_key(|url| (!url.starts_with("https:"), url.clone()))
    };
    let on_loopback = || local.first().map(|(url, _)| (*url).clone());
    own.or_else(of_others)
        .or_else(on_loopback)
        .unwrap_or_else(|| FALLBACK.into())
}

fn advertised(node: &NodeEntry) -> Option<String> {
    reachable(node, &node.record.facts.value("api.url")?.to_string())
}

/// Checks a node's URL, and replaces a wildcard in it with an address of the node.
fn reachable(node: &NodeEntry, url: &str) -> Option<String> {
    let (scheme, authority) = url.split_once("://")?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);
    if !["http", "https"].contains(&scheme) || !authority.chars().all(is_allowed) {
        return None;
    }

    let wildcard = authority.parse::<SocketAddr>().ok();
    let Some(wildcard) = wildcard.filter(|address| address.ip().is_unspecified()) else {
        return Some(url.into());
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
        check_listening(nodes, &[], expected);
    }

    #[track_caller]
    fn check_listening(nodes: &[(&str, &str)], listening: &[&str], expected: &str) {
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
        let listening = Vec::from_iter(listening.iter().map(ToString::to_string));
        assert_eq!(base_url(&table, &listening), expected);
    }

    #[test]
    fn links_have_the_port_on_which_the_web_ui_listens() {
        let closed = [("10.0.0.1", "")];
        let local = "http://127.0.0.1:8080";
        check_listening(&closed, &[local, "/run/peermon.sock"], local);
        check_listening(&closed, &["https://[::1]:8443"], "https://[::1]:8443");
        check_listening(&closed, &["http://0.0.0.0:40001"], "http://10.0.0.1:40001");

        let named = [("10.0.0.1", "https://head:443")];
        check_listening(&named, &[local, "https://0.0.0.0:443"], "https://head:443");
        check_listening(&named, &[local], local);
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
