use crate::{ClaimEntry, Instant, NodeId, PeerFault, Record, Vitals, ZoneName, limits};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The membership state of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum MemberState {
    /// The node is publishing rows.
    Alive,
    /// The node missed one period and its neighbours are probing it.
    Suspect,
    /// The node missed two periods and does not respond to probes.
    Down,
    /// The node left gracefully.
    Left,
    /// The node's zone is unreachable, so its values are the last ones received.
    Stale,
    /// The node is ephemeral, and is shut down, asleep or on another network. That is no fault.
    Off,
}

impl MemberState {
    /// Returns whether the node is down, has left or is off.
    pub const fn is_gone(self) -> bool {
        matches!(
            self,
            MemberState::Down | MemberState::Left | MemberState::Off
        )
    }

    /// Returns the state in which the node with this `record` is listed, given what gossip says.
    #[must_use]
    pub fn listed_for(self, record: &Record) -> MemberState {
        if !self.is_live() && record.is_ephemeral() {
            MemberState::Off
        } else {
            self
        }
    }

    /// Returns whether the node is alive or merely suspected.
    pub const fn is_live(self) -> bool {
        matches!(self, MemberState::Alive | MemberState::Suspect)
    }

    /// Returns the name used in JSON and for display.
    pub const fn name(self) -> &'static str {
        match self {
            MemberState::Alive => "alive",
            MemberState::Suspect => "suspect",
            MemberState::Down => "down",
            MemberState::Left => "stopped",
            MemberState::Stale => "stale",
            MemberState::Off => "off",
        }
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// One node in a snapshot.
#[derive(Clone, Debug)]
pub struct NodeEntry {
    /// The node's signed record.
    pub record: Arc<Record>,
    /// The membership state.
    pub state: MemberState,
    /// The latest row.
    pub vitals: Vitals,
    /// The contention vitals of the row before it, which distinguish spikes from sustained load.
    pub previous: crate::ContentionCodes,
    /// The expected time between rows, as received by the local node.
    pub period: Duration,
    /// Age of the row when the snapshot was taken. `None` until the first row arrives.
    pub age: Option<Duration>,
    /// Time spent in the current state when the snapshot was taken.
    pub in_state: Duration,
    /// Whether listings omit the node by default: it was replaced, or is long gone and not in the roster.
    pub hidden: bool,
    /// Whether the node counts as lost only because the local node has just started, and has not
    /// heard of it yet. Views list it, but alerts and events wait.
    pub awaited: bool,
    /// The reason the local node avoids this node, if it does.
    pub avoided: Option<PeerFault>,
    /// The name that the node asks for, if that belongs to another. Its record then has the name
    /// under which it is listed instead.
    pub claimed: Option<crate::NodeName>,
}

impl NodeEntry {
    /// Returns whether the node is [off](MemberState::Off), and so does not count as missing.
    pub fn is_off(&self) -> bool {
        self.state == MemberState::Off
    }

    /// Creates the entry of a live node whose row has just arrived.
    pub fn new(record: Arc<Record>, vitals: Vitals) -> Self {
        NodeEntry {
            period: record.period,
            record,
            state: MemberState::Alive,
            vitals,
            previous: crate::ContentionCodes::default(),
            age: Some(Duration::ZERO),
            in_state: Duration::ZERO,
            hidden: false,
            awaited: false,
            avoided: None,
            claimed: None,
        }
    }
}

/// Totals for a zone, published by one of its nodes. Resources count only nodes that are up.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct ZoneSummary {
    /// Number of nodes that are up.
    pub up: u32,
    /// Number of nodes that are down or were shut down, and have not been forgotten.
    pub down: u32,
    /// Number of logical CPUs.
    pub threads: u32,
    /// Number of GPUs.
    pub gpus: u32,
    /// Total memory in bytes.
    pub mem_total: f64,
    /// Available memory in bytes.
    pub mem_available: f64,
    /// Utilisation over all CPUs, from 0 to 1.
    pub cpu_busy: f64,
}

