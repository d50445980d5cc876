//! Measures the CPU use of the daemons, and whether they leave the machine any.

use super::{Daemons, PERIODS};
use anyhow::{Context, Result};
use peermon_scenario::{Soak, node_name};
use peermon_testbed::report;
use std::collections::BTreeMap;
use std::fs;

/// The seconds over which overload is looked for. A mean over minutes hides it, and a takeover has about this long.
const BURST: f64 = 20.0;

pub(super) struct Load {
    soak: Soak,
    /// By the name of the daemon, or `idle`.
    counters: BTreeMap<String, Counter>,
    /// The second of the scenario and the idle ticks of each sample.
    idle: Vec<(f64, u64)>,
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
            idle: Vec::new(),
        }
    }

    pub(super) fn sample(
        &mut self,
        second: f64,
        period: usize,
        daemons: &Daemons<'_>,
    ) -> Result<()> {
        let idle = sum_of_fields("/proc/stat", 4)?;
        self.idle.push((second, idle));
        let mut readings = vec![("idle".to_string(), idle)];
        for node in 1..=self.soak.nodes {
            // The scenario can kill the process at any time.
            let ticks = daemons
                .pid(node)
                .and_then(|pid| sum_of_fields(&format!("/proc/{pid}/stat"), 13).ok());
            readings.push((node_name(node), ticks.unwrap_or(0)));
        }
        for (name, ticks) in readings {
            let counter = self.counters.entry(name).or_default();
            let last = counter.last.replace(ticks).unwrap_or(ticks);
            counter.periods[period] += ticks.saturating_sub(last);
        }
        Ok(())
    }

    pub(super) fn report(&self) {
        report("percent of one CPU in each sixth of the run; a third of all CPUs should be idle:");
        let seconds = f64::from(self.soak.duration) / PERIODS as f64;
        for (name, counter) in &self.counters {
            let shares = counter
                .periods
                .map(|ticks| format!("{:6.1}", ticks as f64 / seconds));
            report(&format!("  {name:8}{}", shares.concat()));
        }
        if let Some((start, idle)) = self.busiest() {
            report(&format!(
                "  idle in the busiest {BURST} s, from {start:.0} s: {idle:.1}"
            ));
        }
    }

    /// Returns the start of the [`BURST`] with the least idle time, and that in percent of one CPU.
    fn busiest(&self) -> Option<(f64, f64)> {
        let bursts = self.idle.iter().filter_map(|&(start, before)| {
            let (end, after) = self.idle.iter().find(|(end, _)| end - start >= BURST)?;
            Some((start, after.saturating_sub(before) as f64 / (end - start)))
        });
        bursts.min_by(|a, b| a.1.total_cmp(&b.1))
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
