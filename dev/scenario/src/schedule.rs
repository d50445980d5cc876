//! The state of the nodes and the network at each second, which follows from the faults alone.

use crate::periods::Periods;
use crate::steps::Action;
use crate::{Fault, FaultKind, Job, NODE_JOB, NodeFault, Receiver, Scenario};
use anyhow::{Result, ensure};
use std::ops::Range;

/// The seconds that a daemon may take to start, or to stop cleanly.
const TRANSITION: u32 = 7;
/// The seconds for which the nodes that run a command must be healthy, before and after it.
const COMMAND_MARGIN: u32 = 20;

impl Scenario {
    /// Returns the faults that are in force at `time`.
    pub fn faults_at(&self, time: u32) -> impl Iterator<Item = &FaultKind> {
        self.faults_in(time..time + 1)
    }

    /// Returns the faults that are in force at some time of `span`.
    pub fn faults_in(&self, span: Range<u32>) -> impl Iterator<Item = &FaultKind> {
        let overlaps = move |fault: &&Fault| fault.at < span.end && span.start < fault.span().end;
        self.faults.iter().filter(overlaps).map(|fault| &fault.kind)
    }

    /// Returns whether `node` has `fault` at `time`.
    pub fn has_fault(&self, node: usize, fault: NodeFault, time: u32) -> bool {
        self.faults_at(time)
            .any(|kind| *kind == FaultKind::Node { node, fault })
    }

    /// Returns whether the daemon of `node` runs at `time`.
    pub fn is_running(&self, node: usize, time: u32) -> bool {
        !self
            .faults_at(time)
            .any(|kind| kind.stops_daemon() && kind.nodes() == [node])
    }

    /// Returns whether a partition drops the packets from one node to another.
    pub fn is_cut(&self, from: usize, to: usize, time: u32) -> bool {
        self.faults_at(time).any(|kind| match kind {
            FaultKind::Partition { nodes, .. } => nodes.contains(&from) != nodes.contains(&to),
            FaultKind::OneWayPartition { nodes } => nodes.contains(&from) && !nodes.contains(&to),
            _ => false,
        })
    }

    /// Returns the percentage of the packets between nodes that are lost.
    pub fn loss_percent(&self, time: u32) -> u32 {
        let losses = self.faults_at(time).map(|kind| match kind {
            FaultKind::PacketLoss { percent } => *percent,
            _ => 0,
        });
        losses.max().unwrap_or(0)
    }

    /// Returns whether the receivers run, and the network connects `node` with them.
    pub fn reaches_receivers(&self, node: usize, time: u32) -> bool {
        match self.receiver_host {
            Some(host) => {
                self.do_receivers_run(time)
                    && !self.is_cut(node, host, time)
                    && !self.is_cut(host, node, time)
            }
            None => !self.faults_at(time).any(|kind| matches!(kind, FaultKind::Partition { nodes, cuts_receivers: true, .. } if nodes.contains(&node))),
        }
    }

    /// Returns whether the machine of the receivers is on. It stays on while only its daemon is killed.
    pub(crate) fn do_receivers_run(&self, time: u32) -> bool {
        self.receiver_host.is_none_or(|host| {
            self.is_running(host, time) || self.has_fault(host, NodeFault::Kill, time)
        })
    }

    /// Returns whether the network connects `node` with the targets that have the number `target`.
    pub fn reaches_target(&self, node: usize, target: usize, time: u32) -> bool {
        self.faults_at(time).all(|kind| match kind {
            FaultKind::Partition {
                nodes,
                cuts_targets: true,
                keeps_targets,
                ..
            } => !nodes.contains(&node) || keeps_targets.contains(&target),
            _ => true,
        })
    }

