//! The latest cluster table: nodes, zones and totals.

use crate::text::{natural_cmp, sanitise};
use crate::trace::{self, Levels, Trace};
use peermon_api::{BestNode, FactValue, NodeView, State, ZoneView};
use peermon_model::{Instant, rendezvous};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// Number of nodes marked as best.
pub(crate) const BEST_COUNT: usize = 3;

/// The result of one poll of the daemon.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// All nodes.
    pub nodes: Vec<NodeView>,
    /// The highest-ranked nodes for a new job, best first.
    pub best: Vec<BestNode>,
    /// All zones.
    pub zones: Vec<ZoneView>,
}

/// The facts that memory usage and load are divided by.
const SCALE_FACTS: [&str; 2] = ["mem.total", "cpu.threads"];

/// The memory size and thread count of each node.
#[derive(Clone, Debug)]
pub struct Scales(BTreeMap<Id, [Option<f64>; SCALE_FACTS.len()]>);

impl Scales {
    pub(crate) fn new(nodes: &[Node]) -> Scales {
        let node_scales = |n: &Node| (n.id, SCALE_FACTS.map(|fact| n.number(fact)));
        Scales(nodes.iter().map(node_scales).collect())
    }

    /// Returns one of the [`SCALE_FACTS`] of a node.
    pub(crate) fn number(&self, id: Id, fact: &str) -> Option<f64> {
        self.0.get(&id)?[SCALE_FACTS.iter().position(|s| *s == fact)?]
    }

    pub(crate) fn contains(&self, id: Id) -> bool {
        self.0.contains_key(&id)
    }
}

/// The first 128 bits of a node ID, as a cheaply copied key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Id(u128);

impl Id {
    pub(crate) fn new(id: &str) -> Id {
        let digits = id.get(..32).unwrap_or(id);
        // An ID that is not hexadecimal is hashed.
        Id(u128::from_str_radix(digits, 16).unwrap_or_else(|_| rendezvous::hash(id).into()))
    }
}

/// A node with the values derived for display.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) id: Id,
    pub(crate) view: NodeView,
    /// Zero-based rank, if this is one of the best nodes.
    pub(crate) rank: Option<usize>,
    /// Current levels, to be recorded in the history.
    pub(crate) levels: Levels,
}

/// The cluster as displayed.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    /// Nodes in natural order of their names.
    pub(crate) nodes: Vec<Node>,
    pub(crate) zones: Vec<ZoneView>,
    pub(crate) totals: Totals,
    pub(crate) received_at: Instant,
    /// The label names used by any node.
    pub(crate) labels: BTreeSet<String>,
    /// Whether there are eligible nodes, but all of them are saturated.
    pub(crate) all_busy: bool,
}

impl Table {
    pub(crate) fn new(cluster: ClusterState) -> Table {
        let best: Vec<Id> = cluster.best.iter().map(|node| Id::new(&node.id)).collect();
        let all_busy = cluster.best.first().is_some_and(|node| node.busy);
        let mut nodes: Vec<Node> = cluster
            .nodes
            .into_iter()
            .map(|v| Node::new(v, &best))
            .collect();
        nodes.sort_by(|a, b| {
            natural_cmp(&a.view.name, &b.view.name).then_with(|| a.view.id.cmp(&b.view.id))
        });

        let mut zones = cluster.zones;
        for z in &mut zones {
            sanitise(&mut z.name);
            z.relays.iter_mut().for_each(sanitise);
        }

        let labels = nodes
            .iter()
            .flat_map(|n| n.view.facts.keys().filter_map(|k| k.strip_prefix("label.")))
            .map(Into::into);
        Table {
            labels: labels.collect(),
            all_busy,
            totals: Totals::from_cluster(&nodes, &zones),
            nodes,
            zones,
            received_at: Instant::ZERO,
        }
    }

    pub(crate) fn find(&self, id: Id) -> Option<&Node> {
        self.nodes.iter().find(|n| n.id == id)
    }
}