impl ZoneSummary {
    /// Sums the resources of a zone's members. Missing values count as zero.
    pub fn from_nodes(nodes: &[&NodeEntry]) -> Self {
        let or_zero = |value: Option<f64>| value.filter(|v| v.is_finite()).unwrap_or(0.0);
        let mut summary = ZoneSummary::default();
        let mut threads = 0.0;
        let mut busy_threads = 0.0;
        let mut gpus = 0.0;
        let live = nodes.iter().filter(|node| node.state.is_live());
        let live_names = BTreeSet::from_iter(live.map(|node| &node.record.name));

        for node in nodes {
            let fact = |name| or_zero(node.record.facts.number(name));
            let vital = |name| or_zero(node.record.vital(&node.vitals, name));
            match node.state {
                MemberState::Alive | MemberState::Suspect => {
                    summary.up += 1;
                    summary.mem_total += fact("mem.total");
                    summary.mem_available += vital("mem.available");
                    threads += fact("cpu.threads");
                    busy_threads += vital("cpu.busy") * fact("cpu.threads");
                    gpus += fact("gpu.count");
                }
                // The former installation of a machine that is up is not missing.
                _ if live_names.contains(&node.record.name) => {}
                state if state.is_gone() && !node.record.is_ephemeral() => summary.down += 1,
                _ => {}
            }
        }

        ZoneSummary {
            threads: threads as u32,
            gpus: gpus as u32,
            cpu_busy: if threads > 0.0 {
                busy_threads / threads
            } else {
                0.0
            },
            ..summary
        }
    }
}

/// One zone in a snapshot.
#[derive(Clone, Debug)]
pub struct ZoneEntry {
    /// The zone's name.
    pub name: ZoneName,
    /// Whether this is the local node's zone.
    pub is_local: bool,
    /// Whether updates have stopped, because the zone is partitioned or entirely down.
    pub stale: bool,
    /// Age of the zone's newest row when the snapshot was taken. `None` until a row arrives.
    pub age: Option<Duration>,
    /// The expected time between rows from this zone.
    pub period: Duration,
    /// Whether the table holds only the zone's relays and best nodes.
    pub partial: bool,
    /// The nodes that forward the zone's rows to other zones, at most [`limits::RELAYS`].
    pub relays: Vec<NodeId>,
    /// The zone's summary, if one has been received.
    pub summary: Option<ZoneSummary>,
}

const _: () = assert!(limits::RELAYS > 0);

/// An immutable copy of the node table, shared by all readers.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// Time of the snapshot on the local clock.
    pub taken: Instant,
    /// The id of the local node.
    pub me: NodeId,
    /// All nodes, sorted by id. Includes the local node unless it is listen-only.
    pub nodes: Vec<NodeEntry>,
    /// A counter that changes when any record changes, for use as a cache key. 0 means unknown.
    pub generation: u64,
    /// All zones: the local one first, then sorted by name.
    pub zones: Vec<ZoneEntry>,
    /// Claims on nodes in the table, sorted by claimant and number.
    pub claims: Vec<ClaimEntry>,
    /// Time of the snapshot on the cluster clock.
    pub clock: Duration,
}

impl Snapshot {
    /// Creates a snapshot with no nodes.
    pub fn empty(me: NodeId) -> Self {
        Snapshot {
            taken: Instant::ZERO,
            me,
            nodes: Vec::new(),
            generation: 0,
            zones: Vec::new(),
            claims: Vec::new(),
            clock: Duration::ZERO,
        }
    }

    /// Returns the node with this id.
    pub fn node(&self, id: &NodeId) -> Option<&NodeEntry> {
        self.nodes
            .binary_search_by(|n| n.record.id.cmp(id))
            .ok()
            .map(|i| &self.nodes[i])
    }

    /// Returns whether the local node is ephemeral, alone, and has lost a node that stays on. It is then probably on
    /// another network, and the cluster lists it as off. So it takes no duties and raises no alerts.
    pub fn is_away(&self) -> bool {
        let mut others = self
            .nodes
            .iter()
            .filter(|node| node.record.id != self.me && !node.hidden);
        self.node(&self.me)
            .is_some_and(|me| me.record.is_ephemeral())
            && others.clone().all(|node| node.state != MemberState::Alive)
            && others.any(|node| !node.record.is_ephemeral() && node.state != MemberState::Left)
    }

    /// Returns the age of a node's row at `now`.
    pub fn age(&self, node: &NodeEntry, now: Instant) -> Option<Duration> {
        node.age.map(|a| a + (now - self.taken))
    }

    /// Returns the nodes named `text` or, failing that, those whose id starts with `text` (at least
    /// 4 digits).
    ///
    /// Names are not unique, so several nodes can match.
    pub fn matching<'a>(&'a self, text: &str) -> Vec<&'a NodeEntry> {
        let lower = text.to_ascii_lowercase();
        let hex = lower.len() >= 4 && lower.bytes().all(|b| b.is_ascii_hexdigit());
        let named: Vec<_> = self
            .nodes
            .iter()
            .filter(|n| n.record.name.as_str() == text)
            .collect();
        if !named.is_empty() || !hex {
            return named;
        }
        self.nodes
            .iter()
            .filter(|n| n.record.id.to_string().starts_with(&lower))
            .collect()
    }
}
