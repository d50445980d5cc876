//! Host lifecycle operations and fault injection.

use super::driver::Input;
use super::{Step, World};
use peermon_model::Instant;
use peermon_node::{Command, Node};
use peermon_trust::{ClusterKey, Keyring};
use std::ops::Range;
use std::time::Duration;

impl World {
    /// Kills the daemon on host `i` without notifying its peers.
    pub fn crash(&mut self, i: usize) {
        let host = &mut self.hosts[i];
        host.node = None;
        host.socket_buffer.clear();
        host.wake_at = Instant::NEVER;
        host.paused_until = Instant::ZERO;
        self.model.record_stop(self.now, i);
    }

    /// Shuts down the daemon on host `i` gracefully, as on SIGTERM.
    pub fn leave(&mut self, i: usize) {
        self.model.record_leave(i, self.hosts[i].incarnation);
        self.command(i, Command::Leave);
        self.crash(i);
    }

    /// Kills the daemon on host `i` and restarts it with another running host as its seed.
    pub fn restart(&mut self, i: usize) {
        self.crash(i);
        let seed = self.running().next().map(|j| self.hosts[j].address);
        self.start(i, seed.into_iter().collect());
    }

    /// Sends a command to the node on host `i`, resuming it first if it is paused.
    pub fn command(&mut self, i: usize, command: Command) {
        self.resume(i);
        let now = self.local_time(i);
        if let Some(node) = &mut self.hosts[i].node {
            node.handle_command(now, command);
            self.drain(i);
        }
    }

    /// Gives every host a new gossip key, as cluster settings do. Stopped hosts start with it.
    pub fn rotate_key(&mut self, key: &ClusterKey) {
        self.key = key.clone();
        for i in 0..self.hosts.len() {
            self.hosts[i].keyring = Keyring::new(1, key.clone());
            self.command(i, Command::RotateKey(key.clone(), Duration::from_secs(5)));
        }
    }

    /// Calls `action` with host `i`'s node and local time, then processes the node's output.
    /// Returns `None` if the daemon is not running.
    pub fn with_node<T>(
        &mut self,
        i: usize,
        action: impl FnOnce(&mut Node, Instant) -> T,
    ) -> Option<T> {
        self.resume(i);
        let now = self.local_time(i);
        let result = self.hosts[i].node.as_mut().map(|node| action(node, now));
        self.drain(i);
        result
    }

    /// Pauses a daemon, as with SIGSTOP. Incoming datagrams queue in its socket buffer.
    pub fn pause_for(&mut self, i: usize, duration: Duration) {
        self.pause(i, duration, false);
    }

    /// Suspends a host and drops its incoming datagrams. The node sees time jump forward on resume,
    /// because `CLOCK_BOOTTIME` includes time spent suspended.
    pub fn suspend_for(&mut self, i: usize, duration: Duration) {
        self.hosts[i].socket_buffer.clear();
        self.pause(i, duration, true);
    }

    fn pause(&mut self, i: usize, duration: Duration, suspended: bool) {
        let until = self.now + duration;
        let host = &mut self.hosts[i];
        if until <= host.paused_until {
            return;
        }

        host.paused_until = until;
        host.suspended = suspended;
        host.was_paused = true;
        self.model.record_fault(until, i);
        self.queue.push(until, Step::Wake { host: i });
    }

    /// Resumes a paused or suspended host immediately.
    pub fn resume(&mut self, i: usize) {
        if self.hosts[i].paused_until > self.now {
            self.hosts[i].paused_until = self.now;
            self.dispatch(i, Input::Wake);
        }
    }

    /// Sets a host's clock drift in parts per million. Positive values make it run fast.
    pub fn set_drift(&mut self, i: usize, ppm: f64) {
        self.hosts[i].clock.set_drift(self.now, ppm * 1e-6);
        // Reschedule the timer, which may now expire earlier.
        self.hosts[i].wake_at = Instant::NEVER;
        self.drain(i);
    }

    /// Starts `n` hosts simultaneously with host `via` as their seed, and returns their indices.
    pub fn mass_join(&mut self, n: usize, via: usize) -> Range<usize> {
        let first = self.hosts.len();
        let seed = self.hosts[via].address;
        for _ in 0..n {
            self.add_host(vec![seed]);
        }
        first..first + n
    }

    /// Restarts `hosts` gracefully one at a time, as in an upgrade. Each is stopped for `downtime`,
    /// and the next restart follows after `interval`.
    pub fn rolling_restart(
        &mut self,
        hosts: impl IntoIterator<Item = usize>,
        downtime: Duration,
        interval: Duration,
    ) {
        for i in hosts {
            self.leave(i);
            self.run_for(downtime);
            let seed = self.running().next().map(|j| self.hosts[j].address);
            self.start(i, seed.into_iter().collect());
            self.run_for(interval);
        }
    }
}
