//! What can go wrong, or be changed, in a scenario.

use crate::record::Labels;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Range;

/// One entry in the schedule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// When it begins.
    pub at: u32,
    /// How long it lasts. It may outlast the run.
    #[serde(default)]
    pub seconds: u32,
    /// What happens.
    #[serde(flatten)]
    pub kind: FaultKind,
}

/// What happens during a fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum FaultKind {
    /// `node` has `fault`.
    Node { node: usize, fault: NodeFault },
    /// `nodes` lose the other nodes, with `cuts_receivers` the receivers, and with `cuts_targets` the targets.
    /// An unplugged node loses all three. A rack without its uplink still reaches the targets with the
    /// numbers in `keeps_targets`.
    Partition {
        nodes: Vec<usize>,
        cuts_receivers: bool,
        #[serde(default)]
        cuts_targets: bool,
        #[serde(default)]
        keeps_targets: Vec<usize>,
    },
    /// What `nodes` send to the other nodes is lost, but they still receive.
    OneWayPartition { nodes: Vec<usize> },
    /// Each packet between two nodes is lost with a probability of `percent`.
    PacketLoss { percent: u32 },
    /// The clock of `node` is `ahead` by that many seconds.
    ClockError { node: usize, ahead: i32 },
    /// A target answers with status 503.
    TargetDown { job: String, target: usize },
    /// A target restarts in no time. Its counters start from zero, and it has another `version`.
    TargetUpgrade { job: String, target: usize },
    /// A target is not in its job's list.
    TargetRemoved { job: String, target: usize },
    /// Only `pollers` may poll `job`.
    JobMoved { job: String, pollers: Vec<usize> },
    /// `rule` is not in the rule file.
    RuleRemoved { rule: String },
    /// `rule` has another annotation, and other text for the same expression. Its alerts continue.
    RuleEdited { rule: String },
    /// The alerts of `rule` are silenced.
    Silence { rule: String },
    /// `receiver` answers with `status`, which is 503 by default.
    ReceiverDown {
        receiver: String,
        #[serde(default = "service_unavailable")]
        status: u16,
    },
    /// `receiver` takes `delay` seconds to answer. Keep it below the 15 s after which a sender gives up and sends
    /// again, which the oracle reports as a duplicate.
    ReceiverSlow { receiver: String, delay: u32 },
    /// `receiver` fails each message that has the alert of `rule` about `server-1`. It answers with `status`, or without
    /// one not at all.
    ReceiverFailsOn {
        receiver: String,
        rule: String,
        #[serde(default)]
        status: Option<u16>,
    },
}

fn service_unavailable() -> u16 {
    503
}

/// A fault of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeFault {
    /// It shuts down cleanly, and starts again at the end.
    Reboot,
    /// Its daemon gets SIGKILL, and starts again at the end.
    Kill,
    /// It loses power and its unsynchronised writes, and starts again at the end.
    Crash,
    /// It is frozen, and continues at the end.
    Suspend,
    /// It loses power and its disk. At the end it joins again under the same name.
    Reinstall,
    /// It does not exist, and joins at the end. The fault must begin at 0.
    Join,
    /// It loses power for good. At the end, an administrator removes it.
    Remove,
    /// Its daemon gets the CPU only now and then, with pauses of up to 3 s.
    Starve,
    /// Its peer connections have a delay of 0.5 to 1 s each way. Gossip is not affected.
    SlowCalls,
    /// Its peer connections carry nothing. Gossip is not affected.
    HangingCalls,
    /// Its writes fail for lack of space.
    DiskFull,
    /// Synchronising a file waits until the end.
    DiskHang,
}

impl Fault {
    /// Returns the time at which the fault ends.
    pub fn end(&self) -> u32 {
        self.at.saturating_add(self.seconds)
    }

    /// Returns the seconds in which the fault is in force. A removed node never returns.
    pub fn span(&self) -> Range<u32> {
        match self.kind.node_fault() {
            Some(NodeFault::Remove) => self.at..u32::MAX,
            _ => self.at..self.end(),
        }
    }
}

impl NodeFault {
    /// Returns whether the daemon does not run meanwhile.
    pub fn stops_daemon(self) -> bool {
        use NodeFault::{Crash, Join, Kill, Reboot, Reinstall, Remove, Suspend};
        matches!(
            self,
            Reboot | Kill | Crash | Suspend | Reinstall | Join | Remove
        )
    }
}

impl FaultKind {
    /// Returns the name of the kind, or of the node's fault, as a scenario file has it.
    pub fn name(&self) -> String {
        let fields = serde_json::json!(self);
        let name = fields["fault"].as_str().or(fields["kind"].as_str());
        name.unwrap_or_default().into()
    }

