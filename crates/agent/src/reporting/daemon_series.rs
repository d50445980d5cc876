//! Publishes what the daemon knows about itself: `up`, facts, status, counters and problems.

use crate::reporting::daemon_status::DaemonStatus;
use crate::reporting::self_metrics;
use crate::sampling::series_cache::SeriesCache;
use peermon_api::Status;
use peermon_model::Principal;
use peermon_model::Unit::{Bytes, Count, None as NoUnit, Seconds};
use peermon_model::{
    Facts, Instant, LabelValues, Metric, MetricRef, Registry, Sample, Timestamp, names,
};
use peermon_runtime::Bus;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

/// Time between samples.
pub(crate) const INTERVAL: Duration = names::UP_INTERVAL;
/// Time between samples of a fact that does not change.
const FACTS_INTERVAL: Duration = Duration::from_secs(30);
/// Components that have their own series. Rules and settings can give a node a thousand problems.
const COMPONENTS_MAX: usize = 64;
/// The component that stands for all beyond that limit.
const OTHER_COMPONENTS: &str = "other components";

macro_rules! metrics {
    ($($name:ident = $metric:expr;)*) => {
        $(static $name: Metric = $metric;)*
        /// The metrics of this module, except the counters that `peermon status` shows.
        pub(crate) static METRICS: &[&Metric] = &[$(&$name),*];
    };
}

metrics! {
    UP = Metric::gauge(names::UP, NoUnit, "1 for a running node, and for a target whose last poll succeeded.");
    TIME = Metric::gauge("node_time_seconds", Seconds, "System time in seconds since the Unix epoch.");
    BUILD = Metric::gauge("peermon_build_info", NoUnit, "The daemon's version.")
        .with_labels(&["version"]);
    SAMPLES_AGE = Metric::gauge("peermon_samples_age_seconds", Seconds, "Time since the collectors last finished a round.");
    UPTIME = Metric::gauge("peermon_daemon_uptime_seconds", Seconds, "Time since the daemon started.");
    INCARNATION = Metric::gauge("peermon_daemon_incarnation", NoUnit, "Incarnation number of this node.");
    PERIOD = Metric::gauge("peermon_daemon_period_seconds", Seconds, "Publishing period of this node.");
    LINKS = Metric::gauge("peermon_daemon_links", Count, "Number of direct gossip peers.");
    LINK_RTT = Metric::gauge("peermon_daemon_link_rtt_seconds", Seconds, "Round-trip time to a gossip peer.")
        .with_labels(&["peer", "address", "role"]);
    SEEDS_WAITING = Metric::gauge("peermon_daemon_seeds_waiting", Count, "Number of seed addresses that have not responded yet.");
    CLOCK_LOCKED = Metric::gauge("peermon_daemon_clock_locked", NoUnit, "Whether the cluster clock is synchronised with the peers.");
    CLOCK_ERROR = Metric::gauge("peermon_daemon_clock_error_seconds", Seconds, "Offset from the median of the peers' cluster clocks.");
    AGE_MEAN = Metric::gauge("peermon_daemon_age_mean_seconds", Seconds, "Mean age of the alive nodes' vitals.");
    AGE_MAX = Metric::gauge("peermon_daemon_age_max_seconds", Seconds, "Maximum age of the alive nodes' vitals.");
    NODES = Metric::gauge("peermon_daemon_nodes", Count, "Number of known nodes, by state.")
        .with_labels(&["state"]);
    HISTORY_ROWS = Metric::gauge("peermon_history_rows", Count, "Rows stored in the in-memory history.");
    HISTORY_BYTES = Metric::gauge("peermon_history_bytes", Bytes, "Bytes stored in the in-memory history.");
    HTTP_REFUSED = Metric::counter("peermon_http_refused_total", Count, "HTTP requests and connections refused, by reason.")
        .with_labels(&["reason"]);
    MEMORY_TOTAL = Metric::gauge("peermon_memory_total_bytes", Bytes, "Memory that all pools of the daemon together may hold.");
    HEAP = Metric::gauge("peermon_memory_heap_bytes", Bytes, "Memory that the daemon has allocated on its heap.");
    MEMORY_REFUSED = Metric::counter("peermon_memory_refused_total", Count, "Times that the daemon refused or cancelled work near its memory limit.");
    POOL_USED = Metric::gauge("peermon_memory_pool_used_bytes", Bytes, "Memory that a pool of the daemon holds.")
        .with_labels(&["pool"]);
    POOL_LIMIT = Metric::gauge("peermon_memory_pool_limit_bytes", Bytes, "Memory that a pool of the daemon could hold now.")
        .with_labels(&["pool"]);
    POOL_REFUSED = Metric::counter("peermon_memory_pool_refused_total", Count, "Times that a pool of the daemon refused or dropped something.")
        .with_labels(&["pool"]);
    PROBLEMS = Metric::gauge("peermon_problems", Count, "Number of problems that `peermon status` shows.");
    PROBLEM = Metric::gauge("peermon_problem", NoUnit, "1 while `peermon status` shows a problem of this component. The series ends with the problem.")
        .with_labels(&["component"]);
}

