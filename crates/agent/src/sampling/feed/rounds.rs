//! Publishes the collectors' rounds.

use crate::sampling::series_cache::SeriesCache;
use peermon_collector::{COLLECTORS, ScheduledBy, changes_rarely};
use peermon_model::Principal;
use peermon_model::{CollectorReport, Instant, Kind, Metric, MetricRef, Sample, Samples, vitals};
use peermon_runtime::Bus;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// Time after which an unchanged limit or state is published again. It is well within the lookback
/// of queries, and just under a multiple of the collectors' intervals.
const UNCHANGED_INTERVAL: Duration = Duration::from_secs(55);

pub(super) struct RoundPublisher {
    bus: Arc<Bus>,
    cache: SeriesCache,
    /// The collector of each built-in metric, by metric name.
    collectors: HashMap<&'static str, &'static str>,
    /// The collectors that report their own success and duration.
    built_in: HashSet<&'static str>,
    /// The counters of self-scheduled collectors, with the collector's name.
    repeated_counters: Vec<(&'static Metric, &'static str)>,
}

impl RoundPublisher {
    pub(super) fn new(bus: Arc<Bus>) -> Self {
        let mut collectors = HashMap::new();
        let mut repeated_counters = Vec::new();
        for entry in COLLECTORS {
            for metric in entry.metrics {
                collectors.insert(&*metric.name, entry.name);
                if entry.scheduled_by == ScheduledBy::Collector && metric.kind == Kind::Counter {
                    repeated_counters.push((*metric, entry.name));
                }
            }
        }
        collectors.extend(
            crate::sampling::ebpf::METRICS
                .iter()
                .map(|m| (&*m.name, "ebpf")),
        );

        RoundPublisher {
            cache: SeriesCache::new(Arc::clone(&bus), Principal::Host, None),
            bus,
            collectors,
            built_in: COLLECTORS.iter().map(|entry| entry.name).collect(),
            repeated_counters,
        }
    }

    /// Publishes what is new in a round of the node `target`, and ends the series that are gone.
    /// Returns the number of series that the bus has refused.
    pub(super) fn publish(
        &mut self,
        now: Instant,
        target: &str,
        period: Duration,
        round: &Samples,
    ) -> u64 {
        self.cache.begin(now, target, period);
        for (index, sample) in round.list.iter().enumerate() {
            match (round.reused.contains(&index), sample.metric.kind) {
                // An old value with a new time would distort the rate.
                (true, Kind::Counter) => self.cache.keep(sample),
                // The round that measured it may have been lost.
                (true, Kind::Gauge) => self.cache.add_changed(sample, round.time, Duration::MAX),
                (false, _)
                    if !sample.metric.labels.is_empty() && changes_rarely(&sample.metric) =>
                {
                    self.cache
                        .add_changed(sample, round.time, UNCHANGED_INTERVAL);
                }
                (false, _) => match self.repeat_limit(sample, round) {
                    Some(limit) => self.cache.add_changed(sample, round.time, limit),
                    None => self.cache.add(sample, round.time),
                },
            }
        }

        let reports = round.reports.iter();
        let reports = reports.filter(|report| !self.built_in.contains(report.collector));
        let statuses = reports.flat_map(|report| status(&self.bus, report));
        for sample in statuses.chain(health(round)) {
            self.cache.add(&sample, round.time);
        }

        // A failed run says nothing about which devices exist.
        self.cache.publish(round.time, |metric| {
            let collector = self.collectors.get(&*metric.name).copied();
            let report = collector.and_then(|name| find_report(round, name));
            report.is_some_and(|report| report.failure.is_some())
        })
    }

    /// Returns the time after which an unchanged value has certainly been measured again, if the
    /// sample is a counter that its collector repeats between measurements.
    fn repeat_limit(&self, sample: &Sample, round: &Samples) -> Option<Duration> {
        let mut counters = self.repeated_counters.iter();
        let (_, collector) = counters.find(|(metric, _)| sample.metric.is(metric))?;
        Some(2 * find_report(round, collector)?.interval)
    }
}

fn find_report<'a>(round: &'a Samples, collector: &str) -> Option<&'a CollectorReport> {
    round.reports.iter().find(|r| r.collector == collector)
}

/// Returns the success and duration of a source that does not report them itself, such as eBPF.
fn status(bus: &Bus, report: &CollectorReport) -> Vec<Sample> {
    let success = f64::from(report.failure.is_none());
    let seconds = report.duration.as_secs_f64();
    let sample = |(name, value)| {
        let metric = bus.builtin().find(name)?;
        Some(Sample::labelled(metric, [report.collector], value))
    };
    let values = [
        ("node_scrape_collector_success", success),
        ("node_scrape_collector_duration_seconds", seconds),
    ];
    values.into_iter().filter_map(sample).collect()
}