    /// Returns the seconds that `receiver` takes to accept a message.
    ///
    /// # Errors
    ///
    /// Returns the HTTP status with which it answers while it is down.
    pub fn receiver_delay(&self, receiver: &str, time: u32) -> Result<u32, u16> {
        let faults = self
            .faults_at(time)
            .filter(|kind| kind.receiver() == Some(receiver));
        faults
            .map(|kind| match kind {
                FaultKind::ReceiverSlow { delay, .. } => Ok(*delay),
                FaultKind::ReceiverDown { status, .. } => Err(*status),
                _ => Ok(0),
            })
            .sum()
    }

    /// Returns by how many seconds the clock of `node` is ahead.
    pub fn clock_error(&self, node: usize, time: u32) -> i32 {
        self.faults_at(time)
            .map(|kind| match kind {
                FaultKind::ClockError { node: wrong, ahead } if *wrong == node => *ahead,
                _ => 0,
            })
            .sum()
    }

    /// Returns the nodes that may poll `job` at `time`. Without any, all may.
    pub fn pollers<'a>(&'a self, job: &'a Job, time: u32) -> &'a [usize] {
        let mut faults = self.faults_at(time);
        let moved = faults.find(
            |kind| matches!(kind, FaultKind::JobMoved { job: name, .. } if *name == job.name),
        );
        moved.map_or(&job.pollers, FaultKind::nodes)
    }

    /// Returns the seconds in which a fault that `selects` is in force.
    pub(crate) fn during(&self, selects: impl Fn(&FaultKind) -> bool) -> Periods {
        let mut periods = Periods::none(self.duration);
        for fault in self.faults.iter().filter(|fault| selects(&fault.kind)) {
            periods.insert(fault.span());
        }
        periods
    }

    /// Returns the seconds in which a fault that `selects` begins or ends.
    pub(crate) fn edges(&self, selects: impl Fn(&FaultKind) -> bool) -> Periods {
        let mut periods = Periods::none(self.duration);
        for fault in self.faults.iter().filter(|fault| selects(&fault.kind)) {
            for edge in [fault.at, fault.end()] {
                periods.insert(edge..edge.saturating_add(1));
            }
        }
        periods
    }

    /// Like [`Periods::when`], for a state that changes only when a fault begins or ends.
    pub(crate) fn when(&self, holds: impl Fn(u32) -> bool) -> Periods {
        let edges = self.edges(|_| true);
        let mut state = holds(0);
        Periods::when(self.duration, |time| {
            if edges.contains(time) {
                state = holds(time);
            }
            state
        })
    }

    /// Returns the running nodes that `node` can exchange packets with, including itself.
    pub(crate) fn side_of(&self, node: usize, time: u32) -> Vec<usize> {
        let mut side = Vec::from_iter(self.all_nodes());
        side.retain(|&other| {
            self.is_running(node, time)
                && self.is_running(other, time)
                && !self.is_cut(node, other, time)
                && !self.is_cut(other, node, time)
        });
        side
    }

    /// Returns those on the side of `node` that it can also call, including itself.
    pub(crate) fn callable_by(&self, node: usize, time: u32) -> Vec<usize> {
        let hangs = |node| self.has_fault(node, NodeFault::HangingCalls, time);
        let mut side = self.side_of(node, time);
        side.retain(|&other| other == node || !(hangs(node) || hangs(other)));
        side
    }

    /// Returns whether `node` has the same disk throughout `span`.
    pub(crate) fn keeps_disk(&self, node: usize, span: Range<u32>) -> bool {
        !self
            .faults_in(span)
            .any(|kind| kind.erases_disk() && kind.nodes() == [node])
    }

    /// Returns whether one of `nodes` may record a target.
    pub(crate) fn can_record(&self, nodes: &[usize], job: &Job, target: usize, time: u32) -> bool {
        match job.name.as_str() {
            NODE_JOB => nodes.contains(&target),
            _ => nodes.iter().any(|node| {
                allows(self.pollers(job, time), *node) && self.reaches_target(*node, target, time)
            }),
        }
    }

