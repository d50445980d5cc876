//! Decides whether a schedule has one failure at a time. Only then must a cluster behave like one Prometheus.

use crate::periods::Periods;
use crate::{Fault, FaultKind, NodeFault, Scenario};
use std::ops::Range;

/// The seconds for which a cluster counts as disturbed after a node has come or gone, or a fault has ended.
const RECOVERY: u32 = 60;
/// The same for a node that shuts down cleanly, and for its return.
const CLEAN_RECOVERY: u32 = 15;
/// A smaller error of a clock, in seconds, disturbs nothing.
const CLOCK_TOLERANCE: u32 = 3;

impl Scenario {
    /// Returns whether the schedule is within the failure budget:
    ///
    /// 1. No disturbances overlap. Edits, and faults of targets and receivers, are not disturbances.
    /// 2. While any node runs, each job has a running poller and each running receiver a sender.
    /// 3. If all nodes stop, the last ones keep their disks and return no later than the others.
    /// 4. No partition cuts nodes off from the targets but leaves them the receivers, or most members.
    pub fn is_within_budget(&self) -> bool {
        let lacks_nodes = self.when(|time| {
            let can_send = self.has_senders(time) || !self.do_receivers_run(time);
            self.has_running_node(time) && !(self.has_pollers(time) && can_send)
        });
        let outages = self.when(|time| !self.has_running_node(time)).spans();
        !self.has_overlapping_disturbances()
            && self.when(|time| self.fakes_outage(time)).spans().is_empty()
            && lacks_nodes.spans().is_empty()
            && outages
                .iter()
                .all(|outage| self.resumes_with_last_nodes(outage))
    }

    /// Returns whether nodes lose their targets, but keep the receivers or most members, as a head node does without
    /// its internal cable. They cannot tell that from a failure of those machines, so they report the targets as down.
    pub(crate) fn fakes_outage(&self, time: u32) -> bool {
        self.faults_at(time).any(|kind| {
            let FaultKind::Partition {
                nodes,
                cuts_targets: true,
                ..
            } = kind
            else {
                return false;
            };
            let running = nodes.iter().filter(|node| self.is_running(**node, time));
            let members = self
                .all_nodes()
                .filter(|node| self.is_expected(*node, time));
            nodes.iter().any(|node| self.reaches_receivers(*node, time))
                || 2 * running.count() > members.count()
        })
    }

    /// Returns whether the others expect `node` to run: it has joined, and is neither shut down nor removed.
    fn is_expected(&self, node: usize, time: u32) -> bool {
        let mut own = self
            .faults
            .iter()
            .filter(|fault| fault.kind.nodes() == [node]);
        own.all(|fault| match fault.kind.node_fault() {
            Some(NodeFault::Join | NodeFault::Reboot) => !fault.span().contains(&time),
            Some(NodeFault::Remove) => time < fault.end(),
            _ => true,
        })
    }

    /// Returns whether some running node can poll each job.
    pub(crate) fn has_pollers(&self, time: u32) -> bool {
        let running = Vec::from_iter(self.all_nodes().filter(|node| self.is_running(*node, time)));
        self.scraped_jobs()
            .all(|job| self.can_record(&running, job, 1, time))
    }

    /// Returns whether some running node can send to each receiver.
    pub(crate) fn has_senders(&self, time: u32) -> bool {
        let mut receivers = self.receivers.iter();
        receivers.all(|receiver| {
            self.all_nodes()
                .any(|node| self.can_send(node, receiver, time))
        })
    }

    /// Returns the seconds in which some fault disturbs the cluster.
    pub(crate) fn disturbed(&self) -> Periods {
        let mut periods = Periods::none(self.duration);
        for span in self.faults.iter().flat_map(disturbances) {
            periods.insert(span);
        }
        periods
    }

    fn has_running_node(&self, time: u32) -> bool {
        self.all_nodes().any(|node| self.is_running(node, time))
    }

    fn has_overlapping_disturbances(&self) -> bool {
        let overlap = |a: &Range<u32>, b: &Range<u32>| {
            a.start.max(b.start) < a.end.min(b.end).min(self.duration)
        };
        self.faults.iter().enumerate().any(|(index, fault)| {
            let mut earlier = self.faults[..index].iter();
            earlier.any(|other| {
                let (own, others) = (disturbances(fault), disturbances(other));
                own.iter().any(|a| others.iter().any(|b| overlap(a, b)))
                    && !self.are_one_disturbance(fault, other)
            })
        })
    }

