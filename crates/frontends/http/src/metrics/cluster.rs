//! Builds `/metrics/cluster`: the state and vitals of every known node.

use super::text::{Format, Type, Writer};
use peermon_api::{Error, FactValue, Local, NodeView, NodesQuery, State};
use peermon_model::facts::FACTS;
use peermon_model::{SeriesKey, names};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};

/// The start of the names of the metrics about membership.
const MEMBERSHIP_PREFIX: &str = "peermon_node_";

/// Returns the state and numeric facts of every node, and the vitals of those that are up.
///
/// Vitals of other nodes are omitted because Prometheus would record them as current.
pub(crate) fn cluster(service: &dyn Local, format: Format) -> Result<String, Error> {
    let nodes = list_nodes(service)?;
    let mut families = Families::default();
    for node in &nodes {
        add_membership(&mut families, node);
        for fact in FACTS {
            if let (Some(metric), Some(FactValue::Number(value))) =
                (&fact.metric, node.facts.get(fact.name))
            {
                families.add(&metric.name, &metric.help, node, *value);
            }
        }
        if is_up(node) {
            add_vitals(&mut families, node);
        }
    }

    let (text, collisions) = families.render(format);
    super::report_collisions(service, &collisions);
    Ok(text)
}

fn list_nodes(service: &dyn Local) -> Result<Vec<NodeView>, Error> {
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
    Ok(nodes)
}

/// Returns whether a node is up. Suspect nodes usually recover, so counting them as down would make
/// alerts flap.
fn is_up(node: &NodeView) -> bool {
    node.state.is_live()
}

fn add_membership<'a>(families: &mut Families<'a>, node: &'a NodeView) {
    let help = "Whether the node is alive or suspect, rather than stale, down or stopped.";
    families.add("peermon_node_up", help, node, is_up(node).into());
    for state in State::ALL {
        let help = "1 for the state the node is in, 0 for the others.";
        let value = f64::from(state == node.state);
        families.add("peermon_node_state", help, node, value).labels =
            vec![("state", state.name())];
    }

    let help = "Time since the node's last state change.";
    families.add("peermon_node_state_seconds", help, node, node.state_seconds);
    let help = "Incarnation number of the node.";
    families.add(
        "peermon_node_incarnation",
        help,
        node,
        node.incarnation.into(),
    );
    let help = "Publishing period of the node.";
    families.add(
        "peermon_node_period_seconds",
        help,
        node,
        node.period_seconds,
    );
    if let Some(age) = node.age_seconds {
        let help = "Age of the node's vitals.";
        families.add("peermon_node_age_seconds", help, node, age);
    }

    let text = |fact: &str| match node.facts.get(fact) {
        Some(FactValue::Text(t)) => t.as_str(),
        Some(FactValue::Number(_)) | None => "",
    };
    let help = "Address, system and version of the node.";
    families.add("peermon_node_info", help, node, 1.0).labels = vec![
        ("address", node.addresses.first().map_or("", String::as_str)),
        ("os", text("os.name")),
        ("kernel", text("os.kernel")),
        ("cpu", text("cpu.model")),
        ("version", text("peermon.version")),
        ("source", text("source")),
    ];
}

fn add_vitals<'a>(families: &mut Families<'a>, node: &'a NodeView) {
    for (name, &value) in &node.vitals {
        if let Some(vital) = peermon_model::vitals::find(name) {
            families.add(&vital.metric.name, &vital.metric.help, node, value);
            continue;
        }

        // Each node names its own custom vitals, and must not imitate the other series.
        let escaped = peermon_model::Escaping::Underscores.metric_name(name);
        let is_taken = escaped.starts_with(MEMBERSHIP_PREFIX)
            || escaped.starts_with("exported_")
            || escaped == names::UP
            || names::short_name(&escaped) != escaped;
        let name = match is_taken {
            true => Cow::Owned(format!("exported_{name}")),
            false => Cow::Borrowed(name.as_str()),
        };
        let help = "Custom vital defined in the node's configuration.";
        families.add_named(name, help, node, value);
    }
}

/// Gauges by name.
#[derive(Default)]
struct Families<'a>(BTreeMap<Cow<'a, str>, Family<'a>>);

struct Family<'a> {
    help: &'static str,
    samples: Vec<Sample<'a>>,
}

struct Sample<'a> {
    node: &'a NodeView,
    /// The labels besides `node` and `id`.
    labels: Vec<(&'static str, &'a str)>,
    value: f64,
}

impl<'a> Families<'a> {
    fn add(
        &mut self,
        name: &'static str,
        help: &'static str,
        node: &'a NodeView,
        value: f64,
    ) -> &mut Sample<'a> {
        self.add_named(name.into(), help, node, value)
    }

    fn add_named(
        &mut self,
        name: Cow<'a, str>,
        help: &'static str,
        node: &'a NodeView,
        value: f64,
    ) -> &mut Sample<'a> {
        let family = self.0.entry(name).or_insert(Family {
            help,
            samples: Vec::new(),
        });
        let index = family.samples.len();
        family.samples.push(Sample {
            node,
            labels: Vec::new(),
            value,
        });
        &mut family.samples[index]
    }

    /// Returns the text, and a description of each collision.
    fn render(&self, format: Format) -> (String, Vec<String>) {
        let keys = self.0.keys().map(|name| SeriesKey::new("", name.as_ref()));
        let keys: Vec<_> = keys.collect();
        let escaped = format.escaping.apply(&Vec::from_iter(&keys));
        let mut collisions: Vec<_> = escaped.collisions.iter().map(ToString::to_string).collect();

        let mut writer = Writer::new(format);
        let mut written = HashSet::new();
        for (key, (original, family)) in escaped.keys.iter().zip(&self.0) {
            let name = &key.metric;
            if !written.insert(name) {
                collisions.push(format!("{original:?} is omitted because {name} exists"));
                continue;
            }
            writer.family(name, Type::Gauge, family.help);
            for sample in &family.samples {
                let id = sample.node.id.get(..8).unwrap_or(&sample.node.id);
                let node = [("node", sample.node.name.as_str()), ("id", id)];
                let labels = node.into_iter().chain(sample.labels.iter().copied());
                writer.sample(name, labels, sample.value);
            }
        }
        (writer.finish(), collisions)
    }
}