/// What the daemon's series are made from.
pub(crate) struct DaemonState<'a> {
    pub(crate) status: &'a Status,
    pub(crate) event_loop: &'a DaemonStatus,
    pub(crate) registry: &'a Registry,
    /// The components in the status whose series another member has.
    pub(crate) reported_elsewhere: &'a BTreeSet<String>,
    /// The time since the collectors last finished a round.
    pub(crate) samples_age: Option<Duration>,
}

pub(crate) struct DaemonPublisher {
    cache: SeriesCache,
    published: Option<Instant>,
    /// The time of the event loop's counters that were last published.
    counters_time: Timestamp,
    /// By the counter's name in the status.
    counters: HashMap<String, MetricRef>,
    /// The components that have a series of [`PROBLEM`].
    failing: BTreeSet<String>,
}

impl std::fmt::Debug for DaemonPublisher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DaemonPublisher").finish_non_exhaustive()
    }
}

impl DaemonPublisher {
    pub(crate) fn new(bus: Arc<Bus>) -> Self {
        let producer = Principal::Daemon;
        DaemonPublisher {
            cache: SeriesCache::new(bus, producer, None),
            published: None,
            counters_time: Timestamp::default(),
            counters: HashMap::new(),
            failing: BTreeSet::new(),
        }
    }

    /// Returns whether the last samples are at least `age_max` old.
    pub(crate) fn is_due(&self, now: Instant, age_max: Duration) -> bool {
        self.published.is_none_or(|at| now.since(at) >= age_max)
    }

    /// Publishes a sample of each series. Returns how many the bus refused.
    pub(crate) fn publish(&mut self, now: Instant, state: &DaemonState<'_>) -> u64 {
        let DaemonState {
            status,
            event_loop,
            registry,
            reported_elsewhere,
            samples_age,
        } = *state;
        self.published = Some(now);

        let time = peermon_runtime::now().whole_millis();
        self.cache.begin(now, &status.name, INTERVAL);

        let mut samples = gauges(status);
        samples.push(Sample::new(&TIME, time.as_seconds()));
        if let Some(age) = samples_age {
            samples.push(Sample::new(&SAMPLES_AGE, age.as_secs_f64()));
        }
        samples.push(Sample::new(&PROBLEMS, status.problems.len() as f64));
        let mut reported = status.problems.clone();
        reported.retain(|component, _| !reported_elsewhere.contains(component));
        samples.extend(problems(&mut self.failing, &reported));
        samples.extend(memory(&status.memory));
        for sample in &samples {
            self.cache.add(sample, time);
        }
        for sample in facts(&event_loop.facts, registry) {
            self.cache.add_changed(&sample, time, FACTS_INTERVAL);
        }
        self.add_counters(status, event_loop, registry, time);

        self.cache.publish(time, |_| false)
    }

    fn add_counters(
        &mut self,
        status: &Status,
        event_loop: &DaemonStatus,
        registry: &Registry,
        time: Timestamp,
    ) {
        // The event loop's counters are up to a second old, so they have a time of their own.
        let has_new_counts = event_loop.time != self.counters_time;
        self.counters_time = event_loop.time;

        for (name, count) in &status.counters {
            let sample = self.counter(name, *count as f64, registry);
            if !event_loop.counters.iter().any(|(own, _)| own == name) {
                self.cache.add(&sample, time);
            } else if has_new_counts {
                self.cache.add(&sample, event_loop.time);
            } else {
                self.cache.keep(&sample);
            }
        }
    }

    fn counter(&mut self, name: &str, value: f64, registry: &Registry) -> Sample {
        if let Some(reason) = name.strip_prefix("http.refused.") {
            return Sample::labelled(&HTTP_REFUSED, [reason], value);
        }
        let define = || match name {
            // The size of the history can decrease.
            "history.rows" => MetricRef::Static(&HISTORY_ROWS),
            "history.bytes" => MetricRef::Static(&HISTORY_BYTES),
            _ => {
                let help = format!("Value of the daemon's {name} counter.");
                let metric = self_metrics::counter(name, help.into());
                let declared = registry.find(&metric.name);
                declared.map_or_else(|| metric.into(), MetricRef::Static)
            }
        };
        let metric = self.counters.entry(name.into()).or_insert_with(define);
        Sample::new(metric.clone(), value)
    }
}