    /// Repeated restarts of one node count once. So does the boot of an unplugged node, and a power failure of
    /// two nodes or of all.
    fn are_one_disturbance(&self, a: &Fault, b: &Fault) -> bool {
        if a.kind.stops_daemon() && b.kind.stops_daemon() && a.kind.nodes() == b.kind.nodes() {
            return true;
        }
        if boots_unplugged(a, b) || boots_unplugged(b, a) {
            return true;
        }
        let loses_power_with_a = |fault: &Fault| {
            fault.kind.node_fault() == Some(NodeFault::Crash) && fault.span() == a.span()
        };
        let count = self
            .faults
            .iter()
            .filter(|one| loses_power_with_a(one))
            .count();
        loses_power_with_a(a) && loses_power_with_a(b) && (count == 2 || count == self.nodes)
    }

    /// Returns whether the nodes that ran until an `outage` of the whole cluster also end it, with their disks.
    fn resumes_with_last_nodes(&self, outage: &Range<u32>) -> bool {
        let mut last_stops = self
            .faults
            .iter()
            .filter(|fault| fault.kind.stops_daemon() && fault.at == outage.start);
        last_stops.all(|stop| {
            !stop.kind.erases_disk() && (stop.end() <= outage.end || outage.end > self.duration)
        })
    }
}

/// Returns whether a node loses its whole network during a `stop`, and so starts without one.
fn boots_unplugged(stop: &Fault, partition: &Fault) -> bool {
    let is_unplugged = matches!(
        partition.kind,
        FaultKind::Partition {
            cuts_receivers: true,
            cuts_targets: true,
            ..
        }
    );
    is_unplugged
        && stop.kind.stops_daemon()
        && stop.kind.nodes() == partition.kind.nodes()
        && stop.span().contains(&partition.at)
}

/// Returns the periods in which a fault disturbs the cluster. A node that stays away does so only at first.
fn disturbances(fault: &Fault) -> Vec<Range<u32>> {
    let after = |time: u32, seconds: u32| time..time.saturating_add(seconds);
    let throughout = fault.at..fault.end().saturating_add(RECOVERY);
    match (&fault.kind, fault.kind.node_fault()) {
        (_, Some(NodeFault::Join)) => vec![after(fault.end(), RECOVERY)],
        (_, Some(NodeFault::Remove)) => vec![after(fault.at, RECOVERY)],
        (_, Some(NodeFault::Reboot)) => [fault.at, fault.end()]
            .map(|time| after(time, CLEAN_RECOVERY))
            .into(),
        (kind, _) if kind.stops_daemon() => [fault.at, fault.end()]
            .map(|time| after(time, RECOVERY))
            .into(),
        (_, Some(_)) => vec![throughout],
        (kind, _) if kind.is_partition() || kind.hinders_calls() => vec![throughout],
        (FaultKind::ClockError { ahead, .. }, _) if ahead.unsigned_abs() > CLOCK_TOLERANCE => {
            vec![throughout]
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Length;
    use NodeFault::{Crash, DiskFull, Kill, Reboot, Reinstall};

    /// Each fault is its node, its kind, its start and its duration.
    fn check(nodes: usize, faults: &[(usize, NodeFault, u32, u32)], expected: bool) {
        let mut scenario = Scenario::generate(1, Length::Full);
        scenario.nodes = nodes;
        scenario.jobs.iter_mut().for_each(|job| job.pollers.clear());
        for receiver in &mut scenario.receivers {
            receiver.senders.clear();
        }
        scenario.faults = Vec::from_iter(faults.iter().map(|&(node, fault, at, seconds)| Fault {
            at,
            seconds,
            kind: FaultKind::Node { node, fault },
        }));
        assert_eq!(scenario.is_within_budget(), expected, "{faults:?}");
    }

    #[test]
    fn disturbances_must_not_overlap() {
        check(3, &[(1, Crash, 100, 900), (2, Crash, 160, 30)], true);
        check(3, &[(1, Crash, 100, 900), (2, Crash, 159, 30)], false);
        check(3, &[(1, Reboot, 100, 5), (2, Reboot, 120, 5)], true);
        check(3, &[(1, DiskFull, 100, 900), (2, Reboot, 500, 5)], false);
    }

    #[test]
    fn restart_loop_and_shared_power_failure_count_once() {
        check(3, &[(1, Kill, 100, 1), (1, Kill, 110, 1)], true);
        let crashes = [1, 2, 3].map(|node| (node, Crash, 100, 30));
        check(6, &crashes[..2], true);
        check(6, &crashes, false);
        check(3, &crashes, true);
    }

    #[test]
    fn last_node_to_stop_must_be_the_first_to_return() {
        check(2, &[(1, Crash, 100, 900), (2, Crash, 300, 100)], true);
        check(2, &[(1, Crash, 100, 400), (2, Crash, 300, 900)], false);
        check(2, &[(1, Crash, 100, 900), (2, Reinstall, 300, 100)], false);
    }

    #[test]
    fn about_half_of_the_seeds_are_within_the_budget() {
        let scenarios = (1..=100).map(|seed| Scenario::generate(seed, Length::Full));
        let count = scenarios.filter(Scenario::is_within_budget).count();
        assert!((35..=65).contains(&count), "{count}");
    }
}
