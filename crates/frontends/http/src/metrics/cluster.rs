//! Builds `/metrics/cluster`: the state and vitals of every known node.

use super::name::{in_base_unit, instance_label, metric_name, sanitise};
use super::{Families, Type};
use peermon_api::{Error, FactValue, Local, NodeView, NodesQuery, State};
use peermon_model::Registry;
use std::collections::{HashMap, HashSet};

/// Numeric facts to export, mostly the totals that dashboards divide vitals by.
const FACTS: &[&str] = &[
    "cpu.threads",
    "cpu.cores",
    "cpu.sockets",
    "mem.total",
    "swap.total",
    "boot.time",
];

/// Collects the state of every node and the vitals of those that are up.
///
/// Vitals of other nodes are omitted because Prometheus would record them as current.
pub(crate) fn cluster(service: &dyn Local) -> Result<Families, Error> {
    let mut families = Families::default();
    let mut names = NameCache {
        registry: service.registry(),
        entries: HashMap::new(),
    };
    let mut nodes = service.nodes(&NodesQuery::default())?;

    // The default list hides nodes that have been down for long. Include them so that alerts keep
    // firing.
    let listed: HashSet<String> = nodes.iter().map(|node| node.id.clone()).collect();
    let down = service.nodes(&NodesQuery {
        state: Some(State::Down),
        all: true,
        ..NodesQuery::default()
    })?;
    // Skip the old entries of reinstalled machines, which are up under a new ID.
    let up_names: HashSet<String> = nodes
        .iter()
        .filter(|node| is_up(node))
        .map(|node| node.name.clone())
        .collect();
    nodes.extend(
        down.into_iter()
            .filter(|node| !listed.contains(&node.id) && !up_names.contains(&node.name)),
    );

    for node in &nodes {
        let id = node.id.get(..8).unwrap_or(&node.id);
        let node_labels = [("node", node.name.as_str()), ("id", id)];
        add_membership(&mut families, node, node_labels);
        for fact in FACTS {
            if let Some(FactValue::Number(v)) = node.facts.get(*fact) {
                names.add(&mut families, fact, node_labels, *v);
            }
        }
        if is_up(node) {
            for (vital, &value) in &node.vitals {
                names.add(&mut families, vital, node_labels, value);
            }
        }
    }
    Ok(families)
}

/// Returns whether a node is up. Suspect nodes usually recover, so counting them as down would make
/// alerts flap.
fn is_up(node: &NodeView) -> bool {
    matches!(node.state, State::Alive | State::Suspect)
}

fn add_membership(families: &mut Families, node: &NodeView, node_labels: [(&str, &str); 2]) {
    let [name, id] = node_labels;
    let as_number = |b: bool| f64::from(u8::from(b));
    families.add(
        "peermon_node_up",
        Type::Gauge,
        "Whether the node is alive or suspect, rather than stale, down or left.",
        &node_labels,
        as_number(is_up(node)),
    );
    for s in State::ALL {
        let labels = [name, id, ("state", s.name())];
        families.add(
            "peermon_node_state",
            Type::Gauge,
            "1 for the state the node is in, 0 for the others.",
            &labels,
            as_number(s == node.state),
        );
    }
    families.add(
        "peermon_node_state_seconds",
        Type::Gauge,
        "Time since the node's last state change.",
        &node_labels,
        node.state_seconds,
    );
    families.add(
        "peermon_node_incarnation",
        Type::Gauge,
        "Incarnation number of the node.",
        &node_labels,
        f64::from(node.incarnation),
    );
    families.add(
        "peermon_node_period_seconds",
        Type::Gauge,
        "Publishing period of the node.",
        &node_labels,
        node.period_seconds,
    );
    if let Some(age) = node.age_seconds {
        families.add(
            "peermon_node_age_seconds",
            Type::Gauge,
            "Age of the node's vitals.",
            &node_labels,
            age,
        );
    }

    let text = |fact: &str| match node.facts.get(fact) {
        Some(FactValue::Text(t)) => t.as_str(),
        Some(FactValue::Number(_)) | None => "",
    };
    let labels = [
        name,
        id,
        ("address", node.addresses.first().map_or("", String::as_str)),
        ("os", text("os.name")),
        ("kernel", text("os.kernel")),
        ("cpu", text("cpu.model")),
        ("version", text("peermon.version")),
        ("source", text("source")),
    ];
    families.add(
        "peermon_node_info",
        Type::Gauge,
        "Address, system and version of the node.",
        &labels,
        1.0,
    );
}

/// Caches Prometheus names, because resolving one may scan the entire registry.
struct NameCache<'a> {
    registry: &'a Registry,
    entries: HashMap<String, ExportedMetric>,
}

struct ExportedMetric {
    name: String,
    help: String,
    /// Name and value of the instance label.
    instance: Option<(String, String)>,
    metric: Option<&'static peermon_model::Metric>,
}

impl NameCache<'_> {
    fn add(
        &mut self,
        families: &mut Families,
        full_name: &str,
        node_labels: [(&str, &str); 2],
        value: f64,
    ) {
        if !self.entries.contains_key(full_name) {
            self.entries
                .insert(full_name.to_string(), self.resolve(full_name));
        }
        let entry = &self.entries[full_name];
        let value = entry
            .metric
            .map_or(value, |metric| in_base_unit(metric, value));
        match &entry.instance {
            None => families.add(&entry.name, Type::Gauge, &entry.help, &node_labels, value),
            Some((label, instance)) => families.add(
                &entry.name,
                Type::Gauge,
                &entry.help,
                &[node_labels[0], node_labels[1], (label, instance)],
                value,
            ),
        }
    }

    fn resolve(&self, full_name: &str) -> ExportedMetric {
        match self.registry.resolve(full_name) {
            Some((metric, instance)) => {
                // Avoid node_exporter names, which dashboards would attribute to the scraped host.
                let unaliased = peermon_model::Metric {
                    prometheus: None,
                    ..metric.clone()
                };
                let name = metric_name(&unaliased);
                // Vitals are instantaneous values, so they are always exported as gauges.
                let name = name.strip_suffix("_total").unwrap_or(&name).to_string();
                let label = match instance_label(&unaliased) {
                    l if matches!(l.as_str(), "node" | "id") => format!("of_{l}"),
                    l => l,
                };
                ExportedMetric {
                    name,
                    help: metric.help.to_string(),
                    instance: instance.map(|i| (label, i.to_string())),
                    metric: Some(metric),
                }
            }
            None => ExportedMetric {
                name: format!("peermon_custom_{}", sanitise(full_name)),
                help: "Custom vital defined in the node's configuration.".to_string(),
                instance: None,
                metric: None,
            },
        }
    }
}
