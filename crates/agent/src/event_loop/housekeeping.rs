//! Periodic maintenance: refreshes facts and addresses, stores known peers, enforces the CPU budget
//! and publishes the daemon's status.

use super::{EventLoop, TICK};
use crate::budget::ThrottleChange;
use crate::clock;
use crate::net::interfaces;
use crate::self_metrics;
use crate::shared::{DaemonStatus, KeyStatus, LinkStatus};
use crate::state::{PEERS_MAX, StateDir, StateError};
use peermon_collector::Demand;
use peermon_model::{Facts, Instant, MemberState, Samples};
use peermon_node::LinkRole;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Interval between address checks when there are no netlink notifications.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between fact refreshes. Facts rarely change, and some require hardware access.
const FACTS_INTERVAL: Duration = Duration::from_mins(5);
/// Shorter interval for the first minutes, when drivers may still be loading.
const FACTS_STARTUP_INTERVAL: Duration = Duration::from_mins(1);
/// Interval until the first facts arrive.
pub(super) const FACTS_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Time that the collectors need to detect GPUs. Facts gathered earlier omit them.
pub(super) const GPU_DETECTION_DELAY: Duration = Duration::from_secs(10);

/// Returns whether the collectors have filled in `facts`.
pub(super) fn has_host_facts(facts: &Facts) -> bool {
    facts.number("cpu.threads").is_some()
}

/// Interval between checks for deleted state files. They read only cached metadata.
const RESTORE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between writes of the peer list, long enough to let a disk spin down.
const STORE_PEERS_INTERVAL: Duration = Duration::from_mins(10);

impl EventLoop {
    /// Runs the periodic tasks. Called about once a second.
    pub(super) fn tick(&mut self, now: Instant) {
        self.timers.tick = now + TICK;
        if let Some(suspended) = self.suspend.check() {
            self.stats.suspends += 1;
            tracing::info!(seconds = suspended.as_secs(), "resumed from suspend");
            self.timers.addresses = now;
            self.timers.facts = now;
        }

        // A listen-only node publishes no rows, so gossip never triggers a collection.
        if self.config.node.listen_only && self.timers.listen_only_round <= now {
            self.timers.listen_only_round = now + self.config.node.period;
            self.collector.request_unpublished_round(self.demand(now));
        }

        // The host name can change after startup, for example through DHCP.
        if let Some(name) = self.config.current_node_name(&self.host_facts) {
            self.node.handle_name(now, name);
        }
        if self.timers.facts <= now {
            self.timers.facts = now
                + match () {
                    () if !has_host_facts(&self.host_facts) => FACTS_RETRY_INTERVAL,
                    () if now.since(self.shared.started) < FACTS_INTERVAL => FACTS_STARTUP_INTERVAL,
                    () => FACTS_INTERVAL,
                };
            self.collector.request_facts();
        }

        if self.timers.peers <= now {
            self.timers.peers = now + STORE_PEERS_INTERVAL;
            self.store_peers();
        }
        if self.timers.restore <= now {
            self.timers.restore = now + RESTORE_INTERVAL;
            self.store(StateDir::restore);
        }

        self.enforce_policy(now);
        self.check_cluster_clock(now);

        self.logs.members.flush();
        self.publish_extensions(now);
        self.diagnostics.report(now, &self.node, &self.shared);
        self.expire_announcements(now);
        self.update_probe_context(now);
        self.probe_next_peer(now);
        self.enforce_cpu_budget(now);
        self.publish_status(now);

        let snapshot = self.shared.snapshot.load();
        self.systemd.ping_watchdog(now, || {
            let alive = snapshot
                .nodes
                .iter()
                .filter(|n| n.state == MemberState::Alive)
                .count();
            format!("{alive} of {} nodes alive", snapshot.nodes.len())
        });
    }

    /// Returns the reader activity and slowdown that determine the collector intervals.
    pub(super) fn demand(&self, now: Instant) -> Demand {
        Demand {
            has_readers: self.shared.has_sample_readers(now),
            slowdown: self.budget.slowdown(),
        }
    }

    /// Updates the collector slowdown and logs state changes.
    fn enforce_cpu_budget(&mut self, now: Instant) {
        let Some(change) = self.budget.update(now, clock::process_time()) else {
            return;
        };
        let slowdown = (self.budget.slowdown() * 10.0).round() / 10.0;
        let reason = self.budget.reason().unwrap_or_default();
        match change {
            ThrottleChange::Started => tracing::info!(
                slowdown,
                reason,
                "throttling collectors to meet the CPU budget"
            ),
            ThrottleChange::Stopped => tracing::info!("collectors are no longer throttled"),
            ThrottleChange::Exhausted => {
                if let Some(suppressed) = self.logs.budget.check(now, ()) {
                    tracing::warn!(
                        slowdown,
                        reason,
                        suppressed,
                        "CPU budget exceeded despite throttling"
                    );
                }
            }
        }
    }

