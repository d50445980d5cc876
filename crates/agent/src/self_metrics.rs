//! Metrics about the daemon itself.

use crate::budget::CpuBudget;
use peermon_model::{Kind, Metric, Sample, Samples, Unit};
use std::borrow::Cow;
use std::sync::OnceLock;

static DELAY: Metric = Metric::gauge(
    "peermon.loop.delay",
    Unit::Seconds,
    "Maximum event loop timer delay since the previous round.",
);

static BUDGET: Metric = Metric::gauge(
    "self.cpu.budget",
    Unit::Ratio,
    "CPU budget of the daemon, as a fraction of one CPU.",
);
static SLOWDOWN: Metric = Metric::gauge(
    "self.slowdown",
    Unit::None,
    "Factor applied to the intervals of deferrable collectors to meet the CPU budget.",
);

/// Names and help texts of the event loop's counters.
const COUNTERS: &[(&str, &str)] = &[
    ("peermon.loop.iterations", "Event loop iterations."),
    ("peermon.loop.snapshots", "Cluster snapshots published."),
    (
        "peermon.rounds.late",
        "Rounds published without samples because the collectors timed out.",
    ),
    (
        "peermon.state.failures",
        "Failed writes to the state directory.",
    ),
    ("peermon.sleeps", "System suspends detected."),
    (
        "peermon.identities",
        "Node keys regenerated because another machine had the same key.",
    ),
    ("peermon.reloads", "Successful configuration reloads."),
    (
        "peermon.sockets.reopened",
        "Sockets reopened after repeated errors.",
    ),
    ("peermon.sockets.errors", "Socket receive errors."),
    (
        "peermon.dropped.oversized",
        "Datagrams dropped for exceeding the maximum size.",
    ),
    (
        "peermon.dropped.log",
        "Log lines dropped because the output was blocked.",
    ),
];

static COUNTER_METRICS: OnceLock<Vec<Metric>> = OnceLock::new();
static ALL: OnceLock<Vec<&'static Metric>> = OnceLock::new();

/// Returns the descriptors of the daemon's metrics, including the `(name, help)` pairs in
/// `node_counters`.
///
/// The list is built on the first call and lives until the process exits.
pub(crate) fn metrics(
    node_counters: impl Iterator<Item = (&'static str, &'static str)>,
) -> &'static [&'static Metric] {
    ALL.get_or_init(|| {
        let counters = COUNTERS.iter().copied().chain(node_counters);
        let entry = |(name, help): (&'static str, &'static str)| {
            let (name, help) = (Cow::Borrowed(name), Cow::Borrowed(help));
            let unit = if name.ends_with("bytes") {
                Unit::Bytes
            } else {
                Unit::Count
            };
            Metric {
                name,
                unit,
                kind: Kind::Counter,
                help,
                prometheus: None,
            }
        };
        [&DELAY, &BUDGET, &SLOWDOWN]
            .into_iter()
            .chain(COUNTER_METRICS.get_or_init(|| counters.map(entry).collect()))
            .collect()
    })
}

/// Appends the daemon's metrics to a round of samples.
pub(crate) fn add(
    samples: &mut Samples,
    counters: &[(&'static str, u64)],
    delay_seconds: f64,
    budget: &CpuBudget,
) {
    let sample = |metric, value| Sample {
        metric: peermon_model::MetricRef::Static(metric),
        instance: None,
        labels: None,
        value,
    };
    samples.list.push(sample(&DELAY, delay_seconds));
    samples
        .list
        .extend(budget.limit().map(|limit| sample(&BUDGET, limit)));
    samples.list.push(sample(&SLOWDOWN, budget.slowdown()));

    for metric in ALL.get().into_iter().flatten() {
        if let Some((_, count)) = counters.iter().find(|(name, _)| *name == metric.name) {
            samples.list.push(sample(metric, *count as f64));
        }
    }
}

/// Returns the resident set size of this process, in bytes.
pub(crate) fn resident_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split_whitespace().nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_metrics_are_registered_and_sampled() {
        let registry = peermon_model::Registry::new([metrics([].into_iter())]);
        let mut samples = Samples::default();
        add(
            &mut samples,
            &[("peermon.loop.iterations", 7)],
            0.25,
            &CpuBudget::new(Some(0.01)),
        );
        assert_eq!(
            (
                samples.value("peermon.loop.iterations"),
                samples.value("peermon.loop.delay")
            ),
            (Some(7.0), Some(0.25))
        );
        assert_eq!(
            (
                samples.value("self.cpu.budget"),
                samples.value("self.slowdown")
            ),
            (Some(0.01), Some(1.0))
        );
        assert!(
            COUNTERS
                .iter()
                .all(|(name, _)| registry.find(name).is_some())
        );
    }

    #[test]
    fn reads_resident_memory() {
        assert!(resident_bytes().expect("/proc is mounted") > 100_000);
    }
}
