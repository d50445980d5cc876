//! Checks the memory of all daemons, and detects leaks in the processes that never restart.

use super::{Daemons, PERIODS};
use crate::http::Endpoint;
use anyhow::{Context, Result};
use peermon_scenario::{Soak, node_name};
use peermon_testbed::{MemoryCgroup, PORT, report};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, fs};

/// The first period after the warm-up, with which the last period is compared.
const BASELINE: usize = 2;
/// The most anonymous memory that a daemon may have at any time, in KiB.
const ANONYMOUS_MAX: usize = MemoryCgroup::MEMORY_MAX / 3 / 1024;

/// The samples of each period, by measure and name of the process.
#[derive(Default)]
pub(super) struct Resources(BTreeMap<(Measure, String), [Vec<usize>; PERIODS]>);

/// What is measured. Memory is in KiB.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Measure {
    /// What a daemon's allocator holds, and its stacks.
    Anonymous,
    /// The same for the mount, which does not report its live heap.
    MountMemory,
    /// What the daemon's Rust code has allocated and not freed.
    Heap,
    /// The part of the heap that a pool of the memory ledger accounts for.
    Pool(String),
    OtherDescriptors,
    Threads,
    PeerConnections,
}

impl Measure {
    /// Returns the value that must be within the limit.
    fn checked_value(&self, periods: &[Vec<usize>; PERIODS]) -> usize {
        match self {
            Measure::Anonymous => peak(periods),
            _ => quartile(&periods[PERIODS - 1]),
        }
    }

    /// Returns the limit, given the lower quartile of the first period after the warm-up.
    fn limit(&self, baseline: usize, peers: usize) -> usize {
        match self {
            Measure::Anonymous => ANONYMOUS_MAX,
            Measure::Heap | Measure::MountMemory => baseline + 4096,
            Measure::Pool(_) => usize::MAX,
            Measure::OtherDescriptors => baseline + 3,
            Measure::Threads => baseline + 8,
            // Their number follows the faults, with one in each direction and one closing for each peer.
            Measure::PeerConnections => 3 * peers,
        }
    }
}

impl fmt::Display for Measure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Measure::Anonymous | Measure::MountMemory => f.pad("anonymous memory, KiB"),
            Measure::Heap => f.pad("live heap, KiB"),
            Measure::Pool(name) => f.pad(&format!("pool {name}, KiB")),
            Measure::OtherDescriptors => f.pad("other descriptors"),
            Measure::Threads => f.pad("threads"),
            Measure::PeerConnections => f.pad("peer connections"),
        }
    }
}

impl Resources {
    pub(super) fn sample(
        &mut self,
        period: usize,
        daemons: &Daemons<'_>,
        nodes: usize,
        mount: u32,
    ) -> Result<()> {
        for node in 1..=Soak::STABLE {
            let name = node_name(node);
            let process = daemons
                .pid(node)
                .context("not running")
                .and_then(measure_process);
            self.add(period, &name, process.context(name.clone())?);
            self.add(
                period,
                &name,
                measure_heap(&daemons.endpoint(node)).context(name.clone())?,
            );
        }
        for node in 1..=nodes {
            // The scenario can kill the process at any time.
            if let Some(Ok(memory)) = daemons.pid(node).map(anonymous_memory) {
                self.add(period, &node_name(node), vec![(Measure::Anonymous, memory)]);
            }
        }

        let mut values = measure_process(mount).context("mount")?;
        values.push((
            Measure::MountMemory,
            anonymous_memory(mount).context("mount")?,
        ));
        self.add(period, "mount", values);
        Ok(())
    }

    pub(super) fn report(&self) {
        report("lower quartiles in each sixth of the run; the first two are the warm-up:");
        for ((measure, process), periods) in &self.0 {
            let quartiles = periods.each_ref().map(|samples| quartile(samples));
            if quartiles != [0; PERIODS] {
                let cells = quartiles.map(|value| format!("{value:7}"));
                report(&format!("  {measure:26}{process:8}{}", cells.concat()));
            }
        }

        report(&format!(
            "highest anonymous memory, of {ANONYMOUS_MAX} KiB allowed:"
        ));
        for ((measure, process), periods) in &self.0 {
            if *measure == Measure::Anonymous {
                report(&format!("  {process:8}{:7}", peak(periods)));
            }
        }
    }

