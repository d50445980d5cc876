//! Keeps the bus's series in step with rounds of samples.

use indexmap::IndexMap;
use peermon_model::{
    Instant, LabelValues, Metric, MetricRef, Point, Principal, Sample, Selector, Series, SeriesId,
    SeriesKey, Timestamp,
};
use peermon_runtime::{Bus, SeriesSpec};
use std::collections::{HashMap, HashSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

/// A series that has had no sample for this long is renewed, and one that was refused is tried again.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// Remembers the series of each sample, so that most rounds neither build nor hash names and labels.
///
/// A round is one call of [`begin`](Self::begin), one call for each sample, and one call of
/// [`publish`](Self::publish) or [`take_points`](Self::take_points).
pub(crate) struct SeriesCache {
    registrar: Registrar,
    known: IndexMap<Identity, Known>,
    /// The position in `known` after the previous sample. Most samples keep their order.
    next: usize,
    round: u64,
    now: Instant,
    points: Vec<Point>,
    /// The series to renew at the end of the round, and those of a former name of the node.
    idle: Vec<SeriesId>,
    former: Vec<Arc<Series>>,
}

/// The metric and labels of a sample. Comparing them usually compares only addresses.
struct Identity(MetricRef, LabelValues);

struct Known {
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
    pub(crate) fn new(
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
            known: IndexMap::new(),
            next: 0,
            idle: Vec::new(),
            former: Vec::new(),
            round: 0,
            now: Instant::ZERO,
            points: Vec::new(),
        }
    }

    /// Starts a round on the node `target`. `period` is the expected time until the next one.
    pub(crate) fn begin(&mut self, now: Instant, target: &str, period: Duration) {
        self.round += 1;
        self.now = now;
        self.registrar.ttl = (RENEW_INTERVAL + period) * 3;
        self.next = 0;
        if self.registrar.target != target {
            self.registrar.target = target.into();
            let known = self.known.drain(..);
            self.former
                .extend(known.filter_map(|(_, known)| known.series));
        }
    }

    /// Adds a sample that was measured at `time`.
    pub(crate) fn add(&mut self, sample: &Sample, time: Timestamp) {
        self.add_if(sample, time, |_| true);
    }

    /// Adds a sample if its value has changed, or if its last point is at least `age_max` old.
    pub(crate) fn add_changed(&mut self, sample: &Sample, time: Timestamp, age_max: Duration) {
        let now = self.now;
        self.add_if(sample, time, |latest| {
            latest.is_none_or(|(added, value)| {
                value.to_bits() != sample.value.to_bits() || now.since(added) >= age_max
            })
        });
    }

    /// Keeps the series of a sample alive, without a new point.
    pub(crate) fn keep(&mut self, sample: &Sample) {
        self.add_if(sample, Timestamp::default(), |_| false);
    }

    /// Publishes the round, and ends the series that it lacks. Those of a metric that `is_unknown`
    /// are left to expire instead.
    ///
    /// Returns the number of series that the bus has refused.
    pub(crate) fn publish(&mut self, time: Timestamp, is_unknown: impl Fn(&Metric) -> bool) -> u64 {
        let mut points = std::mem::take(&mut self.points);
        self.renew_idle();
        points.extend(self.former.drain(..).map(|series| Point::end(series, time)));
        self.known.retain(|Identity(metric, _), known| {
            let is_kept = known.round == self.round
                || (self.now.since(known.renewed) < self.registrar.ttl && is_unknown(metric));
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
    pub(crate) fn take_points(&mut self) -> Vec<Point> {
        self.renew_idle();
        self.former.clear();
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
        let index = self.find(sample);
        self.next = index + 1;
        let (registrar, known) = (&mut self.registrar, &mut self.known[index]);
        if std::mem::replace(&mut known.round, self.round) == self.round {
            return;
        }

        if self.now.since(known.renewed) >= RENEW_INTERVAL {
            known.renewed = self.now;
            match &known.series {
                Some(series) => self.idle.push(series.id),
                None => {
                    known.series =
                        registrar.register(&sample.metric, sample.key(&registrar.target));
                }
            }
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

    /// Returns the position of a sample's series, which is registered if it is new.
    fn find(&mut self, sample: &Sample) -> usize {
        let expected = self.known.get_index(self.next);
        if expected.is_some_and(|(identity, _)| identity.is(&sample.metric, &sample.labels)) {
            return self.next;
        }

        let registrar = &mut self.registrar;
        let entry = self
            .known
            .entry(Identity(sample.metric.clone(), sample.labels.clone()));
        let index = entry.index();
        entry.or_insert_with(|| Known {
            series: registrar.register(&sample.metric, sample.key(&registrar.target)),
            round: 0,
            renewed: self.now,
            latest: None,
        });
        index
    }

    /// Keeps the series without recent samples alive, and registers those again that have ended.
    fn renew_idle(&mut self) {
        let idle = std::mem::take(&mut self.idle);
        let ended = HashSet::<_>::from_iter(self.registrar.bus.renew(idle, self.registrar.ttl));
        if ended.is_empty() {
            return;
        }
        for (Identity(metric, _), known) in &mut self.known {
            // One with a new point is registered when the bus refuses that.
            let has_point = known.latest.is_some_and(|(added, _)| added == self.now);
            if let Some(old) = known
                .series
                .take_if(|old| !has_point && ended.contains(&old.id))
            {
                known.series = self.registrar.register(metric, old.key.clone());
                known.latest = None;
            }
        }
    }

    /// Publishes points whose series the bus had already ended.
    fn republish(&mut self, refused: Vec<Point>) {
        let mut refused: HashMap<_, _> = refused.into_iter().map(|p| (p.series.id, p)).collect();
        let mut points = Vec::new();
        for (Identity(metric, _), known) in &mut self.known {
            let id = known.series.as_ref().map(|series| series.id);
            if let Some(point) = id.and_then(|id| refused.remove(&id)) {
                let key = point.series.key.clone();
                known.series = self.registrar.register(metric, key);
                points.extend(known.series.clone().map(|series| Point { series, ..point }));
            }
        }
        self.registrar.refused += self.registrar.bus.publish(points).len() as u64;
    }
}

impl Identity {
    fn is(&self, metric: &Metric, labels: &LabelValues) -> bool {
        (self.0.is(metric) || self.0.name == metric.name) && self.1 == *labels
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Identity) -> bool {
        self.is(&other.0, &other.1)
    }
}

impl Eq for Identity {}

impl Hash for Identity {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.0.name, &self.1).hash(state);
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
            has_own_time: false,
            help: metric.help.clone(),
            ttl: self.ttl,
        };
        self.bus
            .register(&self.producer, spec)
            .inspect_err(|_| self.refused += 1)
            .ok()
    }
}
