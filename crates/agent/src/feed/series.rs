//! Keeps the bus's series in step with rounds of samples.

use peermon_model::Principal;
use peermon_model::{
    Instant, Metric, MetricRef, Point, Sample, Selector, Series, SeriesKey, Timestamp,
};
use peermon_runtime::{Bus, SeriesSpec};
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

/// A series that has had no sample for this long is registered again, which keeps it alive.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// Remembers the series of each sample, so that most rounds build no names or labels.
///
/// A round is one call of [`begin`](Self::begin), one call for each sample, and one call of
/// [`publish`](Self::publish) or [`take_points`](Self::take_points).
pub(super) struct SeriesCache {
    registrar: Registrar,
    /// By a keyed hash of the name and label values.
    known: HashMap<u64, Known>,
    round: u64,
    now: Instant,
    points: Vec<Point>,
}

struct Known {
    metric: MetricRef,
    /// `None` if refused or not selected.
    series: Option<Arc<Series>>,
    /// The last round that had this sample.
    round: u64,
    /// When the bus last heard of the series.
    renewed: Instant,
    /// When the last point was added, and its value.
    latest: Option<(Instant, f64)>,
}

struct Registrar {
    bus: Arc<Bus>,
    producer: Principal,
    target: String,
    ttl: Duration,
    selectors: Option<Vec<Selector>>,
    refused: u64,
}

impl SeriesCache {
    /// Creates a cache of the series that match `selectors`, or of all series.
    pub(super) fn new(
        bus: Arc<Bus>,
        producer: Principal,
        selectors: Option<Vec<Selector>>,
    ) -> Self {
        SeriesCache {
            registrar: Registrar {
                bus,
                producer,
                target: String::new(),
                ttl: Duration::ZERO,
                selectors,
                refused: 0,
            },
            known: HashMap::new(),
            round: 0,
            now: Instant::ZERO,
            points: Vec::new(),
        }
    }

    /// Starts a round on the node `target`. `period` is the expected time until the next one.
    pub(super) fn begin(&mut self, now: Instant, target: &str, period: Duration) {
        self.round += 1;
        self.now = now;
        self.registrar.ttl = (RENEW_INTERVAL + period) * 3;
        target.clone_into(&mut self.registrar.target);
    }

    /// Adds a sample that was measured at `time`.
    pub(super) fn add(&mut self, sample: &Sample, time: Timestamp) {
        self.add_if(sample, time, |_| true);
    }

    /// Adds a sample if its value has changed, or if its last point is at least `age_max` old.
    pub(super) fn add_changed(&mut self, sample: &Sample, time: Timestamp, age_max: Duration) {
        let now = self.now;
        self.add_if(sample, time, |latest| {
            latest.is_none_or(|(added, value)| {
                value.to_bits() != sample.value.to_bits() || now.since(added) >= age_max
            })
        });
    }

    /// Keeps the series of a sample alive, without a new point.
    pub(super) fn keep(&mut self, sample: &Sample) {
        self.add_if(sample, Timestamp::default(), |_| false);
    }

    /// Publishes the round, and ends the series that it lacks. Those of a metric that `is_unknown`
    /// are left to expire instead.
    ///
    /// Returns the number of series that the bus has refused.
    pub(super) fn publish(&mut self, time: Timestamp, is_unknown: impl Fn(&Metric) -> bool) -> u64 {
        let mut points = std::mem::take(&mut self.points);
        self.known.retain(|_, known| {
            let is_kept = known.round == self.round
                || (self.now.since(known.renewed) < self.registrar.ttl
                    && is_unknown(&known.metric));
            if !is_kept {
                points.extend(known.series.take().map(|series| Point::end(series, time)));
            }
            is_kept
        });
        self.known.shrink_to(2 * self.known.len());

        let refused = self.registrar.bus.publish(points);
        if !refused.is_empty() {
            self.republish(refused);
        }
        std::mem::take(&mut self.registrar.refused)
    }

    /// Returns the round instead of publishing it.
    pub(super) fn take_points(&mut self) -> Vec<Point> {
        self.known.retain(|_, known| known.round == self.round);
        std::mem::take(&mut self.points)
    }

    /// Adds a point if `is_due`, which is given the time and value of the previous one.
    fn add_if(
        &mut self,
        sample: &Sample,
        time: Timestamp,
        is_due: impl FnOnce(Option<(Instant, f64)>) -> bool,
    ) {
        let registrar = &mut self.registrar;
        // The target is included so that the series of a former node name end.
        let identity = (&registrar.target, &sample.metric.name, &sample.labels);
        let hash = self.known.hasher().hash_one(identity);
        let known = self.known.entry(hash).or_insert_with(|| Known {
            metric: sample.metric.clone(),
            series: registrar.register(&sample.metric, sample.key(&registrar.target)),
            round: 0,
            renewed: self.now,
            latest: None,
        });
        if known.round == self.round {
            return;
        }
        known.round = self.round;

        if self.now.since(known.renewed) >= RENEW_INTERVAL {
            let series = registrar.register(&sample.metric, sample.key(&registrar.target));
            if series.as_ref().map(|s| s.id) != known.series.as_ref().map(|s| s.id) {
                known.latest = None;
            }
            known.series = series;
            known.renewed = self.now;
        }

        if let Some(series) = known.series.as_ref().filter(|_| is_due(known.latest)) {
            self.points.push(Point {
                series: Arc::clone(series),
                time,
                value: sample.value,
            });
            known.latest = Some((self.now, sample.value));
            // The bus does not hear of the points of a selective cache.
            if registrar.selectors.is_none() {
                known.renewed = self.now;
            }
        }
    }

    /// Publishes points whose series the bus had already ended.
    fn republish(&mut self, refused: Vec<Point>) {
        let mut refused: HashMap<_, _> = refused.into_iter().map(|p| (p.series.id, p)).collect();
        let mut points = Vec::new();
        for known in self.known.values_mut() {
            let id = known.series.as_ref().map(|series| series.id);
            if let Some(point) = id.and_then(|id| refused.remove(&id)) {
                let key = point.series.key.clone();
                known.series = self.registrar.register(&known.metric, key);
                points.extend(known.series.clone().map(|series| Point { series, ..point }));
            }
        }
        self.registrar.refused += self.registrar.bus.publish(points).len() as u64;
    }
}

impl Registrar {
    fn register(&mut self, metric: &Metric, key: SeriesKey) -> Option<Arc<Series>> {
        if let Some(selectors) = &self.selectors
            && !selectors.iter().any(|selector| selector.matches(&key))
        {
            return None;
        }

        let spec = SeriesSpec {
            key,
            unit: metric.unit,
            kind: metric.kind,
            help: metric.help.clone(),
            ttl: self.ttl,
        };
        self.bus
            .register(&self.producer, spec)
            .inspect_err(|_| self.refused += 1)
            .ok()
    }
}
