//! The record of a run: what the simulator did, and what could be seen from outside the daemons.
//!
//! The invariants read nothing else, so they do not depend on how alerts are delivered.

use super::receiver::{Outcome, RECEIVER, Receiver};
use super::sensors::{Sensor, UNIT_LABEL};
use peermon_alert::{Policy, Routing};
use peermon_api::Alert;
use peermon_model::{NodeId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::rc::Rc;

/// An index into [`History::frames`]. Time that is skipped with all machines off does not count.
pub(crate) type Second = usize;

#[derive(Default)]
pub(crate) struct History {
    /// The state of the cluster in each second.
    pub(crate) frames: Vec<Frame>,
    /// What the receiver was told about each alert, oldest first.
    pub(crate) notices: BTreeMap<AlertKey, Vec<Notice>>,
    pub(crate) attempts: Vec<Attempt>,
    /// The requests and responses between nodes.
    pub(crate) transfers: Vec<Size>,
    /// The writes of the state file.
    pub(crate) saves: Vec<Size>,
    /// When exchanges between nodes were too large for their time limit.
    pub(crate) timeouts: BTreeSet<Second>,
    /// Every value that [`HostFrame::clock_error`] has had.
    pub(crate) clock_errors: BTreeSet<i64>,
}

/// The cluster in one second.
pub(crate) struct Frame {
    /// The true time.
    pub(crate) time: Timestamp,
    pub(crate) hosts: Vec<HostFrame>,
    pub(crate) receiver: Receiver,
    /// The latest settings, which some hosts may not have yet.
    pub(crate) settings: Rc<Settings>,
}

/// One installation of the daemon in one second.
pub(crate) struct HostFrame {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) former_names: Vec<String>,
    pub(crate) status: Status,
    /// Whether the machine has been reinstalled since.
    pub(crate) is_replaced: bool,
    /// Which side of the partition it is on. Without a partition, all have `false`.
    pub(crate) side: bool,
    pub(crate) accepts_tcp: bool,
    pub(crate) may_send: bool,
    pub(crate) reaches_receiver: bool,
    /// A node that a test has removed from its table.
    pub(crate) unaware_of: Option<NodeId>,
    /// Whether it has forged messages.
    pub(crate) has_lied: bool,
    /// How far its wall clock is ahead, in whole seconds.
    pub(crate) clock_error: i64,
    pub(crate) settings: Rc<Settings>,
    pub(crate) failing: Rc<BTreeSet<Sensor>>,
}

/// The state of a daemon. One that restarts at once counts as crashed for that second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Status {
    #[default]
    Running,
    Crashed,
    Stopped,
}

/// One version of the cluster settings.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    pub(crate) version: usize,
    pub(crate) policy: Policy,
    pub(crate) revoked: BTreeSet<NodeId>,
}

/// The labels by which a receiver tells alerts apart.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct AlertKey {
    pub(crate) rule: String,
    pub(crate) node: String,
    pub(crate) unit: u32,
}

/// One alert in a message that reached the receiver.
#[derive(Debug)]
pub(crate) struct Notice {
    pub(crate) is_firing: bool,
    /// The start of the episode, according to the message.
    pub(crate) since: Timestamp,
    pub(crate) attempt: Attempt,
}

/// One request to the receiver.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    pub(crate) sender: usize,
    /// The sender, and the hosts that had recently had a request from it.
    pub(crate) witnesses: Vec<usize>,
    pub(crate) sent: Second,
    pub(crate) arrived: Second,
    /// When the sender got the answer or gave up.
    pub(crate) finished: Second,
    pub(crate) outcome: Outcome,
}

/// The encoded size of something that a host sent or saved.
pub(crate) struct Size {
    pub(crate) second: Second,
    pub(crate) host: usize,
    pub(crate) bytes: usize,
}

impl History {
    pub(crate) fn now(&self) -> Second {
        self.frames.len().saturating_sub(1)
    }

    /// Returns the frames of those `seconds` that are part of the run.
    pub(crate) fn during(&self, seconds: Range<Second>) -> &[Frame] {
        let end = seconds.end.min(self.frames.len());
        &self.frames[seconds.start.min(end)..end]
    }

    /// Returns every installation as it was at the end.
    pub(crate) fn hosts(&self) -> &[HostFrame] {
        self.frames.last().map_or(&[], |frame| &frame.hosts)
    }

