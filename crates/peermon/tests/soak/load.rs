//! Measures the CPU use of the daemons, and whether they leave the machine any.

use super::resources::PERIODS;
use anyhow::{Context, Result};
use peermon_testbed::{Cluster, report};
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

pub(super) struct Load {
    duration: Duration,
    /// By the name of the daemon, or `idle`.
    counters: BTreeMap<String, Counter>,
}

/// CPU time in the kernel's ticks of 10 ms.
#[derive(Default)]
struct Counter {
    last: Option<u64>,
    periods: [u64; PERIODS],
}

impl Load {
    pub(super) fn new(duration: Duration) -> Load {
        Load {
            duration,
            counters: BTreeMap::new(),
        }
    }

    pub(super) fn sample(&mut self, now: Duration, cluster: &Cluster) -> Result<()> {
        let period = (now.div_duration_f64(self.duration) * PERIODS as f64) as usize;
        let mut readings = vec![("idle", sum_of_fields("/proc/stat", 4)?)];
        for daemon in &cluster.daemons {
            let ticks = daemon
                .pid()
                .map_or(Ok(0), |pid| sum_of_fields(&format!("/proc/{pid}/stat"), 13))?;
            readings.push((daemon.name(), ticks));
        }
        for (name, ticks) in readings {
            let counter = self.counters.entry(name.into()).or_default();
            let last = counter.last.replace(ticks).unwrap_or(ticks);
            counter.periods[period.min(PERIODS - 1)] += ticks.saturating_sub(last);
        }
        Ok(())
    }

    pub(super) fn report(&self) {
        report("percent of one CPU in each sixth of the run; a third of all CPUs should be idle:");
        let seconds = self.duration.as_secs_f64() / PERIODS as f64;
        for (name, counter) in &self.counters {
            let shares = counter
                .periods
                .map(|ticks| format!("{:6.1}", ticks as f64 / seconds));
            report(&format!("  {name:8}{}", shares.concat()));
        }
    }
}

/// Adds the word of a file at `index` and the next one.
fn sum_of_fields(path: &str, index: usize) -> Result<u64> {
    let text = fs::read_to_string(path)?;
    let fields = text.split_whitespace().skip(index).take(2);
    fields
        .map(|field| field.parse::<u64>().with_context(|| path.to_string()))
        .sum()
}
