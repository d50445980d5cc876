//! Divides nodes into groups with the same hardware.

use crate::PEERS_MIN;
use peermon_model::{Facts, Value, units};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Usable memory varies this much with the kernel and firmware. One module of 32 is 3%.
const MEMORY_TOLERANCE: f64 = 0.02;
/// Nodes with less hardware than most are a type of their own if they are one in this many.
const TYPE_SHARE_DIVISOR: usize = 10;

/// A node to compare.
#[derive(Clone, Debug)]
pub struct Node {
    /// Its name, which is the `instance` of its series.
    pub name: String,
    /// Its present facts.
    pub facts: Facts,
}

impl Node {
    /// Returns a fact as text, which is empty if the node lacks it.
    pub(crate) fn text(&self, fact: &str) -> String {
        let value = self.facts.value(fact);
        value.map(Value::to_string).unwrap_or_default()
    }

    pub(crate) fn count(&self, fact: &str) -> u64 {
        self.facts.number(fact).unwrap_or(0.0) as u64
    }
}

/// Similar nodes.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) hardware: String,
    /// Indices of the nodes, in ascending order.
    pub(crate) members: Vec<usize>,
}

/// What can vary among nodes with the same CPU model, by design or because a part has failed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Size {
    gpu_model: String,
    gpus: u64,
    threads: u64,
    memory: u64,
}

/// Returns the groups, largest first. A node whose CPU model is unknown is in none.
pub(crate) fn group(nodes: &[Node]) -> Vec<Group> {
    let mut families = BTreeMap::<_, Vec<usize>>::new();
    for (index, node) in nodes.iter().enumerate() {
        let model = node.text("cpu.model");
        if !model.is_empty() {
            let key = (model, node.text("host.virtualisation"));
            families.entry(key).or_default().push(index);
        }
    }

    let mut groups = Vec::new();
    for ((model, _), family) in families {
        for (size, mut members) in split(nodes, &family) {
            members.sort_unstable();
            let hardware = size.describe(&model);
            groups.push(Group { hardware, members });
        }
    }
    groups.sort_by_key(|group| Reverse(group.members.len()));
    groups
}

/// Returns the memory size of each member in bytes, or 0. Nearly equal sizes become the same.
pub(crate) fn memory_sizes(nodes: &[Node], members: &[usize]) -> BTreeMap<usize, u64> {
    let size = |&index: &usize| (nodes[index].count("mem.total"), index);
    let mut sizes: Vec<_> = members.iter().map(size).collect();
    sizes.sort_unstable();

    let classes = sizes.chunk_by(|a, b| b.0 as f64 <= a.0 as f64 * (1.0 + MEMORY_TOLERANCE));
    let mut result = BTreeMap::new();
    for class in classes {
        let (median, _) = class[class.len() / 2];
        result.extend(class.iter().map(|&(_, index)| (index, median)));
    }
    result
}

/// Divides nodes with the same CPU model into types. A node of no type joins the most similar one,
/// where its size is then reported as a difference.
fn split(nodes: &[Node], family: &[usize]) -> Vec<(Size, Vec<usize>)> {
    let mut by_size = BTreeMap::<_, Vec<usize>>::new();
    for (index, memory) in memory_sizes(nodes, family) {
        let node = &nodes[index];
        let size = Size {
            gpu_model: node.text("gpu.model"),
            gpus: node.count("gpu.count"),
            threads: node.count("cpu.threads"),
            memory,
        };
        by_size.entry(size).or_default().push(index);
    }
    let mut sizes: Vec<_> = by_size.into_iter().rev().collect();
    sizes.sort_by_key(|(_, members)| Reverse(members.len()));

    let mut types: Vec<(Size, Vec<usize>)> = Vec::new();
    for (size, members) in sizes {
        let nearest = types
            .iter_mut()
            .rev()
            .max_by_key(|(other, _)| size.likeness(other));
        match nearest {
            Some((other, peers)) if !size.is_type(members.len(), other, peers.len()) => {
                peers.extend(members);
            }
            _ => types.push((size, members)),
        }
    }
    types
}

impl Size {
    fn likeness(&self, other: &Size) -> [bool; 4] {
        [
            self.gpu_model == other.gpu_model,
            self.threads == other.threads,
            self.gpus == other.gpus,
            self.memory == other.memory,
        ]
    }

    /// Returns whether `count` nodes of this size were built that way. Failures only remove parts.
    fn is_type(&self, count: usize, nearest: &Size, nearest_count: usize) -> bool {
        let has_more = self.gpus > nearest.gpus
            || self.threads > nearest.threads
            || self.memory > nearest.memory
            || (self.gpus > 0 && self.gpu_model != nearest.gpu_model);
        let is_common = count * TYPE_SHARE_DIVISOR >= count + nearest_count;
        count >= PEERS_MIN && (has_more || is_common)
    }

    fn describe(&self, cpu_model: &str) -> String {
        let memory = units::bytes(self.memory as f64);
        let mut text = format!("{cpu_model}, {} threads, {memory}", self.threads);
        if self.gpus > 0 {
            text += &format!(", {} × {}", self.gpus, self.gpu_model);
        }
        text
    }
}
