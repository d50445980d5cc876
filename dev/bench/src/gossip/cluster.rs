//! The interface between scenarios and simulated clusters, and its implementation for wave.

use peermon_model::{Instant, MemberState};
use peermon_sim::{Network, World};
use std::net::SocketAddr;
use std::time::Duration;

/// A node's opinion of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PeerState {
    Up,
    Suspect,
    Down,
}

/// The cumulative traffic of one host. Byte counts include IP and UDP headers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) tx_bytes: u64,
    pub(crate) tx_datagrams: u64,
    pub(crate) rx_bytes: u64,
    pub(crate) rows_received: u64,
    pub(crate) rows_new: u64,
    pub(crate) rows_sent: u64,
    pub(crate) row_bytes_sent: u64,
}

/// A simulated cluster.
pub(crate) trait Cluster {
    /// Whether the protocol has a suspect state.
    const HAS_SUSPICION: bool;

    fn start_cluster(&mut self, n: usize);
    fn now(&self) -> Instant;
    fn run_for(&mut self, duration: Duration);
    /// Returns the offset into the current period. It is arbitrary for unsynchronised protocols.
    fn phase(&self, period: Duration) -> Duration {
        Duration::from_nanos(self.now().as_nanos() % period.as_nanos() as u64)
    }
    fn network(&mut self) -> &mut Network;
    /// Returns the indices of the running nodes in ascending order.
    fn running(&self) -> Vec<usize>;
    fn crash(&mut self, i: usize);
    /// Restarts a crashed node.
    fn restart(&mut self, i: usize);
    /// Starts a node on a new host and returns its index.
    fn join(&mut self) -> usize;
    /// Pauses a node. Returns `false` if this is not supported.
    fn stall(&mut self, i: usize, duration: Duration) -> bool;
    /// Returns a host's traffic. Row counts may reset when its node restarts.
    fn traffic(&self, i: usize) -> Traffic;
    /// Returns the peer state changes that node `i` has reported since `since`.
    fn transitions(&self, i: usize, since: Instant) -> Vec<(Instant, usize, PeerState)>;
    /// Discards state changes before the current time.
    fn clear_transitions(&mut self);
    /// Returns the ages of the rows of running peers at `observers` random nodes. Missing rows are
    /// `None`.
    fn ages(&mut self, observers: usize) -> Vec<Option<Duration>>;
    /// Returns `true` if all running nodes have each other's rows and consider each other up.
    fn is_converged(&self) -> bool;
    /// Returns `true` if all running nodes have each other's rows, none older than `limit`.
    fn all_fresh(&self, limit: Duration) -> bool;
}

/// Number of seeds given to a starting node.
const SEEDS: usize = 3;
/// Larger clusters start already converged, because joining through one seed would dominate memory
/// use.
pub(crate) const JOINING_MAX: usize = 5_000;
/// The age that the simulator reports for a missing row.
const MISSING_ROW_AGE: Duration = Duration::from_secs(3600);

impl Cluster for World {
    const HAS_SUSPICION: bool = true;

    fn start_cluster(&mut self, n: usize) {
        if n > JOINING_MAX {
            self.start_prejoined(n);
        } else {
            World::start_cluster(self, n);
        }
    }

    fn now(&self) -> Instant {
        self.now
    }

    fn run_for(&mut self, duration: Duration) {
        World::run_for(self, duration);
    }

    fn phase(&self, period: Duration) -> Duration {
        let i = World::running(self)
            .next()
            .expect("at least one node should be running");
        let clock = self.hosts[i]
            .node
            .as_ref()
            .expect("node should be running")
            .engine()
            .cluster_time(self.local_time(i));
        Duration::from_micros(clock.0 % period.as_micros() as u64)
    }

    fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    fn running(&self) -> Vec<usize> {
        World::running(self).collect()
    }

    fn crash(&mut self, i: usize) {
        World::crash(self, i);
    }

    fn restart(&mut self, i: usize) {
        let seeds = random_seeds(self);
        self.start(i, seeds);
    }

    fn join(&mut self) -> usize {
        let seeds = random_seeds(self);
        self.add_host(seeds)
    }

    fn stall(&mut self, i: usize, duration: Duration) -> bool {
        self.pause_for(i, duration);
        true
    }

    fn traffic(&self, i: usize) -> Traffic {
        let host = &self.hosts[i];
        let tx_bytes = host.tx_bytes;
        let tx_datagrams = host.tx_datagrams;
        let rx_bytes = host.rx_bytes;
        let rows = host
            .node
            .as_ref()
            .map(|n| *n.engine().counters())
            .unwrap_or_default();
        Traffic {
            tx_bytes,
            tx_datagrams,
            rx_bytes,
            rows_received: rows.rows_received,
            rows_new: rows.rows_new,
            rows_sent: rows.rows_sent,
            row_bytes_sent: rows.row_bytes_sent,
        }
    }

    fn transitions(&self, i: usize, since: Instant) -> Vec<(Instant, usize, PeerState)> {
        let peer_state = |state| match state {
            MemberState::Alive | MemberState::Stale => PeerState::Up,
            MemberState::Suspect => PeerState::Suspect,
            MemberState::Down | MemberState::Left | MemberState::Off => PeerState::Down,
        };
        self.hosts[i]
            .transitions()
            .filter(|t| t.0 >= since)
            .map(|(at, peer, state)| (at, peer, peer_state(state)))
            .collect()
    }

    fn clear_transitions(&mut self) {
        self.hosts
            .iter_mut()
            .for_each(|host| host.discard_transitions(self.now));
    }

    fn ages(&mut self, observers: usize) -> Vec<Option<Duration>> {
        let running = World::running(self).count();
        let ages = World::ages(self, observers);
        let mut all: Vec<_> = ages
            .into_iter()
            .map(|a| (a < MISSING_ROW_AGE).then_some(a))
            .collect();
        // Members that an observer has never heard of also count as missing.
        all.resize(
            (observers.min(running) * running.saturating_sub(1)).max(all.len()),
            None,
        );
        all
    }

    fn is_converged(&self) -> bool {
        World::is_converged(self)
    }

    fn all_fresh(&self, limit: Duration) -> bool {
        let running = World::running(self).count();
        World::running(self).all(|i| {
            let engine = self.hosts[i]
                .node
                .as_ref()
                .expect("node should be running")
                .engine();
            let clock = engine.cluster_time(self.local_time(i));
            // A missing row appears as old as the cluster.
            engine
                .states()
                .filter(|row| row.version.age(clock) <= limit)
                .count()
                >= running
        })
    }
}

fn random_seeds(world: &mut World) -> Vec<SocketAddr> {
    let running: Vec<usize> = World::running(world).collect();
    (0..SEEDS.min(running.len()))
        .map(|_| world.hosts[running[world.rng.below(running.len())]].address)
        .collect()
}
