//! Measures the CPU use of the daemons, and whether they leave the machine any.

use super::{Daemons, PERIODS};
use anyhow::{Context, Result};
use peermon_scenario::{Soak, node_name};
use peermon_testbed::report;
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;

/// The seconds over which overload is looked for. A mean over minutes hides it, and a takeover has about this long.
const BURST: f64 = 20.0;

pub(super) struct Load {
    soak: Soak,
    /// By the name of the daemon.
    counters: BTreeMap<String, Counter>,
    machine: Vec<MachineTime>,
}

/// The ticks of all CPUs since the boot, at one second of the scenario.
struct MachineTime {
    second: f64,
    idle: u64,
    total: u64,
}

impl MachineTime {
    /// Returns the percentage of all CPU time that was idle until `end`.
    fn idle_percent_until(&self, end: &MachineTime) -> f64 {
        let idle = end.idle.saturating_sub(self.idle);
        let total = end.total.saturating_sub(self.total).max(1);
        100.0 * idle as f64 / total as f64
    }
}

/// CPU time in the kernel's ticks of 10 ms.
#[derive(Default)]
struct Counter {
    last: Option<u64>,
    periods: [u64; PERIODS],
}

impl Load {
    pub(super) fn new(soak: Soak) -> Load {
        Load {
            soak,
            counters: BTreeMap::new(),
            machine: Vec::new(),
        }
    }

    pub(super) fn sample(
        &mut self,
        second: f64,
        period: usize,
        daemons: &Daemons<'_>,
    ) -> Result<()> {
        // The fields are user, nice, system, idle, iowait, irq, softirq and steal.
        self.machine.push(MachineTime {
            second,
            idle: sum_of_fields("/proc/stat", 4..6)?,
            total: sum_of_fields("/proc/stat", 1..9)?,
        });
        for node in 1..=self.soak.nodes {
            // The scenario can kill the process at any time.
            let ticks = daemons
                .pid(node)
                .and_then(|pid| sum_of_fields(&format!("/proc/{pid}/stat"), 13..15).ok())
                .unwrap_or(0);
            let counter = self.counters.entry(node_name(node)).or_default();
            let last = counter.last.replace(ticks).unwrap_or(ticks);
            counter.periods[period] += ticks.saturating_sub(last);
        }
        Ok(())
    }

    pub(super) fn report(&self) {
        report("percent of one CPU in each sixth of the run:");
        let seconds = f64::from(self.soak.duration) / PERIODS as f64;
        for (name, counter) in &self.counters {
            let shares = counter
                .periods
                .map(|ticks| format!("{:6.1}", ticks as f64 / seconds));
            report(&format!("  {name:8}{}", shares.concat()));
        }
        if let [first, .., last] = self.machine.as_slice() {
            let idle = first.idle_percent_until(last);
            report(&format!(
                "idle share of all CPUs: {idle:.0}%; lower NODES if it is less than a third"
            ));
        }
        if let Some((start, idle)) = self.busiest() {
            report(&format!(
                "  in the busiest {BURST} s, from {start:.0} s: {idle:.0}%"
            ));
        }
    }

    /// Returns the start of the [`BURST`] with the least idle time, and that in percent of all CPUs.
    fn busiest(&self) -> Option<(f64, f64)> {
        let bursts = self.machine.iter().filter_map(|start| {
            let mut samples = self.machine.iter();
            let end = samples.find(|end| end.second - start.second >= BURST)?;
            Some((start.second, start.idle_percent_until(end)))
        });
        bursts.min_by(|a, b| a.1.total_cmp(&b.1))
    }
}

/// Adds the words of a file that have these indices.
fn sum_of_fields(path: &str, indices: Range<usize>) -> Result<u64> {
    let text = fs::read_to_string(path)?;
    let fields = text
        .split_whitespace()
        .take(indices.end)
        .skip(indices.start);
    fields
        .map(|field| field.parse::<u64>().with_context(|| path.to_string()))
        .sum()
}
