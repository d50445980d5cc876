//! What can go wrong in a scenario.

use crate::span::Span;
use serde::{Deserialize, Serialize};

/// One entry in the schedule. Entries are in order of time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// When it begins.
    #[serde(default)]
    pub at: f64,
    /// How long it lasts. It may outlast the run.
    #[serde(default)]
    pub seconds: f64,
    /// What happens.
    #[serde(flatten)]
    pub kind: FaultKind,
}

/// What happens in a fault. Prometheus sees only the faults of targets and removed sources.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum FaultKind {
    /// `node` gets SIGKILL, and is started when the fault ends.
    Kill { node: usize },
    /// `node` gets SIGTERM, and is started when the fault ends.
    Restart { node: usize },
    /// `node` is killed and started at once, every `period` seconds.
    RestartLoop { node: usize, period: f64 },
    /// `node` is killed. When the fault ends, it joins again with an empty state directory.
    Reinstall { node: usize },
    /// `nodes` lose the other nodes, and with `cuts_receivers` the receivers. All reach the targets.
    Partition {
        nodes: Vec<usize>,
        cuts_receivers: bool,
    },
    /// The clock of `node` is `ahead` by that many seconds, for the whole run.
    ClockError { node: usize, ahead: f64 },
    /// The target `job` answers with status 503.
    TargetDown { job: String },
    /// The counters of `job` start again from zero.
    CounterReset { job: String },
    /// The info series of `job` gets another `version`.
    LabelChange { job: String },
    /// `job` is no longer scraped.
    SourceRemoved { job: String },
    /// From now on, only `pollers` may poll `job`.
    SourceMoved { job: String, pollers: Vec<usize> },
    /// `receiver` answers with status 503.
    ReceiverDown { receiver: String },
    /// `receiver` takes `delay` seconds to answer.
    ReceiverSlow { receiver: String, delay: f64 },
}

impl Fault {
    /// Returns the period of the fault.
    pub fn span(&self) -> Span {
        Span::new(self.at, self.at + self.seconds)
    }
}

impl FaultKind {
    /// Returns the nodes that the fault names.
    pub fn nodes(&self) -> &[usize] {
        match self {
            FaultKind::Kill { node }
            | FaultKind::Restart { node }
            | FaultKind::RestartLoop { node, .. }
            | FaultKind::Reinstall { node }
            | FaultKind::ClockError { node, .. } => std::slice::from_ref(node),
            FaultKind::Partition { nodes, .. } | FaultKind::SourceMoved { pollers: nodes, .. } => {
                nodes
            }
            _ => &[],
        }
    }

    /// Returns the node whose daemon the fault ends.
    pub fn stopped_node(&self) -> Option<usize> {
        match self {
            FaultKind::Kill { node }
            | FaultKind::Restart { node }
            | FaultKind::RestartLoop { node, .. }
            | FaultKind::Reinstall { node } => Some(*node),
            _ => None,
        }
    }

    /// Returns the nodes that the majority cannot reach throughout the fault.
    pub fn absent_nodes(&self) -> &[usize] {
        match self {
            FaultKind::Kill { .. }
            | FaultKind::Restart { .. }
            | FaultKind::Reinstall { .. }
            | FaultKind::Partition { .. } => self.nodes(),
            _ => &[],
        }
    }

    /// Returns the target that the fault concerns.
    pub fn job(&self) -> Option<&str> {
        match self {
            FaultKind::TargetDown { job }
            | FaultKind::CounterReset { job }
            | FaultKind::LabelChange { job }
            | FaultKind::SourceRemoved { job }
            | FaultKind::SourceMoved { job, .. } => Some(job),
            _ => None,
        }
    }

    /// Returns the receiver that the fault concerns.
    pub fn receiver(&self) -> Option<&str> {
        match self {
            FaultKind::ReceiverDown { receiver } | FaultKind::ReceiverSlow { receiver, .. } => {
                Some(receiver)
            }
            _ => None,
        }
    }
}