    /// Describes the limits that were exceeded.
    pub(super) fn excesses(&self, peers: usize) -> Vec<String> {
        let mut excesses = Vec::new();
        for ((measure, process), periods) in &self.0 {
            let max = measure.limit(quartile(&periods[BASELINE]), peers);
            let value = measure.checked_value(periods);
            if value > max {
                excesses.push(format!("{process}: {measure}: {value} exceeds {max}"));
            }
        }
        excesses
    }

    fn add(&mut self, period: usize, process: &str, values: Vec<(Measure, usize)>) {
        for (measure, value) in values {
            self.0.entry((measure, process.into())).or_default()[period].push(value);
        }
    }
}

/// Returns the lower quartile, which ignores requests in progress.
fn quartile(samples: &[usize]) -> usize {
    let mut values = samples.to_vec();
    values.sort_unstable();
    values.get(values.len() / 4).copied().unwrap_or_default()
}

fn peak(periods: &[Vec<usize>]) -> usize {
    periods.iter().flatten().copied().max().unwrap_or_default()
}

/// Reads the daemon's own counts, which do not depend on the C library.
fn measure_heap(endpoint: &Endpoint) -> Result<Vec<(Measure, usize)>> {
    let body = endpoint.get("/api/v1/status")?.body;
    let status: Value = serde_json::from_str(&body)?;
    let kibibytes = |bytes: &Value| {
        let count = bytes.as_u64().map(|bytes| bytes as usize >> 10);
        count.with_context(|| format!("the status lacks a size: {body}"))
    };

    let memory = &status["memory"];
    let mut values = vec![(Measure::Heap, kibibytes(&memory["heap_bytes"])?)];
    for pool in memory["pools"].as_array().context("no pools")? {
        let name = pool["name"].as_str().context("a pool has no name")?;
        values.push((Measure::Pool(name.into()), kibibytes(&pool["used_bytes"])?));
    }
    Ok(values)
}

/// Returns the anonymous memory of a process in KiB, including what is in swap.
fn anonymous_memory(pid: u32) -> Result<usize> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let field = |name: &str| -> Result<usize> {
        let rest = status.lines().find_map(|line| line.strip_prefix(name));
        let value = rest.and_then(|rest| rest.split_whitespace().next());
        Ok(value.with_context(|| format!("no {name}"))?.parse()?)
    };
    Ok(field("RssAnon:")? + field("VmSwap:")?)
}

fn measure_process(pid: u32) -> Result<Vec<(Measure, usize)>> {
    let port = format!(":{PORT:04X}");
    let peer_sockets: BTreeSet<_> = fs::read_to_string(format!("/proc/{pid}/net/tcp"))?
        .lines()
        .filter_map(
            |line| match line.split_whitespace().collect::<Vec<_>>()[..] {
                [_, local, remote, _, _, _, _, _, _, inode, ..]
                    if (local.ends_with(&port) || remote.ends_with(&port))
                        && !remote.ends_with(":0000") =>
                {
                    Some(format!("socket:[{inode}]"))
                }
                _ => None,
            },
        )
        .collect();
    let (peers, others): (Vec<_>, Vec<_>) = fs::read_dir(format!("/proc/{pid}/fd"))?
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .partition(|target| peer_sockets.contains(&*target.to_string_lossy()));

    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.count();
    Ok(vec![
        (Measure::OtherDescriptors, others.len()),
        (Measure::Threads, threads),
        (Measure::PeerConnections, peers.len()),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_growth_after_the_warm_up_is_a_leak() {
        let mut resources = Resources::default();
        for period in 0..PERIODS {
            resources.add(
                period,
                "steady",
                vec![(Measure::Heap, 9000 * period.min(2))],
            );
            resources.add(period, "leaking", vec![(Measure::Heap, 1500 * period)]);
        }
        assert_eq!(
            resources.excesses(7),
            ["leaking: live heap, KiB: 7500 exceeds 7096"]
        );
    }

    #[test]
    fn anonymous_memory_must_always_be_below_a_third_of_the_limit() {
        let mut resources = Resources::default();
        for period in 0..PERIODS {
            resources.add(period, "growing", vec![(Measure::Anonymous, 9000 * period)]);
            resources.add(period, "bursting", vec![(Measure::Anonymous, 9000)]);
        }
        resources.add(1, "bursting", vec![(Measure::Anonymous, 90_000)]);
        assert_eq!(
            resources.excesses(3),
            ["bursting: anonymous memory, KiB: 90000 exceeds 87381"]
        );
    }
}
