//! The sample bus: a bounded registry of series, their latest values, and delivery to consumers.

use parking_lot::Mutex;
use peermon_api::Error;
use peermon_model::names::PUSHED_BY;
use peermon_model::{
    Kind, Metric, Point, Producer, ProducerKind, Selector, Series, SeriesId, SeriesKey, Timestamp,
    Unit,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

/// Series of all producers together.
const SERIES_MAX: usize = 200_000;
/// Batches that a consumer may fall behind by before it loses the oldest.
const BATCHES_MAX: usize = 256;
/// How long listeners cannot use a name after its last series from another producer has ended, so
/// that they cannot stand in for a target that is down.
const CLAIM_RETENTION: Duration = Duration::from_hours(24);
/// Names that are remembered in that way.
const ENDED_CLAIMS_MAX: usize = 10_000;
/// The time that consumers are given to receive the samples of a finished poll.
const DELIVERY_TIME: Duration = Duration::from_secs(1);

/// Samples that were published together.
pub type Batch = Arc<[Point]>;

/// The definition of a series.
#[derive(Clone, Debug)]
pub struct SeriesSpec {
    /// The target, metric and labels.
    pub key: SeriesKey,
    /// The base unit.
    pub unit: Unit,
    /// Gauge or counter.
    pub kind: Kind,
    /// A one-sentence description.
    pub help: Cow<'static, str>,
    /// The series ends after this long without a sample.
    pub ttl: Duration,
}

impl SeriesSpec {
    /// Defines the series of a declared metric on `target`, with one value for each of its labels.
    pub fn of(metric: &Metric, target: &str, label_values: &[&str], ttl: Duration) -> SeriesSpec {
        debug_assert_eq!(metric.labels.len(), label_values.len(), "{}", metric.name);
        let mut key = SeriesKey::new(target, &*metric.name);
        for (name, value) in metric.labels.iter().zip(label_values) {
            key = key.with_label(name, value);
        }
        SeriesSpec {
            key,
            unit: metric.unit,
            kind: metric.kind,
            help: metric.help.clone(),
            ttl,
        }
    }
}

/// A request to collect some metrics at least this often.
#[derive(Clone, PartialEq, Debug)]
pub struct Demand {
    /// The metrics.
    pub selectors: Vec<Selector>,
    /// The time between samples.
    pub interval: Duration,
}

/// Withdraws a [`Demand`] when dropped.
#[derive(Debug)]
pub struct DemandGuard(Arc<Demand>, watch::Sender<Vec<Arc<Demand>>>);

impl Drop for DemandGuard {
    fn drop(&mut self) {
        self.1
            .send_modify(|demands| demands.retain(|d| !Arc::ptr_eq(d, &self.0)));
    }
}

/// Marks a poll as finished when dropped. See [`Bus::begin_poll`].
#[derive(Debug)]
pub struct PollGuard(Arc<Poll>);

impl Drop for PollGuard {
    fn drop(&mut self) {
        self.0.finished.set(Instant::now()).ok();
    }
}

#[derive(Debug)]
struct Poll {
    time: Timestamp,
    finished: OnceLock<Instant>,
}

impl Poll {
    fn is_pending(&self) -> bool {
        let finished = self.finished.get();
        finished.is_none_or(|finished| finished.elapsed() < DELIVERY_TIME)
    }
}

/// Host samples that were measured for one [`Demand`].
#[derive(Clone, Debug)]
pub struct FastRound {
    /// The samples.
    pub points: Batch,
    /// The CPU time that measuring them took.
    pub cost: Duration,
    /// The factor by which the CPU budget lengthens the interval, or 1.
    pub slowdown: u32,
}

/// The agent's implementation of [`Bus::sample_faster`].
pub trait FastSampling: Send + Sync + std::fmt::Debug {
    /// Starts or joins a sampler.
    fn start(&self, demand: &Demand) -> Result<Option<broadcast::Receiver<FastRound>>, Error>;
}

/// Carries every sample produced on this node. It can be used from any thread.
#[derive(Debug)]
pub struct Bus {
    registry: Mutex<Registry>,
    batches: broadcast::Sender<Batch>,
    demands: watch::Sender<Vec<Arc<Demand>>>,
    polls: Mutex<Vec<Arc<Poll>>>,
    builtin: OnceLock<peermon_model::Registry>,
    sampling: OnceLock<Arc<dyn FastSampling>>,
}

#[derive(Debug, Default)]
struct Registry {
    ids: BTreeMap<SeriesKey, SeriesId>,
    entries: HashMap<SeriesId, Entry>,
    counts: HashMap<Arc<str>, usize>,
    claims: HashMap<String, Claim>,
    /// The series of listeners that end if their name is claimed, by name.
    yielding: HashMap<String, HashSet<SeriesId>>,
    next_id: u64,
}

/// A metric name that listeners may use only with a `pushed_by` label, which alert rules ignore.
#[derive(Debug)]
struct Claim {
    producer: Arc<str>,
    series: usize,
    changed: Instant,
}

/// Whether a series keeps listeners from using its name, is subject to that, or neither.
#[derive(PartialEq)]
enum Standing {
    Claims,
    Yields,
    Neutral,
}

impl Standing {
    fn of(key: &SeriesKey, producer: Option<ProducerKind>) -> Standing {
        match producer {
            _ if key.labels.contains_key(PUSHED_BY) => Standing::Neutral,
            Some(ProducerKind::Listener) => Standing::Yields,
            _ => Standing::Claims,
        }
    }
}

impl Registry {
    /// Refuses a new series that imitates another producer or exceeds a limit.
    fn admit(&self, producer: &Producer, key: &SeriesKey) -> Result<(), Error> {
        if Standing::of(key, Some(producer.kind)) == Standing::Yields
            && let Some(claim) = self.claims.get(&key.metric)
        {
            return Err(Error::Conflict(format!(
                "{} is a metric of {}; choose another name",
                key.metric, claim.producer
            )));
        }

        let node_limit = if producer.kind.is_built_in() {
            usize::MAX
        } else {
            SERIES_MAX
        };
        let count = self.counts.get(&producer.name).copied().unwrap_or(0);
        for (owner, used, limit) in [
            (&*producer.name, count, producer.series_max),
            ("this node", self.entries.len(), node_limit),
        ] {
            if used >= limit {
                return Err(Error::TooMany(format!(
                    "{owner} has reached the limit of {limit} series; use fewer label values"
                )));
            }
        }
        Ok(())
    }

    /// Counts a series that claims its name, and returns the listeners' series that must end.
    fn claim(&mut self, producer: &Producer, name: &str) -> Vec<SeriesId> {
        if let Some(claim) = self.claims.get_mut(name) {
            claim.series += 1;
            return Vec::new();
        }
        let claim = Claim {
            producer: Arc::clone(&producer.name),
            series: 1,
            changed: Instant::now(),
        };
        self.claims.insert(name.into(), claim);
        let yielding = self.yielding.get(name).into_iter().flatten();
        yielding.copied().collect()
    }

    /// Removes a series. Returns it if consumers have seen a sample of it.
    fn remove(&mut self, id: SeriesId) -> Option<Arc<Series>> {
        let Entry {
            series,
            producer,
            latest,
            ..
        } = self.entries.remove(&id)?;
        self.ids.remove(&series.key);
        self.counts.entry(producer).and_modify(|count| *count -= 1);

        let name = &series.key.metric;
        match Standing::of(&series.key, series.producer_kind()) {
            Standing::Claims => {
                if let Some(claim) = self.claims.get_mut(name) {
                    claim.series -= 1;
                    claim.changed = Instant::now();
                }
            }
            Standing::Yields => {
                if let Some(ids) = self.yielding.get_mut(name) {
                    ids.remove(&id);
                }
            }
            Standing::Neutral => {}
        }
        latest.map(|_| series)
    }

    fn forget_unused(&mut self, now: Instant) {
        self.counts.retain(|_, count| *count > 0);
        self.yielding.retain(|_, ids| !ids.is_empty());
        let mut ended = 0;
        self.claims.retain(|_, claim| {
            ended += usize::from(claim.series == 0);
            claim.series > 0 || (now - claim.changed < CLAIM_RETENTION && ended <= ENDED_CLAIMS_MAX)
        });
    }
}

#[derive(Debug)]
struct Entry {
    series: Arc<Series>,
    producer: Arc<str>,
    help: Cow<'static, str>,
    ttl: Duration,
    updated: Instant,
    latest: Option<(Timestamp, f64)>,
}

impl Entry {
    fn point(&self) -> Option<Point> {
        let (time, value) = self.latest?;
        Some(Point {
            series: Arc::clone(&self.series),
            time,
            value,
        })
    }
}

impl Default for Bus {
    fn default() -> Self {
        Bus {
            registry: Mutex::default(),
            batches: broadcast::Sender::new(BATCHES_MAX),
            demands: watch::Sender::default(),
            polls: Mutex::default(),
            builtin: OnceLock::new(),
            sampling: OnceLock::new(),
        }
    }
}

impl Bus {
    /// Connects the host's collectors. The agent calls this once, before features start.
    pub fn attach_host(&self, builtin: peermon_model::Registry, sampling: Arc<dyn FastSampling>) {
        self.builtin.set(builtin).ok();
        self.sampling.set(sampling).ok();
    }

    /// Returns the definitions of all built-in metrics, including those that this host lacks.
    pub fn builtin(&self) -> &peermon_model::Registry {
        self.builtin
            .get_or_init(|| peermon_model::Registry::new([]))
    }

    /// Measures host metrics more often than their collectors normally run, until the receiver is
    /// dropped. Returns `None` if [`Bus::demand`] is enough.
    ///
    /// Other consumers do not receive these samples, because rates over short intervals are noisy.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooMany`] if too many different demands are being sampled.
    pub fn sample_faster(
        &self,
        demand: &Demand,
    ) -> Result<Option<broadcast::Receiver<FastRound>>, Error> {
        self.sampling
            .get()
            .map_or(Ok(None), |sampling| sampling.start(demand))
    }

    /// Returns the series with this key, creating it if necessary. A series that has ended must be
    /// registered again.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Conflict`] if another producer owns the series, or if a listener uses the
    /// name of another kind of producer's metric without a `pushed_by` label. Returns
    /// [`Error::TooMany`] if the producer or the node is at its limit.
    pub fn register(&self, producer: &Producer, spec: SeriesSpec) -> Result<Arc<Series>, Error> {
        let registry = &mut *self.registry.lock();
        let standing = Standing::of(&spec.key, Some(producer.kind));
        let mut displaced = Vec::new();
        if let Some(entry) = registry
            .ids
            .get(&spec.key)
            .and_then(|id| registry.entries.get_mut(id))
        {
            if entry.producer == producer.name {
                entry.ttl = spec.ttl;
                entry.updated = Instant::now();
                return Ok(Arc::clone(&entry.series));
            }
            // Whoever came first, the host's series belong to the host.
            let owner = entry.series.producer_kind();
            let is_displaced = (producer.kind.is_built_in()
                && !owner.is_some_and(ProducerKind::is_built_in))
                || (standing == Standing::Claims && owner == Some(ProducerKind::Listener));
            if !is_displaced {
                return Err(Error::Conflict(format!(
                    "{} belongs to {}; choose another name or add a label",
                    spec.key, entry.producer
                )));
            }
            displaced.push(entry.series.id);
        }
        registry.admit(producer, &spec.key)?;

        registry.next_id += 1;
        let id = SeriesId(registry.next_id);
        match standing {
            Standing::Claims => displaced.extend(registry.claim(producer, &spec.key.metric)),
            Standing::Yields => {
                let name = spec.key.metric.clone();
                registry.yielding.entry(name).or_default().insert(id);
            }
            Standing::Neutral => {}
        }
        self.end(registry, displaced);

        let series = Arc::new(Series {
            id,
            key: spec.key,
            unit: spec.unit,
            kind: spec.kind,
            producer: Some(producer.clone()),
        });
        let entry = Entry {
            series: Arc::clone(&series),
            producer: Arc::clone(&producer.name),
            help: spec.help,
            ttl: spec.ttl,
            updated: Instant::now(),
            latest: None,
        };
        *registry
            .counts
            .entry(Arc::clone(&producer.name))
            .or_default() += 1;
        registry.ids.insert(series.key.clone(), id);
        registry.entries.insert(id, entry);
        Ok(series)
    }

    /// Records newly measured samples and sends them to all consumers. Times are rounded down to
    /// the millisecond, and a [`Point::end`] removes its series.
    ///
    /// Returns the samples that were not published because their series had already ended.
    pub fn publish(&self, mut points: Vec<Point>) -> Vec<Point> {
        let now = Instant::now();
        let mut registry = self.registry.lock();
        let mut refused = Vec::new();
        points.retain_mut(|point| {
            point.time = point.time.whole_millis();
            if point.is_end() {
                return registry.remove(point.series.id).is_some();
            }
            let Some(entry) = registry.entries.get_mut(&point.series.id) else {
                refused.push(point.clone());
                return false;
            };
            entry.updated = now;
            entry.latest = Some((point.time, point.value));
            true
        });
        self.batches.send(points.into()).ok();
        refused
    }

    /// Announces that samples with this time may be published until the guard is dropped. Exports
    /// wait for them, so a poll that can take more than a second must call this.
    pub fn begin_poll(&self, time: Timestamp) -> PollGuard {
        let poll = Arc::new(Poll {
            time: time.whole_millis(),
            finished: OnceLock::new(),
        });
        self.polls.lock().push(Arc::clone(&poll));
        PollGuard(poll)
    }

    /// Returns the time of the oldest poll whose samples consumers may not have received yet.
    pub fn oldest_poll(&self) -> Option<Timestamp> {
        let polls = self.polls.lock();
        let pending = polls.iter().filter(|poll| poll.is_pending());
        pending.map(|poll| poll.time).min()
    }

    /// Receives every batch published from now on. Each series ends with a [`Point::end`].
    pub fn subscribe(&self) -> broadcast::Receiver<Batch> {
        self.batches.subscribe()
    }

    /// Returns the latest sample of each series that matches any selector, sorted by key.
    pub fn select(&self, selectors: &[Selector]) -> Vec<Point> {
        let mut points = self.latest(|_| true);
        // Patterns can be slow, so they must not hold up producers.
        points.retain(|point| selectors.iter().any(|s| s.matches(&point.series.key)));
        points
    }

    /// Returns the latest sample of each series that `keep` accepts, sorted by key.
    pub fn latest(&self, keep: impl Fn(&Series) -> bool) -> Vec<Point> {
        let registry = self.registry.lock();
        let entries = registry.ids.values().map(|id| &registry.entries[id]);
        entries
            .filter(|entry| keep(&entry.series))
            .filter_map(Entry::point)
            .collect()
    }

    /// Returns whether the series is still registered.
    pub fn contains(&self, id: SeriesId) -> bool {
        self.registry.lock().entries.contains_key(&id)
    }

    /// Returns the description of a series.
    pub fn help(&self, id: SeriesId) -> Option<Cow<'static, str>> {
        Some(self.registry.lock().entries.get(&id)?.help.clone())
    }

    /// Ends expired series. The agent calls this about once a second.
    pub fn expire(&self) {
        self.polls.lock().retain(|poll| poll.is_pending());

        let now = Instant::now();
        let registry = &mut *self.registry.lock();
        let expired = registry.entries.values();
        let expired = expired.filter(|entry| now - entry.updated > entry.ttl);
        let expired = expired.map(|entry| entry.series.id).collect();
        self.end(registry, expired);
        registry.forget_unused(now);
    }

    fn end(&self, registry: &mut Registry, ids: Vec<SeriesId>) {
        let time = crate::now().whole_millis();
        let ended = ids.into_iter().filter_map(|id| registry.remove(id));
        let markers: Batch = ended.map(|series| Point::end(series, time)).collect();
        if !markers.is_empty() {
            self.batches.send(markers).ok();
        }
    }

    /// Makes collectors meet `demand` until the guard is dropped, down to their normal interval.
    pub fn demand(&self, demand: Demand) -> DemandGuard {
        let demand = Arc::new(demand);
        self.demands
            .send_modify(|demands| demands.push(Arc::clone(&demand)));
        DemandGuard(demand, self.demands.clone())
    }

    /// Returns the current demands and notifications of changes.
    pub fn demands(&self) -> watch::Receiver<Vec<Arc<Demand>>> {
        self.demands.subscribe()
    }
}
