//! Tells other programs where nodes are: Prometheus, ssh and job launchers.

use crate::{Call, FactValue, NodeView, NodesQuery, Route, State};
use peermon_model::{Escaping, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use utoipa::ToSchema;

/// Lists the nodes for Prometheus HTTP service discovery.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ListScrapeTargets {
    /// The `HOST:PORT` at which Prometheus reaches this daemon. Defaults to the `Host` header.
    pub address: Option<String>,
    /// Include only nodes in this state.
    pub state: Option<State>,
    /// Also include hidden nodes: those that were replaced by a new installation.
    pub all: bool,
    /// Include only nodes that meet all of these conditions, such as `mem.available > 4GiB`.
    #[serde(rename = "where")]
    pub conditions: Vec<String>,
    /// Expressions that choose among nodes with the same name, highest first.
    pub order: Vec<String>,
}

impl Call for ListScrapeTargets {
    type Response = Vec<ScrapeTarget>;
    const ROUTE: Route = Route::query("prometheus/targets").host_parameter("address");
}

impl ListScrapeTargets {
    /// Returns the query for the nodes to list.
    pub fn nodes(&self) -> NodesQuery {
        NodesQuery {
            state: self.state,
            all: self.all,
            conditions: self.conditions.clone(),
            order: self.order.clone(),
        }
    }
}

/// One node in the format of Prometheus HTTP service discovery.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ScrapeTarget {
    /// The address at which the request reached this daemon.
    pub targets: Vec<String>,
    /// The node's name, the path of its metrics, and `__meta_peermon_*` labels.
    pub labels: BTreeMap<String, String>,
}

/// Returns targets that are scraped through `address`.
///
/// Nodes that are down or were shut down stay in the list, so that Prometheus reports them as
/// `up == 0`. Only a node that is off leaves it.
pub fn scrape_targets(nodes: &[NodeView], address: &str) -> Vec<ScrapeTarget> {
    // A reinstalled machine has an old entry with the same name.
    let mut by_name = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.state != State::Off) {
        let listed = by_name.entry(&node.name).or_insert(node);
        if node.state.is_live() && listed.state != State::Alive {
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
            let name = format!("__meta_peermon_label_{}", key.to_ascii_lowercase());
            let name = Escaping::Underscores.label_name(&name);
            labels.insert(name.into_owned(), text.clone());
        }
    }
    labels
}

/// Returns an address at which a node has just proved its identity.
///
/// A member chooses its own name and addresses, so they could lead to any machine. Only those
/// addresses are tried that the node advertises, or that its name has on the daemon's machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VerifyAddress {
    /// Node name or ID.
    pub node: String,
    /// IP addresses to try first. Repeatable.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub prefer: Vec<IpAddr>,
}

/// An address that leads to a node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct VerifiedAddress {
    /// The IP address.
    #[schema(value_type = String)]
    pub address: IpAddr,
}

impl Call for VerifyAddress {
    type Response = VerifiedAddress;
    const ROUTE: Route = Route::query("addresses/verify").timeout(Duration::from_secs(20));
}

/// Asks a member at which address it reaches another one now. Fails if that has no address of the IP version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChooseAddress {
    /// The other member.
    pub node: NodeId,
    /// The address to try first. By default, that of the member's name is.
    pub prefer: Option<IpAddr>,
    /// 4 or 6, unless either will do.
    pub ip_version: Option<u8>,
}

/// The result of [`ChooseAddress`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ChosenAddress {
    /// An address at which the member answers, or the likeliest one if it answers at none.
    pub address: IpAddr,
    /// The preferred address, if the member does not answer there but does at another.
    pub unanswered: Option<IpAddr>,
}

impl Call for ChooseAddress {
    type Response = ChosenAddress;
    const ROUTE: Route = Route::peer("addresses/choose").timeout(Duration::from_secs(12));
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{MemberState, NodeEntry, NodeId, Record, Snapshot, Value, Vitals};

    #[test]
    fn stopped_node_is_a_target_unless_it_is_ephemeral_or_replaced() {
        let table = Snapshot::empty(NodeId([0; 32]));
        let nodes = [
            (1, "dead", MemberState::Down),
            (2, "ephemeral", MemberState::Off),
            (3, "reinstalled", MemberState::Left),
            (4, "reinstalled", MemberState::Suspect),
            (5, "stopped", MemberState::Left),
        ];
        let entries = nodes.map(|(id, name, state)| {
            let mut record = Record::new(NodeId([id; 32]), name.parse().expect("a name"));
            record
                .facts
                .put("label.{}", Some(name), Value::text("true"));
            NodeEntry {
                state,
                ..NodeEntry::new(record.into(), Vitals::default())
            }
        });
        let views = entries
            .each_ref()
            .map(|node| NodeView::from_entry(node, &table, table.taken));

        let targets = scrape_targets(&views, "host:1");
        let paths = targets
            .iter()
            .map(|target| &target.labels["__metrics_path__"]);
        let ids = Vec::from_iter(paths.map(|path| &path["/api/v1/nodes/".len()..][..2]));
        assert_eq!(ids, ["01", "04", "05"]);

        let zone = peermon_model::ZoneSummary::from_nodes(&entries.each_ref());
        assert_eq!((zone.up, zone.down), (1, 2));
    }
}