    /// Returns whether `node` runs, may send to `receiver`, and reaches it.
    pub(crate) fn can_send(&self, node: usize, receiver: &Receiver, time: u32) -> bool {
        allows(&receiver.senders, node)
            && self.is_running(node, time)
            && self.reaches_receivers(node, time)
    }

    /// Returns whether `node` is an administrator node at `time`. One that is installed after the start is
    /// not, because only the first node has the root secret that would make it one.
    pub fn is_administrator(&self, node: usize, time: u32) -> bool {
        let is_installation = |kind: &FaultKind| {
            kind.nodes() == [node]
                && matches!(
                    kind.node_fault(),
                    Some(NodeFault::Join | NodeFault::Reinstall)
                )
        };
        node <= self.administrators
            && !self
                .faults_in(0..time.saturating_add(1))
                .any(is_installation)
    }

    /// Returns an administrator node that is healthy around `time`.
    pub(crate) fn administrator(&self, time: u32) -> Option<usize> {
        (1..=self.administrators).find(|node| {
            self.is_administrator(*node, time)
                && self.is_healthy(
                    *node,
                    time.saturating_sub(COMMAND_MARGIN)..time + COMMAND_MARGIN,
                )
        })
    }

    fn is_healthy(&self, node: usize, span: Range<u32>) -> bool {
        !self
            .faults_in(span)
            .any(|kind| kind.job().is_none() && kind.nodes().contains(&node))
    }

    /// Checks that no faults exclude each other, and that some node can run each command.
    pub(crate) fn check_schedule(&self) -> Result<()> {
        for (index, fault) in self.faults.iter().enumerate() {
            let Fault { at, kind, .. } = fault;
            for other in &self.faults[..index] {
                ensure!(
                    !conflict(fault, other),
                    "`{kind}` at {at} s is too close to `{}`",
                    other.kind
                );
            }
            if let FaultKind::Node {
                node,
                fault: NodeFault::Join,
            } = kind
            {
                ensure!(
                    *at == 0 && *node > 1,
                    "a join must begin at 0, and not be of node 1"
                );
            }
            if let FaultKind::Node {
                node,
                fault: NodeFault::Join | NodeFault::Reinstall,
            } = kind
            {
                let joining = fault.end()..fault.end().saturating_add(COMMAND_MARGIN);
                ensure!(
                    self.is_healthy(*node, joining),
                    "node {node} has a fault while it joins"
                );
            }
        }

        let senders = self.receivers.iter().flat_map(|receiver| &receiver.senders);
        let pollers = self.jobs.iter().flat_map(|job| &job.pollers);
        senders
            .chain(pollers)
            .try_for_each(|node| self.check_member(*node, 0))?;
        for (time, action) in self.fault_steps()? {
            if let Action::ApplyJob { job, .. } = action
                && let Some(job) = self.job(&job)
            {
                self.pollers(job, time)
                    .iter()
                    .try_for_each(|node| self.check_member(*node, time))?;
            }
        }
        Ok(())
    }

    /// The daemon refuses a setting that names a node which it does not know.
    fn check_member(&self, node: usize, time: u32) -> Result<()> {
        let is_absent = self.has_fault(node, NodeFault::Join, time.saturating_sub(COMMAND_MARGIN))
            || self.has_fault(node, NodeFault::Remove, time);
        ensure!(
            !is_absent,
            "a setting names node {node} at {time} s, when it is no member"
        );
        Ok(())
    }
}

fn allows(allowed: &[usize], node: usize) -> bool {
    allowed.is_empty() || allowed.contains(&node)
}

fn conflict(a: &Fault, b: &Fault) -> bool {
    let is_near = a.at < b.span().end.saturating_add(TRANSITION)
        && b.at < a.span().end.saturating_add(TRANSITION);
    let stop_one_daemon =
        a.kind.stops_daemon() && b.kind.stops_daemon() && a.kind.nodes() == b.kind.nodes();
    is_near && (stop_one_daemon || (a.kind.is_partition() && b.kind.is_partition()))
}
