//! Lists nodes for Prometheus HTTP service discovery.

use super::name::sanitise;
use peermon_api::{FactValue, NodeView, State};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// One node in the format of Prometheus HTTP service discovery.
#[derive(Serialize, utoipa::ToSchema)]
pub(crate) struct ScrapeTarget {
    /// The address at which the request reached this daemon.
    targets: Vec<String>,
    /// The node's name, the path of its metrics, and `__meta_peermon_*` labels.
    labels: BTreeMap<String, String>,
}

/// Returns targets that are scraped through `address`.
///
/// Nodes that are down stay in the list, so that Prometheus reports them as `up == 0`.
pub(crate) fn scrape_targets(nodes: &[NodeView], address: &str) -> Vec<ScrapeTarget> {
    // A reinstalled machine has an old entry with the same name.
    let mut by_name = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.state != State::Left) {
        let listed = by_name.entry(&node.name).or_insert(node);
        if node.state == State::Alive {
            *listed = node;
        }
    }

    let target = |node| ScrapeTarget {
        targets: vec![address.into()],
        labels: labels(node),
    };
    by_name.into_values().map(target).collect()
}

fn labels(node: &NodeView) -> BTreeMap<String, String> {
    let path = format!("/api/v1/nodes/{}/metrics", node.id);
    let mut labels = BTreeMap::from([
        ("instance".into(), node.name.clone()),
        ("__metrics_path__".into(), path),
        ("__meta_peermon_zone".into(), node.zone.clone()),
    ]);

    let address = node.addresses.first();
    if let Some(Ok(mut address)) = address.map(|text| text.parse::<SocketAddr>())
        && let Some(FactValue::Number(port)) = node.facts.get("api.port")
    {
        address.set_port(*port as u16);
        labels.insert("__meta_peermon_api_address".into(), address.to_string());
    }
    for (name, value) in &node.facts {
        if let (Some(key), FactValue::Text(text)) = (name.strip_prefix("label."), value) {
            let name = format!("__meta_peermon_label_{}", sanitise(key));
            labels.insert(name, text.clone());
        }
    }
    labels
}
