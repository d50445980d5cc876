//! Metrics about the daemon itself.

use crate::process::budget::CpuBudget;
use peermon_model::{Kind, Metric, Sample, Samples, Unit};
use std::borrow::Cow;
use std::sync::OnceLock;

static DELAY: Metric = Metric::gauge(
    "peermon_loop_delay_seconds",
    Unit::Seconds,
    "Maximum event loop timer delay since the previous round.",
);

static BUDGET: Metric = Metric::gauge(
    "peermon_daemon_cpu_budget_ratio",
    Unit::Ratio,
    "CPU budget for optional work on this host, as a fraction of one CPU.",
);
static SLOWDOWN: Metric = Metric::gauge(
    "peermon_daemon_slowdown",
    Unit::None,
    "Largest factor applied to a collector's interval to meet the CPU budget.",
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
        let define = |(name, help): (&str, &'static str)| counter(name, help.into());
        [&DELAY, &BUDGET, &SLOWDOWN]
            .into_iter()
            .chain(COUNTER_METRICS.get_or_init(|| counters.map(define).collect()))
            .collect()
    })
}

/// Defines the metric of a counter in the status: `gossip.rx.bytes` becomes
/// `peermon_gossip_rx_bytes_total`.
pub(crate) fn counter(name: &str, help: Cow<'static, str>) -> Metric {
    let subject = name.strip_prefix("peermon.").unwrap_or(name);
    let subject = subject.strip_suffix(".total").unwrap_or(subject);
    let unit = if subject.ends_with("bytes") {
        Unit::Bytes
    } else {
        Unit::Count
    };
    Metric {
        name: format!("peermon_{}_total", subject.replace(['.', '-'], "_")).into(),
        unit,
        kind: Kind::Counter,
        help,
        labels: &[],
    }
}

/// Appends the metrics of the event loop and the CPU budget to a round of samples.
pub(crate) fn add(samples: &mut Samples, delay_seconds: f64, budget: &CpuBudget) {
    let list = &mut samples.list;
    list.push(Sample::new(&DELAY, delay_seconds));
    list.extend(budget.limit().map(|limit| Sample::new(&BUDGET, limit)));
    list.push(Sample::new(&SLOWDOWN, budget.slowdown()));
}

/// Returns the resident set size of this process, in bytes.
pub(crate) fn resident_bytes() -> Option<u64> {
    if peermon_platform::simulated().is_some() {
        return None;
    }
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split_whitespace().nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_metrics_are_registered_and_sampled() {
        let counters = peermon_node::Counters::default();
        let counters = counters.iter().map(|(name, help, _)| (name, help));
        let registry = peermon_model::Registry::new([metrics(counters)]);
        let mut samples = Samples::default();
        add(&mut samples, 0.25, &CpuBudget::new(Some(0.01)));

        for (name, value) in [
            ("peermon_loop_delay_seconds", 0.25),
            ("peermon_daemon_cpu_budget_ratio", 0.01),
            ("peermon_daemon_slowdown", 1.0),
        ] {
            assert_eq!(samples.value(name), Some(value));
            assert!(registry.find(name).is_some(), "{name}");
        }
        assert!(registry.find("peermon_loop_iterations_total").is_some());
        assert!(registry.find("peermon_gossip_rx_bytes_total").is_some());
    }

    #[test]
    fn reads_resident_memory() {
        assert!(resident_bytes().expect("/proc is mounted") > 100_000);
    }
}