/// Returns a sample for each component with a problem. Those in `failing` had one in the previous
/// round, and keep their series, so that the limit cannot resolve their alerts.
fn problems(failing: &mut BTreeSet<String>, current: &BTreeMap<String, String>) -> Vec<Sample> {
    failing.retain(|component| current.contains_key(component));
    for component in current.keys() {
        if failing.len() < COMPONENTS_MAX {
            failing.insert(component.clone());
        }
    }

    let others = (failing.len() < current.len()).then_some(OTHER_COMPONENTS);
    let mut samples = Vec::new();
    for component in failing.iter().map(String::as_str).chain(others) {
        samples.push(Sample::labelled(&PROBLEM, [component], 1.0));
    }
    samples
}

fn gauges(status: &Status) -> Vec<Sample> {
    let mut samples = vec![
        Sample::new(&UP, 1.0),
        Sample::labelled(&BUILD, [&status.version], 1.0),
        Sample::new(&UPTIME, status.uptime_seconds),
        Sample::new(&INCARNATION, status.incarnation.into()),
        Sample::new(&PERIOD, status.period_seconds),
        Sample::new(&LINKS, status.links.len() as f64),
        Sample::new(&SEEDS_WAITING, status.seeds_waiting.len() as f64),
        Sample::new(&CLOCK_LOCKED, status.clock_locked.into()),
        Sample::new(&CLOCK_ERROR, status.clock_error_seconds),
    ];
    samples.extend(status.age_mean_seconds.map(|s| Sample::new(&AGE_MEAN, s)));
    samples.extend(status.age_max_seconds.map(|s| Sample::new(&AGE_MAX, s)));

    for (state, count) in &status.nodes {
        samples.push(Sample::labelled(&NODES, [state], *count as f64));
    }
    for link in &status.links {
        if let Some(rtt) = link.rtt_seconds {
            let labels = [&link.name, &link.address, &link.role];
            samples.push(Sample::labelled(&LINK_RTT, labels, rtt));
        }
    }
    samples
}

/// Returns the facts that are also series.
fn facts(facts: &Facts, registry: &Registry) -> Vec<Sample> {
    let mut samples = Vec::new();
    for fact in facts.iter() {
        if let (Some(metric), Some(value)) = (&fact.kind.metric, fact.value.number()) {
            samples.push(Sample::new(metric, value));
        }
    }
    if facts.value("source").is_some() {
        samples.extend(replayed_identity(facts, registry));
    }
    samples
}

/// Returns the series by which dashboards list a host. A replayed trace has them only as facts.
fn replayed_identity(facts: &Facts, registry: &Registry) -> Vec<Sample> {
    let label_value = |label: &&str| {
        let fact = match *label {
            "machine" => "os.arch",
            "nodename" => "host.name",
            "release" => "os.kernel",
            "pretty_name" => "os.name",
            _ => return String::new(),
        };
        facts
            .value(fact)
            .map(ToString::to_string)
            .unwrap_or_default()
    };
    let sample = |(name, value): (&str, Option<f64>)| {
        let metric = registry.find(name)?;
        let labels: LabelValues = metric.labels.iter().map(label_value).collect();
        Some(Sample::labelled(metric, labels, value?))
    };
    let values = [
        ("node_uname_info", Some(1.0)),
        ("node_os_info", Some(1.0)),
        ("node_boot_time_seconds", facts.number("boot.time")),
    ];
    values.into_iter().filter_map(sample).collect()
}

fn memory(ledger: &peermon_api::LedgerView) -> Vec<Sample> {
    let mut samples = vec![
        Sample::new(&MEMORY_TOTAL, ledger.total_bytes as f64),
        Sample::new(&HEAP, ledger.heap_bytes as f64),
        Sample::new(&MEMORY_REFUSED, ledger.refused as f64),
    ];
    for pool in &ledger.pools {
        for (metric, value) in [
            (&POOL_USED, pool.used_bytes),
            (&POOL_LIMIT, pool.limit_bytes),
            (&POOL_REFUSED, pool.refused),
        ] {
            samples.push(Sample::labelled(metric, [&pool.name], value as f64));
        }
    }
    samples
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_of_problems_are_bounded_and_last_as_long_as_their_problems() {
        let mut failing = BTreeSet::new();
        let mut components = |current: &BTreeMap<String, String>| -> Vec<String> {
            let samples = problems(&mut failing, current);
            let labels = samples
                .iter()
                .filter_map(|sample| sample.label("component"));
            labels.map(String::from).collect()
        };
        let mut current = BTreeMap::from([("history".to_string(), "full".to_string())]);
        assert_eq!(components(&current), ["history"]);

        current.extend((0..1000).map(|i| (format!("alerts.rule.{i}"), String::new())));
        let many = components(&current);
        assert_eq!(many[COMPONENTS_MAX - 1..], ["history", OTHER_COMPONENTS]);
        assert!(components(&BTreeMap::new()).is_empty());
    }
}
