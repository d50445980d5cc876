//! Finds differences in software and hardware.

use crate::groups::{Node, memory_sizes};
use crate::report::{Report, count, node_set};
use crate::{PEERS_MIN, is_rare};
use peermon_api::compare::ComparisonFinding;
use peermon_model::{Labels, Timestamp, Unit, Value, units};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The values that are listed for an attribute on which a group is divided.
const MIXED_VALUES_MAX: usize = 4;
/// A label's value is cut to this many characters.
const VALUE_CHARS_MAX: usize = 96;

/// The names of attributes and their facts. Nodes name their interfaces differently, so the values
/// of all of a node's interfaces form one attribute.
const FACTS: [(&str, &str); 9] = [
    ("kernel", "os.kernel"),
    ("operating system", "os.name"),
    ("CPU threads", "cpu.threads"),
    ("GPU count", "gpu.count"),
    ("GPU model", "gpu.model"),
    ("network driver", "nic.{}.driver"),
    ("network firmware", "nic.{}.firmware"),
    ("link speed", "nic.{}.speed"),
    ("MTU", "nic.{}.mtu"),
];

/// An attribute that is a label of a series.
pub(crate) struct Labelled {
    /// The name. `{}` stands for the label `model`.
    pub(crate) name: &'static str,
    /// A template for `Period::expand`. The value of each series is a number of devices.
    pub(crate) query: &'static str,
    label: &'static str,
    unit: Unit,
}

const fn text(name: &'static str, label: &'static str, query: &'static str) -> Labelled {
    Labelled {
        name,
        query,
        label,
        unit: Unit::None,
    }
}

pub(crate) const LABELLED: [Labelled; 7] = [
    text(
        "GPU driver",
        "driver",
        "group by (instance, driver) (peermon_gpu_info{$host})",
    ),
    text(
        "GPU firmware",
        "firmware",
        "group by (instance, firmware) (peermon_gpu_info{$host})",
    ),
    text(
        "BIOS",
        "version",
        r#"group by (instance, version) (peermon_firmware_info{$host,component="bios"})"#,
    ),
    text(
        "CPU microcode",
        "version",
        r#"group by (instance, version) (peermon_firmware_info{$host,component="microcode"})"#,
    ),
    text(
        "InfiniBand firmware",
        "version",
        r#"group by (instance, version) (peermon_firmware_info{$host,component="infiniband"})"#,
    ),
    text(
        "firmware of {}",
        "firmware_revision",
        "group by (instance, model, firmware_revision) (node_nvme_info{$host})",
    ),
    Labelled {
        name: "InfiniBand speed",
        query: r#"count_values by (instance) ("speed", 8 * node_infiniband_rate_bytes_per_second{$host} and node_infiniband_state_id{$host} == 4)"#,
        label: "speed",
        unit: Unit::BitsPerSecond,
    },
];

/// The attributes that one node's series gave, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inventory(BTreeMap<String, Latest>);

/// The values of an attribute at the last time at which it had any, with their numbers of devices.
#[derive(Clone, Debug, Default)]
struct Latest {
    time: Timestamp,
    values: BTreeMap<String, usize>,
}

impl Inventory {
    /// Adds a series of `attribute`, given its last point.
    pub(crate) fn add(&mut self, attribute: &Labelled, labels: &Labels, last: (Timestamp, f64)) {
        let Some(value) = labels.get(attribute.label) else {
            return;
        };
        let value = match value.parse() {
            Ok(number) if attribute.unit != Unit::None => units::format(attribute.unit, number),
            _ => shorten(value),
        };
        let model = labels.get("model").map_or("a drive", String::as_str);
        let name = attribute.name.replace("{}", &shorten(model));

        let (time, devices) = last;
        let latest = self.0.entry(name).or_default();
        if time > latest.time {
            latest.time = time;
            latest.values.clear();
        }
        if time == latest.time {
            latest.values.insert(value, devices as usize);
        }
    }
}

/// Cuts a label's value to a length that is safe to keep.
pub(crate) fn shorten(text: &str) -> String {
    text.chars().take(VALUE_CHARS_MAX).collect()
}

/// The nodes that have each value of each attribute.
#[derive(Default)]
pub(crate) struct Tally {
    attributes: BTreeMap<String, BTreeMap<String, Vec<usize>>>,
    /// The nodes that should have each attribute: those whose facts, or series, were added.
    expected: BTreeMap<String, Vec<usize>>,
}

