//! Runs selected collectors more often than the [`Runner`](crate::Runner) does.

use crate::collect::custom::CustomMetric;
use crate::collect::{COLLECTORS, Collector, Entry, Round, Setup};
use crate::config::Config;
use crate::metrics::remove_duplicates;
use peermon_host::Root;
use peermon_model::{Instant, Metric, Sample, Selector};
use std::time::Duration;

/// Collectors that scan large tables, run programs or wake hardware. They keep their own pace.
const NEVER_FASTER: &[&str] = &[
    "processes",
    "networks",
    "gpu",
    "drives",
    "smart",
    "workloads",
    "systemd",
];

/// Separate instances of some collectors, so that the runner's rates still cover whole rounds.
pub struct Sampler {
    setup: Setup,
    collectors: Vec<Box<dyn Collector>>,
}

impl Sampler {
    /// Creates the enabled collectors that provide `selectors` and normally run less often than
    /// `interval`. Returns `None` if there are none. No files are read.
    pub fn new(
        root: &Root,
        config: &Config,
        selectors: &[Selector],
        interval: Duration,
    ) -> Option<Sampler> {
        let is_needed = |entry: &&Entry| {
            let configured = config.intervals.get(entry.name).copied();
            let normal = configured.unwrap_or(entry.interval);
            let custom = config.custom.iter().filter(|_| entry.name == "custom");
            let custom = custom.map(CustomMetric::metric);
            let is_selected =
                |metric: &Metric| selectors.iter().any(|s| s.matches_name(&metric.name));

            interval < normal.max(config.round.unwrap_or_default())
                && !NEVER_FASTER.contains(&entry.name)
                && !config.disabled.iter().any(|name| name == entry.name)
                && custom.chain(entry.metrics.iter().copied()).any(is_selected)
        };

        let setup = Setup::new(root, config.custom.clone());
        let needed = COLLECTORS.iter().filter(is_needed);
        let collectors: Vec<_> = needed.map(|entry| (entry.make)(&setup)).collect();
        (!collectors.is_empty()).then_some(Sampler { setup, collectors })
    }

    /// Runs the collectors on the calling thread, which may block, and appends their samples.
    pub fn sample(&mut self, now: Instant, out: &mut Vec<Sample>) {
        let round = Round::new(now, &self.setup);
        let mut samples = Vec::new();
        for collector in &mut self.collectors {
            // The runner's instance meets the same errors and reports them.
            collector.collect(&round, &mut samples).ok();
            remove_duplicates(&mut samples);
            out.append(&mut samples);
        }
    }
}