    /// Updates the advertised addresses and joins the discovery group on new interfaces.
    pub(super) fn refresh_addresses(&mut self, now: Instant) {
        self.timers.addresses = now + ADDRESS_CHECK_INTERVAL;
        self.timers.addresses_last = now;

        let interfaces = interfaces::read();
        let current = advertised_addresses(&self.config, &self.sockets.bound(), &interfaces);
        let changed = current != self.addresses && !is_network_down(&current, &self.addresses);
        if changed {
            tracing::info!(addresses = ?current, "advertised addresses changed");
            self.addresses.clone_from(&current);
            self.node.handle_addresses(now, current);
        }

        // Discovery depends on the interfaces even if the advertised addresses are fixed.
        let interfaces_changed = interfaces != self.interfaces;
        if interfaces_changed {
            self.interfaces = interfaces;
            self.sockets.clear_routes();
            // A seed address that used to be local may now belong to a peer.
            self.contact_seeds(now, Vec::new());
        }
        if interfaces_changed || !self.sockets.has_discovery() {
            self.open_discovery(now);
        }
    }

    /// Opens the discovery socket, if enabled. Discovery is optional, so failures are only logged.
    fn open_discovery(&mut self, now: Instant) {
        if !self.config.discovery.enabled {
            return;
        }
        if let Err(error) = self
            .sockets
            .open_discovery(self.config.discovery.group, &self.interfaces)
            && let Some(suppressed) = self.logs.discovery.check(now, error.to_string())
        {
            tracing::info!(%error, suppressed, "LAN discovery unavailable; using seeds only");
        }
    }

    /// Passes the host and configuration facts to the node.
    pub(super) fn publish_facts(&mut self, now: Instant) {
        self.node.handle_facts(
            now,
            super::start::merged_facts(&self.config, &self.host_facts),
        );
        self.schedule_snapshot(now);
    }

    /// Passes the features' record extensions to the node.
    pub(super) fn publish_extensions(&mut self, now: Instant) {
        let extensions = self.shared.features.extensions.borrow().clone();
        if extensions != self.node.record().extensions {
            self.node.handle_extensions(now, extensions);
            self.mark_table_changed(now);
        }
    }

    /// Stores peer addresses for the next start, if they have changed.
    pub(super) fn store_peers(&mut self) {
        let peers = self.peers();
        if !peers.is_empty() {
            self.seeds.peers.clone_from(&peers);
            self.store(move |state| {
                if same_addresses(&peers, &state.peers()) {
                    Ok(())
                } else {
                    state.store_peers(&peers)
                }
            });
        }
    }

    /// Queues a write to the state directory without blocking.
    pub(super) fn store(
        &mut self,
        job: impl FnOnce(&StateDir) -> Result<(), StateError> + Send + 'static,
    ) {
        if let Err(error) = self.state.store(job) {
            self.report_state_error(&error);
        }
    }

    /// Returns the addresses to store. Neighbours come first because they responded most recently.
    fn peers(&self) -> Vec<SocketAddr> {
        let now = clock::now();
        let snapshot = self.node.snapshot(now);
        let alive = snapshot
            .nodes
            .iter()
            .filter(|n| n.state == MemberState::Alive && n.record.id != self.id);
        let mut peers: Vec<SocketAddr> = self.node.links(now).iter().map(|l| l.address).collect();
        for address in alive.filter_map(|n| n.record.addresses.first()) {
            if !peers.contains(address) {
                peers.push(*address);
            }
            if peers.len() >= PEERS_MAX {
                break;
            }
        }
        peers.truncate(PEERS_MAX);
        peers
    }

    /// Counts and logs a storage error. The daemon continues with its in-memory state.
    pub(super) fn report_state_error(&mut self, error: &StateError) {
        self.stats.state_failures += 1;
        if let Some(suppressed) = self.logs.state.check(clock::now(), error.to_string()) {
            tracing::warn!(%error, suppressed, "cannot store state; continuing");
        }
    }

    /// Appends the daemon's metrics to `samples`.
    pub(super) fn add_self_metrics(&mut self, samples: &mut Samples) {
        self_metrics::add(
            samples,
            &self.counters(),
            self.stats.delay.as_secs_f64(),
            &self.budget,
        );
        self.stats.delay = Duration::ZERO;
    }

