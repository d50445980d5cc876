//! What a fault may cost. Everything here follows from the schedule, and from which node polled each target.

use super::Bounds;
use super::inputs::Inputs;
use crate::periods::Periods;
use crate::record::{Answer, Record, Round};
use crate::{FaultKind, Job, NODE_JOB, NodeFault, Receiver, Scenario};
use std::collections::BTreeSet;
use std::ops::Range;

/// The seconds in which a cluster notices that a node has come or gone, and moves its work.
pub(crate) const FAILOVER: u32 = 12;
/// The last seconds of a node's samples, which may die with it.
pub(crate) const UNSAVED: u32 = 15;
/// A node and its two holders have its history.
pub(crate) const COPIES: usize = 3;

impl Scenario {
    /// Returns the one bound, in seconds, by which a cluster may be behind one Prometheus: a failover,
    /// the scrape that it costs, and the next evaluation.
    pub fn lateness_max(&self) -> u32 {
        FAILOVER + 2 * self.interval
    }

    /// Returns the seconds from a change of an alert to the deadline for its message.
    pub(crate) fn message_delay_max(&self) -> u32 {
        self.lateness_max() + self.route.group_wait.max(self.route.group_interval)
    }

    /// Returns the seconds in which a scrape of a target may be lost.
    pub(crate) fn lost_scrapes(&self, job: &Job, target: usize) -> Periods {
        let unpolled = self.when(|time| {
            self.all_nodes()
                .all(|node| !self.can_record(&self.side_of(node, time), job, target, time))
        });
        let suspected = self.during(FaultKind::causes_suspicion);
        // With fewer than three nodes, no majority corrects a clock, and samples get its wrong times.
        let misdated = self.when(|time| {
            let is_far_off = |kind: &FaultKind| matches!(kind, FaultKind::ClockError { ahead, .. } if ahead.unsigned_abs() > FAILOVER);
            let running = self.all_nodes().filter(|node| self.is_running(*node, time));
            self.faults_at(time).any(is_far_off) && running.count() < 3
        });
        let mut lost = unpolled
            .or(&suspected)
            .or(&misdated)
            .or(&self.edges(FaultKind::moves_work))
            .widen(0, FAILOVER);
        for fault in &self.faults {
            let is_sudden =
                fault.kind.stops_daemon() && fault.kind.node_fault() != Some(NodeFault::Reboot);
            if is_sudden || fault.kind.is_partition() {
                lost.insert(fault.at.saturating_sub(job.scrape_duration + UNSAVED)..fault.at);
            }
            // A node that is cut off cannot know that it has become the job's only poller.
            if matches!(&fault.kind, FaultKind::JobMoved { job: name, .. } if *name == job.name) {
                let Bounds { must, may } = self.edit_in_force(&fault.kind);
                lost = lost.or(&may.without(&must));
            }
        }
        lost
    }

    /// Returns when the removal of a target can cut a scrape short, as it does in Prometheus.
    pub(crate) fn interrupting_removal(&self, job: &Job, target: usize) -> Periods {
        match job.scrape_duration {
            0 => Periods::none(self.duration),
            _ => self.removal(job, target).may,
        }
    }

    /// Returns when a change of the settings is in force on all running nodes, and on any of them.
    pub(crate) fn edit_in_force(&self, edit: &FaultKind) -> Bounds {
        let mut spreading = Periods::none(self.duration);
        for span in self.edges(|kind| kind == edit).spans() {
            spreading = spreading.or(&self.spreading(span.start));
        }
        let in_force = self.during(|kind| kind == edit);
        Bounds {
            must: in_force.without(&spreading),
            may: in_force.or(&spreading),
        }
    }

    /// Returns when a target must be gone, and when it may be. Prometheus ends its series two intervals
    /// after its removal, and needs seconds to notice a change of its list.
    pub(crate) fn removal(&self, job: &Job, target: usize) -> Bounds {
        let Bounds { must, may } = self.edit_in_force(&FaultKind::TargetRemoved {
            job: job.name.clone(),
            target,
        });
        let present = Periods::when(self.duration, |time| !must.contains(time));
        Bounds {
            must: must.without(&present.widen(0, self.lateness_max())),
            may: may.widen(0, FAILOVER),
        }
    }

    /// Returns when a running node cannot have heard of a change that was made at `start`.
    pub(super) fn spreading(&self, start: u32) -> Periods {
        let mut informed = BTreeSet::from_iter(self.administrator(start));
        let mut periods = Periods::none(self.duration);
        for time in start..=self.duration {
            if informed.is_empty() || informed.len() == self.nodes {
                break;
            }
            if !self.faults_at(time).any(FaultKind::hinders_calls) {
                informed.extend(
                    informed
                        .clone()
                        .into_iter()
                        .flat_map(|node| self.side_of(node, time)),
                );
            }
            if self
                .all_nodes()
                .any(|node| self.is_running(node, time) && !informed.contains(&node))
            {
                periods.insert(time..time + FAILOVER);
            }
        }
        periods
    }

    /// Returns when an alert needs a node whose calls are hindered.
    pub(super) fn hindered(&self, inputs: &Inputs<'_>, record: &Record) -> Periods {
        let mut hindered = Periods::none(self.duration);
        for node in self.all_nodes() {
            let needed = self.needs(node, inputs, record);
            for span in self.during(|kind| kind.hinders(node)).spans() {
                if needed.overlaps(span.clone()) {
                    hindered.insert(span);
                }
            }
        }
        hindered
    }

