//! Convergence checks and measurements.

use super::{World, clock_offset};
use crate::Ages;
use peermon_gossip::Version;
use peermon_model::{Instant, MemberState};
use std::time::Duration;

/// The age assigned to a member for which no row has been received.
const MISSING_ROW_AGE: Duration = Duration::from_secs(3600);

impl World {
    /// Runs until [`Self::is_converged`] holds, and returns the simulated time taken.
    ///
    /// # Panics
    ///
    /// Panics after `timeout`.
    pub fn run_until_converged(&mut self, timeout: Duration) -> Duration {
        let elapsed = self.run_until(timeout, "convergence", World::is_converged);
        self.check_all();
        elapsed
    }

    /// Returns `true` if every running node considers every other one alive and has a row for it.
    pub fn is_converged(&self) -> bool {
        let running = self.running().count();
        // Start with the host that failed last time, since it is the most likely to fail again.
        let first = self.last_unconverged.get();
        let n = self.hosts.len();
        let unconverged = (0..n)
            .map(|k| (first + k) % n)
            .find(|i| !self.has_full_view(*i, running));
        self.last_unconverged.set(unconverged.unwrap_or(0));
        unconverged.is_none()
    }

    fn has_full_view(&self, i: usize, running: usize) -> bool {
        let Some(node) = &self.hosts[i].node else {
            return true;
        };
        let engine = node.engine();
        // Do the cheap check first.
        engine.members_up() >= running && {
            let live = engine.states().filter(|member| {
                member.state == MemberState::Alive
                    && member.version != Version::NONE
                    && self.hosts[self.model.host(member.nid)].node.is_some()
            });
            live.count() == running
        }
    }

    /// Returns the indices of the hosts with a running daemon.
    pub fn running(&self) -> impl Iterator<Item = usize> + '_ {
        self.hosts
            .iter()
            .enumerate()
            .filter(|(_, h)| h.node.is_some())
            .map(|(i, _)| i)
    }

    /// Returns the state of host `i` according to each other running node that knows it.
    pub fn views_of(&self, i: usize) -> Vec<MemberState> {
        let nid = self.hosts[i].id.nid();
        let others = self.hosts.iter().enumerate().filter(|(j, _)| *j != i);
        others
            .filter_map(|(_, h)| Some(h.node.as_ref()?.engine().state_of(nid)?.0))
            .collect()
    }

    /// Counts the transitions to `[suspect, down, left]` reported by all nodes since `since`.
    pub fn transitions_since(&self, since: Instant) -> [usize; 3] {
        let transitions = self
            .hosts
            .iter()
            .flat_map(super::host::Host::transitions)
            .filter(|t| t.0 >= since);
        transitions.fold([0; 3], |mut n, (_, _, state)| {
            match state {
                MemberState::Alive | MemberState::Stale => {}
                MemberState::Suspect => n[0] += 1,
                MemberState::Down => n[1] += 1,
                MemberState::Left | MemberState::Off => n[2] += 1,
            }
            n
        })
    }

    /// Returns the ages of the rows that `observers` random nodes hold for other running nodes.
    pub fn ages(&mut self, observers: usize) -> Vec<Duration> {
        let mut running: Vec<usize> = self.running().collect();
        // Partial Fisher-Yates shuffle.
        for k in 0..observers.min(running.len()) {
            let other = k + self.observer_rng.below(running.len() - k);
            running.swap(k, other);
        }
        running.truncate(observers);

        let mut ages = Vec::new();
        for i in running {
            let engine = self.hosts[i]
                .node
                .as_ref()
                .expect("the node is running")
                .engine();
            let clock = engine.cluster_time(self.local_time(i));
            for member in engine.states() {
                let j = self.model.host(member.nid);
                if j != i && self.hosts[j].node.is_some() {
                    ages.push(if member.version == Version::NONE {
                        MISSING_ROW_AGE
                    } else {
                        member.version.age(clock)
                    });
                }
            }
        }
        ages
    }

    /// Lists the rows that are more than 1.5 periods old, for debugging.
    pub fn describe_stale_rows(&self) -> String {
        let mut lines = Vec::new();
        for (i, host) in self.hosts.iter().enumerate() {
            let Some(node) = &host.node else { continue };
            for n in node.snapshot(self.local_time(i)).nodes.iter().filter(|n| {
                n.age
                    .is_none_or(|a| a > self.template.gossip.period * 3 / 2)
            }) {
                let j = self.model.host(n.record.id.nid());
                if self.hosts[j].node.is_some() {
                    lines.push(format!(
                        "host {i}'s row of host {j} has age {:?} ({}, period {:?})",
                        n.age, n.state, n.period
                    ));
                }
            }
        }
        lines.join("\n")
    }

    /// Runs for `periods` periods while sampling [`Self::ages`]. The sampling interval does not
    /// divide the period, which avoids aliasing.
    pub fn measure_ages(&mut self, periods: u32, observers: usize) -> Ages {
        let mut ages = Ages::default();
        let step = self.template.gossip.period.mul_f64(0.018_034);
        let end = self.now + self.template.gossip.period * periods;
        while self.now < end {
            self.run_for(step);
            ages.extend(self.ages(observers));
        }
        ages
    }

    /// Returns the largest difference between the cluster clocks of running nodes.
    pub fn clock_spread(&self) -> Duration {
        let offsets = || {
            self.hosts.iter().filter_map(|h| {
                Some(clock_offset(
                    h.node.as_ref()?,
                    h.clock.to_local(self.now),
                    self.now,
                ))
            })
        };
        let min = offsets().min().unwrap_or(0);
        let max = offsets().max().unwrap_or(0);
        Duration::from_micros(max.abs_diff(min))
    }

    /// Returns the current reading of host `i`'s monotonic clock.
    pub fn local_time(&self, i: usize) -> Instant {
        self.hosts[i].clock.to_local(self.now)
    }
}
