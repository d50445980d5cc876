//! Selection of the top processes and users.

use super::TrackedProcess;
use crate::collect::ProcessPrivacy;
use crate::limits::{PROCESSES_BUSY_MAX, PROCESSES_HOT, PROCESSES_MAX, TOP_PROCESSES};
use crate::user_names::UserNames;
use peermon_model::{Instant, ProcessUsage, Usage, UserUsage};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

/// Usage, in CPUs, from which a process is sampled in every round.
const BUSY_CPUS: f64 = 0.1;
/// CPU time since the previous sample, in clock ticks, from which a process is sampled again. That
/// sample can be minutes old, so the average hides a process that has just become busy.
const ACTIVE_TICKS: u64 = 10;
/// Change in memory since the previous sample, in bytes, from which a process is sampled again.
const ACTIVE_BYTES: f64 = (1 << 20) as f64;

/// The time references needed to calculate sample and process ages.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    pub(super) now: Instant,
    /// Seconds since boot, if known.
    pub(super) uptime: Option<f64>,
    pub(super) ticks_per_second: f64,
}

/// Returns which of the `sampled` PIDs to sample again in the next round: those that are busy,
/// blocked or changing size, and at least the top few.
pub(super) fn hot(tracked: &HashMap<u32, TrackedProcess>, sampled: &[u32]) -> BTreeSet<u32> {
    let matching = |is_match: fn(&TrackedProcess) -> bool| -> Vec<(u32, &TrackedProcess)> {
        let processes = sampled
            .iter()
            .filter_map(|pid| Some((*pid, tracked.get(pid)?)));
        processes.filter(|(_, process)| is_match(process)).collect()
    };

    let mut busy = matching(|process| process.cpu > Some(0.0));
    let limit = busy
        .iter()
        .filter(|(_, process)| process.cpu >= Some(BUSY_CPUS))
        .count()
        .clamp(PROCESSES_HOT, PROCESSES_BUSY_MAX);
    keep_highest(&mut busy, limit, |(_, process)| process.cpu.unwrap_or(0.0));

    let mut active = matching(|process| process.new_ticks >= ACTIVE_TICKS);
    keep_highest(
        &mut active,
        PROCESSES_BUSY_MAX,
        |(_, process)| match process.sample.state {
            b'R' => f64::MAX,
            _ => process.new_ticks as f64,
        },
    );

    let mut resized = matching(|process| process.growth.abs() >= ACTIVE_BYTES);
    keep_highest(&mut resized, TOP_PROCESSES, |(_, process)| {
        process.growth.abs()
    });

    // The next sample shows whether such a process is stuck.
    let mut blocked = matching(TrackedProcess::is_blocked);
    blocked.truncate(TOP_PROCESSES);

    let all = [busy, active, resized, blocked].into_iter().flatten();
    all.map(|(pid, _)| pid).collect()
}

/// Forgets the smallest idle processes until at most [`PROCESSES_MAX`] are left.
pub(super) fn evict(tracked: &mut HashMap<u32, TrackedProcess>, hot: &BTreeSet<u32>) {
    let excess = tracked.len().saturating_sub(PROCESSES_MAX);
    if excess == 0 {
        return;
    }

    let importance = |(pid, process): (&u32, &TrackedProcess)| {
        (
            hot.contains(pid),
            process.cpu > Some(0.0),
            process.sample.memory,
            *pid,
        )
    };
    let mut ranked: Vec<_> = tracked.iter().map(importance).collect();
    ranked.select_nth_unstable(excess);
    for (.., pid) in &ranked[..excess] {
        tracked.remove(pid);
    }
}

/// Returns the memory that a process needs to be among the top ones in `usage`, in bytes.
pub(super) fn listed_bytes(usage: &Usage) -> u64 {
    let mut sizes: Vec<u64> = usage.processes.iter().map(|p| p.memory).collect();
    sizes.sort_unstable();
    sizes.into_iter().nth_back(TOP_PROCESSES - 1).unwrap_or(0)
}

/// Returns the top processes and users by CPU, memory or disk I/O, and the largest processes that
/// are stuck, sorted by CPU usage.
pub(super) fn usage(
    tracked: &HashMap<u32, TrackedProcess>,
    users: &mut UserNames,
    privacy: ProcessPrivacy,
    clock: Clock,
) -> Usage {
    let amounts = |process: &TrackedProcess| {
        [
            process.cpu.unwrap_or(0.0),
            process.sample.memory as f64,
            process.read.unwrap_or(0.0) + process.written.unwrap_or(0.0),
        ]
    };
    let mut pids = top_by_any_resource(
        tracked
            .iter()
            .map(|(pid, process)| (*pid, amounts(process)))
            .collect(),
    );

    let stuck = tracked
        .iter()
        .filter(|(_, process)| process.is_blocked() && process.cpu == Some(0.0));
    let mut stuck = Vec::from_iter(stuck);
    keep_highest(&mut stuck, TOP_PROCESSES, |(_, process)| {
        process.sample.memory as f64
    });
    pids.extend(stuck.into_iter().map(|(pid, _)| *pid));
    describe(pids, tracked, users, privacy, clock)
}

