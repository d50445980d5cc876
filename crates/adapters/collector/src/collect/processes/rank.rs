//! Selection of the top processes and users.

use super::TrackedProcess;
use crate::collect::ProcessPrivacy;
use crate::limits::{PROCESSES_BUSY_MAX, PROCESSES_HOT, TOP_PROCESSES};
use crate::user_names::UserNames;
use peermon_model::{Instant, ProcessUsage, Usage, UserUsage};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

/// Usage, in CPUs, from which a process is sampled in every round.
const BUSY_CPUS: f64 = 0.1;

/// The time references needed to calculate sample and process ages.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    pub(super) now: Instant,
    /// Seconds since boot, if known.
    pub(super) uptime: Option<f64>,
    pub(super) ticks_per_second: f64,
}

/// Returns the PIDs to sample in every round: all busy processes, and at least the top few.
pub(super) fn busiest(tracked: &HashMap<u32, TrackedProcess>) -> Vec<u32> {
    let mut busy: Vec<_> = tracked
        .iter()
        .filter(|(_, process)| process.cpu.is_some_and(|c| c > 0.0))
        .collect();
    let limit = busy
        .iter()
        .filter(|(_, process)| process.cpu >= Some(BUSY_CPUS))
        .count()
        .clamp(PROCESSES_HOT, PROCESSES_BUSY_MAX);
    keep_highest(&mut busy, limit, |(_, process)| process.cpu.unwrap_or(0.0));
    busy.into_iter().map(|(pid, _)| *pid).collect()
}

/// Returns the top processes and users by CPU, memory or disk I/O, sorted by CPU usage.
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
    let pids = top_by_any_resource(
        tracked
            .iter()
            .map(|(pid, process)| (*pid, amounts(process)))
            .collect(),
    );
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
            user: with_names.then(|| users.name(process.sample.uid)),
            command: with_names.then(|| Arc::clone(&process.command)),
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
    }
}

fn by_user(tracked: &HashMap<u32, TrackedProcess>, names: &mut UserNames) -> Vec<UserUsage> {
    let mut sums: HashMap<u32, UserUsage> = HashMap::new();
    for process in tracked.values() {
        let new = || UserUsage {
            user: names.name(process.sample.uid),
            processes: 0,
            cpu: 0.0,
            memory: 0,
            read: 0.0,
            written: 0.0,
        };
        let sum = sums.entry(process.sample.uid).or_insert_with(new);
        sum.processes += 1;
        sum.cpu += process.cpu.unwrap_or(0.0);
        sum.memory = sum.memory.saturating_add(process.sample.memory);
        sum.read += process.read.unwrap_or(0.0);
        sum.written += process.written.unwrap_or(0.0);
    }

    let amounts = |u: &UserUsage| [u.cpu, u.memory as f64, u.read + u.written];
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