/// Returns the `health` vital, which no collector provides.
fn health(round: &Samples) -> Option<Sample> {
    let mut samples = round.list.iter();
    let score = samples.rfind(|sample| sample.metric.name == "peermon_health_score_ratio")?;
    let working = round.reports.iter().filter(|r| r.failure.is_none());
    let working = working.count() as f64 / round.reports.len().max(1) as f64;
    let metric = MetricRef::Static(&vitals::find("health")?.metric);
    Some(Sample::new(metric, score.value.min(working)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Point, Registry, Timestamp};
    use peermon_runtime::BatchReceiver;

    const RECEIVED: &str = "node_network_receive_bytes_total";
    const MTU: &str = "node_network_mtu_bytes";

    struct Host {
        publisher: RoundPublisher,
        batches: BatchReceiver,
        name: &'static str,
        second: u64,
    }

    impl Host {
        fn new() -> Host {
            let bus = Arc::new(Bus::default());
            Host {
                batches: bus.subscribe(),
                publisher: RoundPublisher::new(bus),
                name: "a",
                second: 0,
            }
        }

        /// Publishes a round one second after the last, and describes the resulting points.
        fn publish(&mut self, mut round: Samples) -> Vec<String> {
            self.second += 1;
            round.time = Timestamp::from_seconds(self.second as f64);
            let now = Instant::from_millis(self.second * 1000);
            let period = Duration::from_secs(1);
            assert_eq!(self.publisher.publish(now, self.name, period, &round), 0);

            let mut points = Vec::new();
            while let Ok(batch) = self.batches.try_recv() {
                assert!(batch.iter().all(|point| point.time == round.time));
                points.extend(batch.iter().map(describe));
            }
            points
        }
    }

    fn describe(point: &Point) -> String {
        let key = &point.series.key;
        let subject = format!("{}/{}", key.target, key.label("device"));
        match point.is_end() {
            true => format!("{subject} end"),
            false => format!("{subject} {}", point.value),
        }
    }

    /// Returns a round in which the collector of `name` reports one value for each device.
    fn round(name: &str, values: &[(&str, f64)]) -> Samples {
        let registry = Registry::new(peermon_collector::metric_lists());
        let metric = registry.find(name).expect("a built-in metric");
        let mut collectors = COLLECTORS.iter();
        let entry = collectors.find(|entry| entry.metrics.contains(&metric));
        let sample = |&(device, value): &(&str, f64)| {
            let labels = metric.labels.iter().map(|_| device);
            Sample::labelled(metric, peermon_model::LabelValues::from_iter(labels), value)
        };
        Samples {
            list: values.iter().map(sample).collect(),
            reports: vec![CollectorReport {
                collector: entry.expect("a collector").name,
                duration: Duration::ZERO,
                interval: Duration::from_secs(2),
                failure: None,
                ..CollectorReport::default()
            }],
            ..Samples::default()
        }
    }

    fn reused(round: Samples) -> Samples {
        let reused = 0..round.list.len();
        Samples { reused, ..round }
    }

    #[test]
    fn a_series_ends_when_a_successful_run_lacks_it() {
        let mut host = Host::new();
        let both = round(MTU, &[("x", f64::NAN), ("y", f64::INFINITY)]);
        assert_eq!(host.publish(both), ["a/x NaN", "a/y inf"]);

        let mut failed = round(MTU, &[]);
        failed.reports[0].failure = Some("timed out".into());
        assert!(host.publish(failed).is_empty());

        let one = round(MTU, &[("x", 1.0)]);
        assert_eq!(host.publish(one.clone()), ["a/x 1", "a/y end"]);
        host.name = "b";
        assert_eq!(host.publish(reused(one)), ["b/x 1", "a/x end"]);
    }

    #[test]
    fn reused_samples_keep_their_series_without_new_points() {
        for name in [RECEIVED, MTU] {
            let mut host = Host::new();
            let round = round(name, &[("x", 5.0)]);
            assert_eq!(host.publish(round.clone()), ["a/x 5"]);
            for _ in 0..60 {
                assert!(host.publish(reused(round.clone())).is_empty());
            }
        }
    }

    #[test]
    fn a_self_scheduled_counter_is_published_when_it_was_measured() {
        let mut host = Host::new();
        let counts = [1.0, 1.0, 2.0, 2.0, 2.0, 2.0, 2.0].map(|value| {
            let round = round("peermon_cpu_throttles_total", &[("", value)]);
            host.publish(round).len()
        });
        assert_eq!(counts, [1, 0, 1, 0, 0, 0, 1]);
    }

    #[test]
    fn a_sample_of_an_expired_series_is_not_lost() {
        let mut host = Host::new();
        host.publish(round(RECEIVED, &[("x", 1.0)]));
        let bus = Arc::clone(&host.publisher.bus);
        let series = bus.latest(|_| true).remove(0).series;
        bus.publish(vec![Point::end(series, Timestamp::from_seconds(2.0))]);

        let points = host.publish(round(RECEIVED, &[("x", 2.0)]));
        assert_eq!(points, ["a/x end", "a/x 2"]);
    }
}