impl Node {
    fn new(mut view: NodeView, best: &[Id]) -> Node {
        let id = Id::new(&view.id);
        sanitise(&mut view.name);
        sanitise(&mut view.zone);
        for fact in view.facts.values_mut() {
            if let FactValue::Text(t) = fact {
                sanitise(t);
            }
        }
        view.addresses.iter_mut().for_each(sanitise);
        for n in &mut view.notices {
            sanitise(&mut n.topic);
            sanitise(&mut n.text);
        }

        let mut node = Node {
            rank: best.iter().position(|b| *b == id),
            id,
            view,
            levels: trace::UNKNOWN_LEVELS,
        };
        node.levels = trace::levels(&|name| node.vital(name), &|fact| node.number(fact));
        node
    }

    /// Returns the current level of `trace`, from 0 to 1.
    pub(crate) fn level(&self, trace: Trace) -> Option<f64> {
        trace.level(&|name| self.vital(name), &|fact| self.number(fact))
    }

    pub(crate) fn vital(&self, name: &str) -> Option<f64> {
        self.view.vitals.get(name).copied()
    }

    pub(crate) fn number(&self, fact: &str) -> Option<f64> {
        match self.view.facts.get(fact)? {
            FactValue::Number(n) => Some(*n),
            FactValue::Text(_) => None,
        }
    }

    pub(crate) fn text(&self, fact: &str) -> Option<&str> {
        match self.view.facts.get(fact)? {
            FactValue::Text(t) => Some(t),
            FactValue::Number(_) => None,
        }
    }

    /// Returns the health score, which a node that is not up does not have.
    pub(crate) fn health(&self) -> Option<f64> {
        let is_up = self.view.state.is_live();
        self.vital("health").filter(|_| is_up)
    }

    /// Returns whether the node is up and its vitals are recent.
    pub(crate) fn is_fresh(&self) -> bool {
        self.view.state.is_live() && self.view.has_recent_vitals()
    }

    pub(crate) fn label<'a>(&'a self, key: &str) -> Option<Cow<'a, str>> {
        match self.view.facts.get(&format!("label.{key}"))? {
            FactValue::Text(t) => Some(Cow::Borrowed(t)),
            FactValue::Number(n) => Some(Cow::Owned(n.to_string())),
        }
    }

    pub(crate) fn mem_used(&self) -> Option<f64> {
        Some((self.number("mem.total")? - self.vital("mem.available")?).max(0.0))
    }

    /// Returns the highest of CPU, memory and I/O pressure.
    pub(crate) fn pressure(&self) -> Option<f64> {
        ["pressure.cpu", "pressure.memory", "pressure.io"]
            .iter()
            .filter_map(|p| self.vital(p))
            .reduce(f64::max)
    }

    /// Returns the bytes received plus the bytes sent per second.
    pub(crate) fn traffic(&self) -> Option<f64> {
        Some(self.vital("net.rx.rate")? + self.vital("net.tx.rate")?)
    }
}

/// Node counts by state, and resources summed over the nodes that are up and report them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Totals {
    pub(crate) up: usize,
    pub(crate) suspect: usize,
    pub(crate) stale: usize,
    pub(crate) down: usize,
    pub(crate) left: usize,
    pub(crate) off: usize,
    pub(crate) threads: f64,
    /// Threads of the nodes that report CPU utilisation.
    pub(crate) measured_threads: f64,
    /// Sum of threads multiplied by CPU utilisation.
    pub(crate) busy: f64,
    pub(crate) mem_total: f64,
    pub(crate) mem_used: f64,
    pub(crate) load: f64,
    pub(crate) rx: f64,
    pub(crate) tx: f64,
    pub(crate) gpus: f64,
    /// Of the listed nodes: free GPUs, those held but idle, and those faulty or lost.
    pub(crate) gpu_states: [f64; 3],
    /// Set if load and traffic are lower bounds, because a zone lists only some nodes and its
    /// summary lacks these values.
    pub(crate) is_lower_bound: bool,
}