    pub(crate) fn notices_of(&self, key: &AlertKey) -> &[Notice] {
        self.notices.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the second at which `holds` has been true for `length` seconds in a row, counting
    /// only those `within` a range.
    pub(crate) fn after_streak(
        &self,
        within: Range<Second>,
        length: usize,
        holds: impl Fn(&Frame) -> bool,
    ) -> Option<Second> {
        let mut streak = 0;
        for (second, frame) in within.clone().zip(self.during(within)) {
            streak = if holds(frame) { streak + 1 } else { 0 };
            if streak >= length {
                return Some(second);
            }
        }
        None
    }
}

impl Frame {
    pub(crate) fn is_running(&self, host: usize) -> bool {
        let host = self.hosts.get(host);
        host.is_some_and(|host| host.status == Status::Running)
    }

    /// Returns whether the installation was replaced, forgotten or revoked.
    pub(crate) fn is_retired(&self, host: &HostFrame) -> bool {
        host.is_replaced || self.settings.has_removed(host.id)
    }

    /// Returns whether every running host knows that the node was forgotten or revoked.
    pub(crate) fn is_removed_everywhere(&self, id: NodeId) -> bool {
        let mut running = self.hosts.iter().filter(|h| h.status == Status::Running);
        self.settings.has_removed(id) && running.all(|host| host.settings.has_removed(id))
    }

    /// Returns whether both hosts run, and `caller` gets answers from `peer`.
    pub(crate) fn connects(&self, caller: usize, peer: usize) -> bool {
        self.is_running(caller)
            && self.is_running(peer)
            && self.hosts[caller].side == self.hosts[peer].side
            && (caller == peer || self.hosts[peer].accepts_tcp)
    }

    pub(crate) fn is_partitioned(&self) -> bool {
        self.hosts.iter().any(|host| host.side)
    }

    /// Returns whether more than half of the members run on this side of the partition.
    pub(crate) fn has_majority(&self, side: bool) -> bool {
        let members = self.hosts.iter().filter(|host| !self.is_retired(host));
        let is_present = |host: &&HostFrame| host.side == side && host.status == Status::Running;
        2 * members.clone().filter(is_present).count() > members.count()
    }

    /// Returns whether a partition leaves the host without a majority.
    pub(crate) fn is_cut_off(&self, host: &HostFrame) -> bool {
        self.is_partitioned() && !self.has_majority(host.side)
    }

    /// Returns whether the host can reach no other running host.
    pub(crate) fn is_alone(&self, host: usize) -> bool {
        (0..self.hosts.len()).all(|peer| peer == host || !self.connects(host, peer))
    }

    /// Returns whether the host is a healthy sender that can reach a working receiver.
    pub(crate) fn can_deliver(&self, sender: usize) -> bool {
        let Some(host) = self.hosts.get(sender) else {
            return false;
        };
        host.status == Status::Running
            && host.may_send
            && host.reaches_receiver
            && self.receiver.is_working()
            && host.settings.routing().is_some()
            && !self.has_lying_sender()
    }

    /// A sender that lies can withhold alerts until it is revoked.
    fn has_lying_sender(&self) -> bool {
        let mut hosts = self.hosts.iter();
        hosts.any(|host| host.has_lied && host.may_send && !self.is_retired(host))
    }
}

impl HostFrame {
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.former_names.iter().chain([&self.name])
    }
}

impl Settings {
    /// Returns whether the node was forgotten or revoked.
    pub(crate) fn has_removed(&self, id: NodeId) -> bool {
        self.policy.removed.contains(&id) || self.revoked.contains(&id)
    }

    pub(crate) fn routing(&self) -> Option<&Routing> {
        self.policy.receivers.get(RECEIVER)
    }
}

impl AlertKey {
    pub(crate) fn of(alert: &Alert) -> AlertKey {
        let unit = alert.labels.get(UNIT_LABEL);
        AlertKey {
            rule: alert.name.clone(),
            node: alert.node.clone(),
            unit: unit.map_or(0, |unit| unit.parse().expect("a number")),
        }
    }
}

impl fmt::Display for AlertKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.rule, self.node)?;
        if self.unit != 0 {
            write!(f, " unit {}", self.unit)?;
        }
        Ok(())
    }
}

/// Returns the longest ranges `within` a range in which `holds` is true.
pub(crate) fn spans(within: Range<Second>, holds: impl Fn(Second) -> bool) -> Vec<Range<Second>> {
    let mut spans: Vec<Range<Second>> = Vec::new();
    for second in within.filter(|second| holds(*second)) {
        match spans.last_mut() {
            Some(last) if last.end == second => last.end += 1,
            _ => spans.push(second..second + 1),
        }
    }
    spans
}