    /// Returns the fault, if it is one of a single node.
    pub fn node_fault(&self) -> Option<NodeFault> {
        match self {
            Self::Node { fault, .. } => Some(*fault),
            _ => None,
        }
    }

    /// Returns the nodes that the fault names.
    pub fn nodes(&self) -> &[usize] {
        match self {
            Self::Node { node, .. } | Self::ClockError { node, .. } => std::slice::from_ref(node),
            Self::Partition { nodes, .. }
            | Self::OneWayPartition { nodes }
            | Self::JobMoved { pollers: nodes, .. } => nodes,
            _ => &[],
        }
    }

    /// Returns the job that the fault concerns.
    pub fn job(&self) -> Option<&str> {
        match self {
            Self::TargetDown { job, .. }
            | Self::TargetUpgrade { job, .. }
            | Self::TargetRemoved { job, .. }
            | Self::JobMoved { job, .. } => Some(job),
            _ => None,
        }
    }

    /// Returns the target that the fault concerns.
    pub fn target(&self) -> Option<usize> {
        match self {
            Self::TargetDown { target, .. }
            | Self::TargetUpgrade { target, .. }
            | Self::TargetRemoved { target, .. } => Some(*target),
            _ => None,
        }
    }

    /// Returns the rule that the fault concerns.
    pub fn rule(&self) -> Option<&str> {
        match self {
            Self::RuleRemoved { rule } | Self::RuleEdited { rule } | Self::Silence { rule } => {
                Some(rule)
            }
            _ => None,
        }
    }

    /// Returns the receiver that the fault concerns.
    pub fn receiver(&self) -> Option<&str> {
        match self {
            Self::ReceiverDown { receiver, .. }
            | Self::ReceiverSlow { receiver, .. }
            | Self::ReceiverFailsOn { receiver, .. } => Some(receiver),
            _ => None,
        }
    }

    /// Returns whether a receiver calls an alert invalid. A daemon then gives up its ended episodes, and says so.
    pub(crate) fn refuses_for_good(&self) -> bool {
        matches!(
            self,
            Self::ReceiverFailsOn {
                status: Some(400),
                ..
            }
        )
    }

    /// Returns the rule whose alert a receiver fails on.
    pub fn failed_rule(&self) -> Option<&str> {
        match self {
            Self::ReceiverFailsOn { rule, .. } => Some(rule),
            _ => None,
        }
    }

    /// Returns whether it makes `receiver` fail the messages that have the alert with `labels`.
    pub fn fails_alert(&self, receiver: &str, labels: &Labels) -> bool {
        let has = |name: &str, value: &str| labels.get(name).is_some_and(|own| own == value);
        matches!(self, Self::ReceiverFailsOn { receiver: name, rule, .. }
            if name == receiver && has("alertname", rule) && has("instance", "server-1"))
    }

    /// Returns whether it is a partition, in one direction or both.
    pub fn is_partition(&self) -> bool {
        matches!(self, Self::Partition { .. } | Self::OneWayPartition { .. })
    }

    /// Returns whether a daemon does not run meanwhile.
    pub fn stops_daemon(&self) -> bool {
        self.node_fault().is_some_and(NodeFault::stops_daemon)
    }

    /// Returns whether targets can get another poller when it begins or ends.
    pub fn moves_work(&self) -> bool {
        self.stops_daemon()
            || self.is_partition()
            || matches!(self, Self::JobMoved { .. })
            || self.causes_suspicion()
    }

    /// Returns whether a running node can be suspected at any time meanwhile, which moves its targets.
    pub fn causes_suspicion(&self) -> bool {
        matches!(self, Self::PacketLoss { .. }) || self.node_fault() == Some(NodeFault::Starve)
    }

    /// Returns whether nodes that see each other as running may be unable to work together.
    pub fn hinders_calls(&self) -> bool {
        use NodeFault::{HangingCalls, SlowCalls, Starve};
        matches!(self, Self::OneWayPartition { .. } | Self::PacketLoss { .. })
            || matches!(self.node_fault(), Some(Starve | SlowCalls | HangingCalls))
    }

    /// Returns whether it hinders the calls of `node`. Packet loss affects all nodes.
    pub(crate) fn hinders(&self, node: usize) -> bool {
        self.hinders_calls() && (self.nodes().is_empty() || self.nodes().contains(&node))
    }

    /// Returns whether a node loses its disk for good.
    pub(crate) fn erases_disk(&self) -> bool {
        matches!(
            self.node_fault(),
            Some(NodeFault::Reinstall | NodeFault::Remove)
        )
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())?;
        let fields = serde_json::json!(self);
        for (name, value) in fields.as_object().into_iter().flatten() {
            if name != "kind" && name != "fault" {
                write!(f, " {name}={value}")?;
            }
        }
        Ok(())
    }
}