/// Returns the processes in `pids` and the top users, sorted by CPU usage.
pub(super) fn describe(
    pids: impl IntoIterator<Item = u32>,
    tracked: &HashMap<u32, TrackedProcess>,
    users: &mut UserNames,
    privacy: ProcessPrivacy,
    clock: Clock,
) -> Usage {
    let with_names = privacy == ProcessPrivacy::Names;
    let describe = |pid: u32| {
        let process = tracked.get(&pid)?;
        Some(ProcessUsage {
            pid,
            user: with_names.then(|| users.name_or_number(process.sample.uid)),
            command: with_names.then(|| Arc::clone(&process.command)),
            workload: None,
            cpu: process.cpu,
            memory: process.sample.memory,
            read: process.read,
            written: process.written,
            age: clock.now.since(process.sampled_at),
            state: process.sample.state.into(),
            parent: process.sample.parent,
            threads: process.sample.threads,
            running: clock.uptime.and_then(|up| {
                Duration::try_from_secs_f64(
                    up - process.sample.start as f64 / clock.ticks_per_second,
                )
                .ok()
            }),
        })
    };

    let mut processes: Vec<ProcessUsage> = pids.into_iter().filter_map(describe).collect();
    processes.sort_by(|a, b| {
        b.cpu
            .unwrap_or(0.0)
            .total_cmp(&a.cpu.unwrap_or(0.0))
            .then(b.memory.cmp(&a.memory))
    });
    let users = if with_names {
        by_user(tracked, users)
    } else {
        Vec::new()
    };
    Usage {
        processes,
        users,
        tracked: tracked.len().try_into().unwrap_or(u32::MAX),
        workloads: Arc::default(),
    }
}

/// Adds two rates. The sum is unknown only if both are.
fn add_known(a: Option<f64>, b: Option<f64>) -> Option<f64> {
    a.into_iter().chain(b).reduce(|a, b| a + b)
}

fn by_user(tracked: &HashMap<u32, TrackedProcess>, names: &mut UserNames) -> Vec<UserUsage> {
    let mut sums: HashMap<u32, UserUsage> = HashMap::new();
    for process in tracked.values() {
        // These totals are recorded under the name, so a number must not stand in for it.
        let Some(user) = names.name(process.sample.uid) else {
            continue;
        };
        let new = || UserUsage {
            user,
            processes: 0,
            cpu: 0.0,
            memory: 0,
            read: None,
            written: None,
        };
        let sum = sums.entry(process.sample.uid).or_insert_with(new);
        sum.processes += 1;
        sum.cpu += process.cpu.unwrap_or(0.0);
        sum.memory = sum.memory.saturating_add(process.sample.memory);
        sum.read = add_known(sum.read, process.read);
        sum.written = add_known(sum.written, process.written);
    }

    let amounts = |u: &UserUsage| {
        let disk = add_known(u.read, u.written).unwrap_or(0.0);
        [u.cpu, u.memory as f64, disk]
    };
    let uids = top_by_any_resource(sums.iter().map(|(uid, u)| (*uid, amounts(u))).collect());
    let mut users: Vec<UserUsage> = uids
        .into_iter()
        .filter_map(|uid| sums.remove(&uid))
        .collect();
    users.sort_by(|a, b| {
        b.cpu
            .total_cmp(&a.cpu)
            .then(b.memory.cmp(&a.memory))
            .then(a.user.cmp(&b.user))
    });
    users
}

/// Returns the IDs that rank in the top [`TOP_PROCESSES`] for at least one of the three resources.
fn top_by_any_resource(mut items: Vec<(u32, [f64; 3])>) -> BTreeSet<u32> {
    let mut selected = BTreeSet::new();
    for i in 0..3 {
        let mut candidates: Vec<_> = items
            .iter_mut()
            .filter(|(_, a)| a[i] > 0.0)
            .map(|e| &*e)
            .collect();
        keep_highest(&mut candidates, TOP_PROCESSES, |(_, a)| a[i]);
        selected.extend(candidates.iter().map(|(id, _)| *id));
    }
    selected
}

/// Retains the `limit` items with the highest amounts, in unspecified order.
fn keep_highest<T>(items: &mut Vec<T>, limit: usize, amount: impl Fn(&T) -> f64) {
    if items.len() > limit {
        items.select_nth_unstable_by(limit, |a, b| amount(b).total_cmp(&amount(a)));
        items.truncate(limit);
    }
}

#[cfg(test)]
mod tests {
    use super::super::ProcessSample;
    use super::*;

    #[test]
    fn sleepers_are_evicted_first() {
        let process = |memory| {
            let mut sample = ProcessSample::default();
            sample.memory = memory;
            TrackedProcess::new(sample, Instant::ZERO, "")
        };
        let sleepers = 10..10 + PROCESSES_MAX as u32;
        let mut tracked: HashMap<_, _> = sleepers.map(|pid| (pid, process(100))).collect();
        tracked.insert(1, process(1));
        tracked.insert(2, process(101));

        evict(&mut tracked, &BTreeSet::from([1]));
        assert_eq!(tracked.len(), PROCESSES_MAX);
        assert!(tracked.contains_key(&1) && tracked.contains_key(&2));
    }
}
