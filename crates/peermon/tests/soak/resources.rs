//! Detects growth in the memory, file descriptors and threads of the processes that never restart.

use super::workload::Workload;
use super::{STABLE, node_count};
use anyhow::{Context, Result};
use peermon_testbed::{Cluster, PORT, report};
use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

/// The run is divided into periods. Their lower quartiles ignore requests in progress.
pub(super) const PERIODS: usize = 6;
/// The first period after the warm-up, with which the last period is compared.
const BASELINE: usize = 2;

/// The name of each measure, and its limit.
const MEASURES: [(&str, Limit); 4] = [
    ("anonymous memory, KiB", Limit::Growth(4096)),
    ("other descriptors", Limit::Growth(3)),
    ("threads", Limit::Growth(4)),
    // Their number follows the faults, with one in each direction and one closing for each peer.
    ("peer connections", Limit::PerPeer(3)),
];

enum Limit {
    Growth(usize),
    PerPeer(usize),
}

/// A value for each of [`MEASURES`].
type Sample = [usize; 4];

pub(super) struct Resources {
    duration: Duration,
    processes: Vec<Process>,
}

struct Process {
    name: String,
    pid: u32,
    periods: [Vec<Sample>; PERIODS],
}

impl Resources {
    pub(super) fn new(duration: Duration, cluster: &Cluster, workload: &Workload) -> Result<Self> {
        let mut pids = Vec::new();
        for daemon in &cluster.daemons[..STABLE] {
            pids.push((daemon.name(), daemon.pid().context("not running")?));
        }
        pids.push(("mount", workload.mount_pid()));

        let processes = pids.into_iter().map(|(name, pid)| Process {
            name: name.into(),
            pid,
            periods: Default::default(),
        });
        Ok(Resources {
            duration,
            processes: processes.collect(),
        })
    }

    pub(super) fn sample(&mut self, now: Duration) -> Result<()> {
        let period = (now.div_duration_f64(self.duration) * PERIODS as f64) as usize;
        for process in &mut self.processes {
            let sample = measure(process.pid).context(process.name.clone())?;
            process.periods[period.min(PERIODS - 1)].push(sample);
        }
        Ok(())
    }

    /// Prints the lower quartile of each period, and returns the limits that were exceeded.
    pub(super) fn report(&self) -> Vec<String> {
        let mut failures = Vec::new();
        report("lower quartiles in each sixth of the run; the first two are the warm-up:");
        let header = MEASURES.map(|(name, _)| format!("{name:<23}"));
        report(&format!(
            "{:8}{:<38}{}",
            "",
            header[0],
            header[1..].concat().trim_end()
        ));

        for process in &self.processes {
            let mut row = format!("  {:6}", process.name);
            for (index, (name, limit)) in MEASURES.iter().enumerate() {
                let quartiles = process.periods.each_ref().map(|p| quartile(p, index));
                let width = if index == 0 { 6 } else { 3 };
                row.extend(quartiles.map(|value| format!("{value:width$}")));
                row += if index == 0 { "  " } else { "     " };

                let max = match limit {
                    Limit::Growth(growth) => quartiles[BASELINE] + growth,
                    Limit::PerPeer(count) => count * (node_count() - 1),
                };
                if let [.., last] = quartiles
                    && last > max
                {
                    failures.push(format!("{}: {name}: {last} exceeds {max}", process.name));
                }
            }
            report(row.trim_end());
        }
        failures
    }
}

fn quartile(samples: &[Sample], measure: usize) -> usize {
    let mut values: Vec<_> = samples.iter().map(|sample| sample[measure]).collect();
    values.sort_unstable();
    values.get(values.len() / 4).copied().unwrap_or_default()
}

fn measure(pid: u32) -> Result<Sample> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let field = |name: &str| -> Result<usize> {
        let rest = status.lines().find_map(|line| line.strip_prefix(name));
        let value = rest.and_then(|rest| rest.split_whitespace().next());
        Ok(value.with_context(|| format!("no {name}"))?.parse()?)
    };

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

    let memory = field("RssAnon:")? + field("VmSwap:")?;
    // The pool for blocking work has a limit, and under steady load keeps the size of its last peak.
    let names = fs::read_dir(format!("/proc/{pid}/task"))?
        .filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok());
    let threads = names.filter(|name| name != "worker\n").count();
    Ok([memory, others.len(), threads, peers.len()])
}
