//! Implements [`Cluster`] for the baseline protocols.

use super::cluster::{Cluster, PeerState, Traffic};
use peermon_model::Instant;
use peermon_sim::Network;
use peermon_sim::baseline::{BaselineCluster, Protocol};
use std::time::Duration;

/// Number of seeds given to a starting node, as in PeerMon's machine list.
const SEEDS: usize = 3;

impl<P: Protocol> Cluster for BaselineCluster<P> {
    const HAS_SUSPICION: bool = false;

    fn start_cluster(&mut self, n: usize) {
        BaselineCluster::start_cluster(self, n);
    }

    fn now(&self) -> Instant {
        self.now
    }

    fn run_for(&mut self, duration: Duration) {
        BaselineCluster::run_for(self, duration);
    }

    fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    fn running(&self) -> Vec<usize> {
        BaselineCluster::running(self).collect()
    }

    fn crash(&mut self, i: usize) {
        BaselineCluster::crash(self, i);
    }

    fn restart(&mut self, i: usize) {
        let seeds = random_seeds(self);
        self.start(i, seeds);
    }

    fn join(&mut self) -> usize {
        let seeds = random_seeds(self);
        self.add_host(seeds)
    }

    fn stall(&mut self, _i: usize, _duration: Duration) -> bool {
        false
    }

    fn traffic(&self, i: usize) -> Traffic {
        let host = &self.hosts[i];
        let rows = host.rows();
        Traffic {
            tx_bytes: host.tx_bytes,
            tx_datagrams: host.tx_datagrams,
            rx_bytes: host.rx_bytes,
            rows_received: rows.received,
            rows_new: rows.new,
            rows_sent: rows.sent,
            row_bytes_sent: rows.sent_bytes,
        }
    }

    fn transitions(&self, i: usize, since: Instant) -> Vec<(Instant, usize, PeerState)> {
        let peer_state = |up| if up { PeerState::Up } else { PeerState::Down };
        self.hosts[i]
            .transitions
            .iter()
            .filter(|t| t.0 >= since)
            .map(|(at, peer, up)| (*at, *peer, peer_state(*up)))
            .collect()
    }

    fn clear_transitions(&mut self) {
        for host in &mut self.hosts {
            host.transitions.retain(|t| t.0 >= self.now);
            host.transitions.shrink_to_fit();
        }
    }

    fn ages(&mut self, observers: usize) -> Vec<Option<Duration>> {
        let running: Vec<usize> = BaselineCluster::running(self).collect();
        let mut ages = Vec::new();
        for _ in 0..observers.min(running.len()) {
            let i = running[self.rng.below(running.len())];
            ages.extend(running.iter().filter(|j| **j != i).map(|j| self.age(i, *j)));
        }
        ages
    }

    fn is_converged(&self) -> bool {
        BaselineCluster::is_converged(self)
    }

    fn all_fresh(&self, limit: Duration) -> bool {
        let fresh = |i, j| i == j || self.age(i, j).is_some_and(|age| age <= limit);
        BaselineCluster::running(self).all(|i| BaselineCluster::running(self).all(|j| fresh(i, j)))
    }
}

fn random_seeds<P: Protocol>(cluster: &mut BaselineCluster<P>) -> Vec<usize> {
    let running: Vec<usize> = BaselineCluster::running(cluster).collect();
    (0..SEEDS.min(running.len()))
        .map(|_| running[cluster.rng.below(running.len())])
        .collect()
}