impl Totals {
    pub(crate) fn from_nodes<'a>(nodes: impl Iterator<Item = &'a Node>) -> Totals {
        let mut t = Totals::default();
        nodes.for_each(|n| t.add(n));
        t
    }

    /// Computes cluster totals, using the zone summary for zones that list only some of their
    /// nodes.
    fn from_cluster(nodes: &[Node], zones: &[ZoneView]) -> Totals {
        let summarised: Vec<_> = zones
            .iter()
            .filter(|z| z.partial && !z.stale)
            .filter_map(|z| Some((z, z.totals.as_ref()?)))
            .collect();
        let partial = |n: &Node| summarised.iter().any(|(z, _)| z.name == n.view.zone);
        let mut totals = Totals::from_nodes(nodes.iter().filter(|n| !partial(n)));
        let listed = Totals::from_nodes(nodes.iter().filter(|n| partial(n)));

        for (_, z) in &summarised {
            totals.up += z.up as usize;
            totals.down += z.down as usize;
            totals.threads += f64::from(z.threads);
            totals.measured_threads += f64::from(z.threads);
            totals.busy += f64::from(z.threads) * z.cpu_busy;
            totals.gpus += f64::from(z.gpus);
            totals.mem_total += z.mem_total;
            totals.mem_used += (z.mem_total - z.mem_available).max(0.0);
        }

        (totals.load, totals.rx, totals.tx) = (
            totals.load + listed.load,
            totals.rx + listed.rx,
            totals.tx + listed.tx,
        );
        totals.is_lower_bound = !summarised.is_empty();
        totals
    }

    fn add(&mut self, n: &Node) {
        match n.view.state {
            State::Alive => self.up += 1,
            State::Suspect => self.suspect += 1,
            State::Stale => self.stale += 1,
            State::Down => self.down += 1,
            State::Left => self.left += 1,
            State::Off => self.off += 1,
        }
        if !n.view.state.is_live() {
            return;
        }

        if let Some(threads) = n.number("cpu.threads") {
            self.threads += threads;
            if let Some(busy) = n.vital("cpu.busy") {
                self.measured_threads += threads;
                self.busy += threads * busy;
            }
        }
        if let (Some(total), Some(used)) = (n.number("mem.total"), n.mem_used()) {
            self.mem_total += total;
            self.mem_used += used;
        }
        self.load += n.vital("load.1").unwrap_or(0.0);
        self.rx += n.vital("net.rx.rate").unwrap_or(0.0);
        self.tx += n.vital("net.tx.rate").unwrap_or(0.0);
        self.gpus += n.number("gpu.count").unwrap_or(0.0);
        let facts = ["gpu.free", "gpu.held_idle", "gpu.failed"];
        for (total, fact) in self.gpu_states.iter_mut().zip(facts) {
            *total += n.number(fact).unwrap_or(0.0);
        }
    }

    /// Returns the number of nodes in any state.
    pub(crate) fn nodes(&self) -> usize {
        self.up + self.suspect + self.stale + self.down + self.left + self.off
    }

    /// Returns CPU utilisation, from 0 to 1.
    pub(crate) fn cpu(&self) -> f64 {
        if self.measured_threads > 0.0 {
            self.busy / self.measured_threads
        } else {
            0.0
        }
    }

    /// Returns memory utilisation, from 0 to 1.
    pub(crate) fn mem(&self) -> f64 {
        if self.mem_total > 0.0 {
            self.mem_used / self.mem_total
        } else {
            0.0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinct_ids_stay_distinct_even_if_malformed() {
        assert_ne!(Id::new(&"ab".repeat(32)), Id::new(&"ac".repeat(32)));
        assert_ne!(Id::new("x"), Id::new("y"));
        assert_ne!(Id::new(""), Id::new("機械"));
    }
}