impl Tally {
    pub(crate) fn add_facts(&mut self, nodes: &[Node], members: &[usize]) {
        for (name, pattern) in FACTS {
            for &index in members {
                if let Some(value) = fact_value(&nodes[index], pattern) {
                    self.add(name, value, index, members);
                }
            }
        }

        for (index, bytes) in memory_sizes(nodes, members) {
            if bytes > 0 {
                self.add("memory", units::bytes(bytes as f64), index, members);
            }
        }
    }

    /// Adds the inventories of `members`. The slice is indexed like the nodes.
    pub(crate) fn add_inventories(&mut self, inventories: &[Inventory], members: &[usize]) {
        for &index in members {
            for (name, latest) in &inventories[index].0 {
                self.add(name, list(&latest.values), index, members);
            }
        }
    }

    fn add(&mut self, name: &str, value: String, node: usize, members: &[usize]) {
        let values = self.attributes.entry(name.into()).or_default();
        values.entry(value).or_default().push(node);
        // An attribute that only one node has would otherwise cost as much as the whole group.
        if values.values().map(Vec::len).sum::<usize>() == members.len() / 2 + 1 {
            self.expected.insert(name.into(), members.into());
        }
    }

    /// Reports the rare values, and returns a description of each attribute with several common ones.
    pub(crate) fn report(self, report: &mut Report<'_>) -> Vec<String> {
        let mut mixed = Vec::new();
        for (name, values) in self.attributes {
            let mut known: Vec<_> = values.values().flatten().copied().collect();
            known.sort_unstable();
            let expected = self.expected.get(&name).into_iter().flatten();
            for &index in expected.filter(|index| known.binary_search(index).is_err()) {
                report.omit(index, &format!("{name} (not reported)"));
            }

            let mut values: Vec<_> = values.into_iter().collect();
            values.sort_by_key(|(_, members)| Reverse(members.len()));
            let (usual, peers) = (values[0].0.clone(), values[0].1.len());
            let (odd, common): (Vec<_>, Vec<_>) = values.into_iter().partition(|(_, members)| {
                is_rare(members.len(), known.len()) && members.len() * (PEERS_MIN - 1) <= peers
            });

            for (value, members) in odd {
                let nodes = report.names(&members);
                report.add(ComparisonFinding {
                    summary: format!(
                        "{}: {name} is {value}, but {usual} on {}.",
                        node_set(&nodes),
                        count(peers, "similar node")
                    ),
                    nodes,
                    subject: name.clone(),
                    value,
                    usual: usual.clone(),
                    peers,
                    outlier: None,
                });
            }
            if common.len() > 1 {
                mixed.push(describe_mixed(&name, &common, report));
            }
        }
        mixed
    }
}

fn describe_mixed(name: &str, values: &[(String, Vec<usize>)], report: &Report<'_>) -> String {
    let (shown, hidden) = values.split_at(values.len().min(MIXED_VALUES_MAX));
    let mut parts: Vec<_> = shown
        .iter()
        .map(|(value, members)| format!("{value} on {}", node_set(&report.names(members))))
        .collect();
    if !hidden.is_empty() {
        parts.push(count(hidden.len(), "other value"));
    }
    format!("{name} is {}", parts.join("; "))
}

/// Returns the values of all of a node's facts with this pattern.
fn fact_value(node: &Node, pattern: &str) -> Option<String> {
    let mut values = BTreeMap::new();
    for fact in node.facts.iter().filter(|fact| fact.kind.name == pattern) {
        match (&fact.value, fact.kind.unit) {
            // Counting the links shows one that is down, which has no speed.
            (Value::Number(speed), unit @ Unit::BitsPerSecond) => {
                *values.entry(units::format(unit, *speed)).or_default() += 1;
            }
            (value, _) => {
                values.insert(value.to_string(), 1);
            }
        }
    }
    if values.is_empty() {
        return (pattern == "gpu.count").then(|| "0".into());
    }
    Some(list(&values))
}

/// Returns a text such as `2 × 100 Gbit/s + 1.0 Gbit/s`.
fn list(values: &BTreeMap<String, usize>) -> String {
    let items = values.iter().map(|(value, devices)| match devices {
        ..=1 => value.clone(),
        _ => format!("{devices} × {value}"),
    });
    items.collect::<Vec<_>>().join(" + ")
}
