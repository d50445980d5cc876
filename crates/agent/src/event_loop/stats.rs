//! Measures the event loop itself, and builds the daemon's status.

use super::network::Network;
use crate::process::budget::CpuBudget;
use crate::process::clock::{self, SuspendDetector};
use crate::reporting::daemon_status::{DaemonStatus, KeyStatus, LinkStatus};
use peermon_model::{Incarnation, Instant};
use peermon_node::{LinkRole, Node};
use std::time::Duration;

pub(super) struct Stats {
    iterations: u64,
    /// Maximum timer delay since the previous round.
    delay: Duration,
    suspend: SuspendDetector,
    suspends: u64,
    /// Time and process CPU time at the previous status.
    cpu_baseline: (Instant, Duration),
}

impl Stats {
    pub(super) fn new(now: Instant) -> Self {
        Stats {
            iterations: 0,
            delay: Duration::ZERO,
            suspend: SuspendDetector::new(),
            suspends: 0,
            cpu_baseline: (now, clock::process_time()),
        }
    }

    pub(super) fn record_iteration(&mut self) {
        self.iterations += 1;
    }

    pub(super) fn record_delay(&mut self, delay: Duration) {
        self.delay = self.delay.max(delay);
    }

    /// Returns the maximum timer delay since the previous call.
    pub(super) fn take_delay(&mut self) -> Duration {
        std::mem::take(&mut self.delay)
    }

    /// Returns whether the host has been suspended since the previous call.
    pub(super) fn check_suspend(&mut self) -> bool {
        let Some(suspended) = self.suspend.check() else {
            return false;
        };
        self.suspends += 1;
        tracing::info!(seconds = suspended.as_secs(), "resumed from suspend");
        true
    }

    pub(super) fn counters(&self) -> [(&'static str, u64); 2] {
        [
            ("peermon.loop.iterations", self.iterations),
            ("peermon.sleeps", self.suspends),
        ]
    }

    /// Builds the status, with the CPU usage since the previous call.
    pub(super) fn status(
        &mut self,
        now: Instant,
        node: &Node,
        incarnation: Incarnation,
        network: &Network,
        budget: &CpuBudget,
        counters: Vec<(&'static str, u64)>,
    ) -> DaemonStatus {
        let (since, used) = self.cpu_baseline;
        let used_now = clock::process_time();
        let cpu_ratio = (now > since)
            .then(|| used_now.saturating_sub(used).as_secs_f64() / (now - since).as_secs_f64());
        self.cpu_baseline = (now, used_now);

        let clock = node.clock();
        let links = node.links().into_iter().map(|l| LinkStatus {
            name: l.name.map_or(l.short_id, |n| n.to_string()),
            address: l.address,
            rtt: l.rtt,
            role: role_name(l.role),
        });
        let keys = node.keyring().iter().map(|(id, key)| KeyStatus {
            id,
            sending: id == node.keyring().sending(),
            fingerprint: key.fingerprint(),
        });

        DaemonStatus {
            time: peermon_runtime::now().whole_millis(),
            id: node.id(),
            name: node.record().name.to_string(),
            facts: node.record().facts.clone(),
            incarnation: incarnation.0,
            pace: node.pace(),
            listen: network.sockets().bound(),
            counters,
            links: links.collect(),
            clock_locked: clock.locked,
            clock_error_seconds: clock.error.as_secs_f64(),
            seeds_waiting: node
                .seeds_waiting()
                .iter()
                .map(ToString::to_string)
                .collect(),
            cpu_ratio,
            budget: budget.clone(),
            keys: keys.collect(),
            addresses: network.addresses().to_vec(),
            unreached: node.seeds_waiting(),
        }
    }
}

fn role_name(role: LinkRole) -> &'static str {
    match role {
        LinkRole::Ring => "ring",
        LinkRole::Extra => "extra",
        LinkRole::Listener => "listener",
    }
}