    /// Returns when `node` records an input of an alert. Any node can own a rule that spans instances.
    fn needs(&self, node: usize, inputs: &Inputs<'_>, record: &Record) -> Periods {
        let mut needed = Periods::none(self.duration);
        if !inputs.features.contains("per-instance") {
            needed.insert(0..u32::MAX);
        }
        for &(job, target) in &inputs.targets {
            if job.name == NODE_JOB && target == node {
                needed.insert(0..u32::MAX);
            }
            for poll in record
                .polls_of(job, target)
                .iter()
                .filter(|poll| poll.node == node)
            {
                needed.insert(poll.time..poll.time + self.lateness_max());
            }
        }
        needed
    }

    /// Returns when no node can have all samples that a rule needs, even if calls work.
    pub(super) fn unreadable(&self, inputs: &Inputs<'_>) -> Periods {
        let mut unknown = self.when(|time| {
            !self
                .all_nodes()
                .any(|node| self.can_evaluate(node, inputs, time))
        });
        if inputs.targets.len() > 1 {
            let disk_hangs = self.during(|kind| kind.node_fault() == Some(NodeFault::DiskHang));
            unknown = unknown.or(&disk_hangs);
        }
        if inputs.past > 0 && !inputs.features.contains("local") {
            unknown = unknown.or(&self.lost_past(inputs.window));
        }
        unknown.widen(0, FAILOVER)
    }

    /// Returns when nodes that can evaluate a rule may be unable to tell `receiver`.
    pub(crate) fn undeliverable(&self, inputs: &Inputs<'_>, receiver: &Receiver) -> Periods {
        self.when(|time| {
            self.receiver_delay(&receiver.name, time) != Ok(0)
                || !self.all_nodes().any(|node| {
                    self.can_send(node, receiver, time)
                        && self.can_evaluate(node, inputs, time)
                        && !self.faults_at(time).any(|kind| kind.hinders(node))
                })
        })
    }

    /// Returns when `node` may get no answer from some member, so that its own may be partial.
    pub(crate) fn out_of_reach(&self, node: usize) -> Periods {
        let periods = self.when(|time| {
            let absent = self
                .all_nodes()
                .filter(|other| self.has_fault(*other, NodeFault::Join, time))
                .count();
            self.side_of(node, time).len() + absent < self.nodes
                || self.faults_at(time).any(|kind| {
                    kind.hinders_calls() || kind.node_fault() == Some(NodeFault::DiskHang)
                })
        });
        periods.widen(0, FAILOVER)
    }

    /// Returns whether an answer in `round` may lack points. It must warn, unless a workstation is out of reach,
    /// which counts as off.
    pub(crate) fn may_be_partial(&self, round: &Round, answer: &Answer) -> bool {
        let span = round.time..round.finished + 1;
        let misses_workstation = (span.start.saturating_sub(FAILOVER)..span.end).any(|time| {
            let side = self.side_of(round.node, time);
            self.ephemeral.iter().any(|node| !side.contains(node))
        });
        self.may_lack_history(round.node, span)
            && (misses_workstation || !answer.warnings.is_empty())
    }

    /// Returns whether history may be missing from an answer that `node` gives during `span`. One
    /// node that has merely stopped is no excuse, because its holders have copies.
    fn may_lack_history(&self, node: usize, span: Range<u32>) -> bool {
        let faults = self.faults_in(span.start.saturating_sub(FAILOVER)..span.end);
        let faults = Vec::from_iter(faults.filter(|kind| is_of_cluster(kind)));
        let is_one_stop =
            matches!(faults[..], [only] if only.stops_daemon() && only.nodes() != [node]);
        self.out_of_reach(node).overlaps(span.clone())
            && !(is_one_stop && self.has_had_holders(faults[0], span.end))
    }

    /// Returns whether the holders had a quiet minute to catch up before the last such `stop`.
    fn has_had_holders(&self, stop: &FaultKind, time: u32) -> bool {
        let last = self
            .faults
            .iter()
            .rfind(|fault| fault.kind == *stop && fault.at < time);
        last.is_some_and(|last| {
            self.faults_in(last.at.saturating_sub(60)..time)
                .filter(|kind| is_of_cluster(kind))
                .count()
                == 1
        })
    }

    /// Returns when all copies of the `past` seconds of a target may be out of reach.
    fn lost_past(&self, past: u32) -> Periods {
        let is_split = |time| {
            self.all_nodes()
                .all(|node| self.side_of(node, time).len() + COPIES <= self.nodes)
        };
        let split = self.when(is_split);
        split.and(&self.edges(FaultKind::moves_work).widen(0, past))
    }

    /// Returns whether the side of `node` can record all inputs of a rule.
    pub(crate) fn can_evaluate(&self, node: usize, inputs: &Inputs<'_>, time: u32) -> bool {
        let side = self.side_of(node, time);
        !side.is_empty()
            && inputs
                .targets
                .iter()
                .all(|(job, target)| self.can_record(&side, job, *target, time))
    }
}

fn is_of_cluster(kind: &FaultKind) -> bool {
    kind.node_fault().is_some() || kind.is_partition() || kind.hinders_calls()
}
