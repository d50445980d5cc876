//! Tells the OOM kills that are the node's fault from those at a workload's own memory limit.
//!
//! The kernel counts both together, and a workload's cgroup is often gone before it can be read.
//! But the node runs out of memory only after allocations have stalled to reclaim some, and reclaim
//! at a cgroup's limit does not count as a stall.

use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::entries;
use peermon_model::Instant;
use std::path::Path;
use std::time::Duration;

/// Longest time from a stall to the kill that it leads to. It is also the age up to which the
/// cgroups' counts are compared.
const KILL_DELAY_MAX: Duration = Duration::from_secs(5);

/// Counts the processes killed because the whole node was out of memory. In doubt, a kill counts.
pub(crate) struct NodeKills {
    root: Root,
    total: u64,
    /// The kernel's counts of kills and stalls in the last round.
    previous: Option<(u64, Option<u64>)>,
    stalled_at: Option<Instant>,
    /// When [`limit_events`] was last read, and its result.
    limit_events: Option<(Instant, u64)>,
    /// The OOM events of the container in which the daemon runs, as of the last kill.
    own_events: u64,
}

impl NodeKills {
    pub(crate) fn new(root: &Root) -> Self {
        NodeKills {
            root: root.clone(),
            total: 0,
            previous: None,
            stalled_at: None,
            limit_events: None,
            own_events: 0,
        }
    }

    /// Returns the count since the first call, given `oom_kill` and the sum of the `allocstall`
    /// counters in `/proc/vmstat`.
    pub(crate) fn update(&mut self, now: Instant, kills: u64, stalls: Option<u64>) -> u64 {
        let Some((old_kills, old_stalls)) = self.previous.replace((kills, stalls)) else {
            self.new_own_events();
            return self.total;
        };
        if stalls.is_none() || stalls != old_stalls {
            self.stalled_at = Some(now);
        }
        let new_kills = kills.saturating_sub(old_kills);
        let has_stalled = self
            .stalled_at
            .is_some_and(|at| now.since(at) <= KILL_DELAY_MAX);

        if has_stalled {
            // A node that fills its page cache stalls too, so look for the limits that were reached.
            self.total += new_kills.saturating_sub(self.new_limit_events(now, new_kills > 0));
        } else if new_kills > 0 {
            self.total += new_kills.min(self.new_own_events());
        }
        if !has_stalled {
            self.limit_events = None;
        }
        self.total
    }

    fn new_limit_events(&mut self, now: Instant, is_needed: bool) -> u64 {
        let is_recent = |(at, _): (Instant, u64)| now.since(at) < KILL_DELAY_MAX;
        if !is_needed && self.limit_events.is_some_and(is_recent) {
            return 0;
        }
        let events = limit_events(&self.root);
        let previous = self.limit_events.replace((now, events));
        previous.map_or(0, |(_, before)| events.saturating_sub(before))
    }

    /// In a container, the root cgroup has a limit, which is the node's.
    fn new_own_events(&mut self) -> u64 {
        let events = oom_events(&self.root.path("sys/fs/cgroup/memory.events.local"));
        events.saturating_sub(std::mem::replace(&mut self.own_events, events))
    }
}

/// Returns how often a cgroup has run out of memory at its limit. Only version 2 counts this, and a
/// cgroup's count includes those that were ever below it.
fn limit_events(root: &Root) -> u64 {
    let children = entries(&root.path("sys/fs/cgroup")).into_iter();
    let groups = children.filter(|path| path.is_dir());
    let events = groups.map(|dir| oom_events(&dir.join("memory.events")));
    events.fold(0, u64::saturating_add)
}

fn oom_events(file: &Path) -> u64 {
    let text = read_trimmed(file).unwrap_or_default();
    let count = text.lines().find_map(|line| line.strip_prefix("oom "));
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the node's kills after rounds of kills, stalls and events in `file`, a second apart.
    #[track_caller]
    fn check(file: &str, rounds: &[(u64, Option<u64>, u64)], expected: u64) {
        let dir = tempfile::tempdir().expect("a directory");
        let root = Root::at(dir.path(), |_| Err(std::io::ErrorKind::Unsupported.into()));
        std::fs::create_dir_all(root.path("sys/fs/cgroup/system.slice")).expect("created");

        let mut counter = NodeKills::new(&root);
        for (second, (kills, stalls, events)) in (0..).zip(rounds) {
            let path = root.path("sys/fs/cgroup").join(file);
            std::fs::write(path, format!("max 9\noom {events}\n")).expect("written");
            counter.update(Instant::from_millis(second * 1000), *kills, *stalls);
        }
        assert_eq!(counter.total, expected);
    }

    const SLICE: &str = "system.slice/memory.events";

    #[test]
    fn kill_without_a_stall_is_a_workload_s_own() {
        check(SLICE, &[(3, Some(9), 0), (4, Some(9), 0)], 0);
    }

    #[test]
    fn kill_after_a_stall_is_the_node_s() {
        check(SLICE, &[(3, Some(9), 0), (4, Some(99), 0)], 1);
        check(
            SLICE,
            &[(3, Some(9), 0), (3, Some(99), 0), (5, Some(99), 0)],
            2,
        );
        check(SLICE, &[(3, None, 0), (4, None, 0)], 1);
    }

    #[test]
    fn limit_explains_as_many_kills_as_it_caused() {
        let stalling = [(3, Some(1), 7), (3, Some(2), 7)];
        check(SLICE, &[&stalling[..], &[(4, Some(3), 8)]].concat(), 0);
        check(SLICE, &[&stalling[..], &[(5, Some(3), 8)]].concat(), 1);
    }

    #[test]
    fn limit_of_the_daemon_s_container_is_the_node_s() {
        check(
            "memory.events.local",
            &[(3, Some(9), 1), (4, Some(9), 2)],
            1,
        );
    }
}