    /// Returns the counters of the node and the event loop.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.node.counters();
        counters.extend([
            ("peermon.loop.iterations", self.stats.iterations),
            ("peermon.loop.snapshots", self.stats.snapshots),
            ("peermon.rounds.late", self.collector.late_rounds),
            ("peermon.state.failures", self.stats.state_failures),
            ("peermon.sleeps", self.stats.suspends),
            ("peermon.identities", self.stats.identity_changes),
            ("peermon.reloads", self.stats.reloads),
            ("peermon.sockets.reopened", self.sockets.reopened),
            ("peermon.sockets.errors", self.sockets.receive_errors),
            ("peermon.dropped.oversized", self.sockets.oversized),
            ("peermon.dropped.log", crate::log::dropped_lines()),
        ]);
        counters
    }

    pub(super) fn publish_status(&mut self, now: Instant) {
        self.membership.set_keyring(self.node.keyring());

        let (since, used) = self.timers.cpu_baseline;
        let used_now = clock::process_time();
        let cpu_ratio = (now > since)
            .then(|| (used_now.saturating_sub(used)).as_secs_f64() / (now - since).as_secs_f64());
        self.timers.cpu_baseline = (now, used_now);

        let clock = self.node.clock();
        let links = self.node.links(now).into_iter().map(|l| LinkStatus {
            name: l.name.map_or(l.short_id, |n| n.to_string()),
            address: l.address,
            rtt: l.rtt,
            role: role_name(l.role),
        });
        let keys = self.node.keyring().iter().map(|(id, key)| KeyStatus {
            id,
            sending: id == self.node.keyring().sending(),
            fingerprint: key.fingerprint(),
        });

        let status = DaemonStatus {
            id: self.id,
            name: self.node.record().name.to_string(),
            incarnation: self.incarnation.0,
            pace: self.node.pace(),
            listen: self.sockets.bound(),
            counters: self.counters(),
            links: links.collect(),
            clock_locked: clock.locked,
            clock_error_seconds: clock.error.as_secs_f64(),
            seeds_waiting: self
                .node
                .seeds_waiting()
                .iter()
                .map(ToString::to_string)
                .collect(),
            cpu_ratio,
            budget: self.budget.clone(),
            resident_bytes: self_metrics::resident_bytes(),
            keys: keys.collect(),
            addresses: self.addresses.clone(),
            unreached: self
                .node
                .seeds_waiting()
                .into_iter()
                .chain(self.unknown_senders.recent(now))
                .collect(),
        };
        self.shared.status.store(Arc::new(status));
    }
}

/// Returns the configured addresses, or else those of the interfaces.
pub(super) fn advertised_addresses(
    config: &crate::config::Config,
    bound: &[SocketAddr],
    interfaces: &[interfaces::Interface],
) -> Vec<SocketAddr> {
    if config.gossip.advertise.is_empty() {
        interfaces::advertised(bound, interfaces)
    } else {
        config.gossip.advertise.clone()
    }
}

/// Returns whether all non-loopback addresses have disappeared. This is not advertised: no peer is
/// reachable, and the addresses usually return.
fn is_network_down(current: &[SocketAddr], previous: &[SocketAddr]) -> bool {
    let only_loopback = |l: &[SocketAddr]| l.iter().all(|a| a.ip().is_loopback());
    only_loopback(current) && !only_loopback(previous)
}

fn role_name(role: LinkRole) -> &'static str {
    match role {
        LinkRole::Ring => "ring",
        LinkRole::Extra => "extra",
        LinkRole::Listener => "listener",
    }
}

fn same_addresses(a: &[SocketAddr], b: &[SocketAddr]) -> bool {
    let sorted = |l: &[SocketAddr]| {
        let mut l = l.to_vec();
        l.sort_unstable();
        l
    };
    sorted(a) == sorted(b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_outage_from_address_change() {
        let list = |l: &[&str]| {
            l.iter()
                .map(|a| a.parse().expect(a))
                .collect::<Vec<SocketAddr>>()
        };
        for (current, previous, expected) in [
            (&["127.0.0.1:1"][..], &["10.0.0.1:1"][..], true),
            (&[], &["10.0.0.1:1"], true),
            (&["10.0.0.2:1"], &["10.0.0.1:1"], false),
            (&["127.0.0.1:1"], &["127.0.0.1:2"], false),
            (&["10.0.0.1:1"], &["127.0.0.1:1"], false),
        ] {
            assert_eq!(
                is_network_down(&list(current), &list(previous)),
                expected,
                "{current:?} after {previous:?}"
            );
        }
    }

    #[test]
    fn address_comparison_ignores_order() {
        let (a, b) = (
            SocketAddr::from(([10, 0, 0, 1], 1)),
            SocketAddr::from(([10, 0, 0, 2], 1)),
        );
        assert!(same_addresses(&[a, b], &[b, a]) && !same_addresses(&[a], &[a, b]));
    }
}
