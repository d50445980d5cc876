//! The sample bus: a bounded registry of series, their latest values, and delivery to consumers.

mod frame;
mod queue;
mod quota;
mod registry;

pub use frame::Frame;
pub use queue::BatchReceiver;
pub use quota::Share;

use crate::{Alias, Position};
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_model::Principal;
use peermon_model::memory::Ledger;
use peermon_model::{Kind, LabelSet, Metric, Point, Selector, Series, SeriesId, SeriesKey, Unit};
use queue::Queue;
use registry::Registry;
use std::borrow::Cow;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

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
    /// See [`Series::has_own_time`].
    pub has_own_time: bool,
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
            has_own_time: false,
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
    /// Batches are sent while `registry` is locked, so that they have the order of its changes.
    queue: Mutex<Queue>,
    memory: Ledger,
    started: Instant,
    demands: watch::Sender<Vec<Arc<Demand>>>,
    builtin: OnceLock<peermon_model::Registry>,
    sampling: OnceLock<Arc<dyn FastSampling>>,
}

impl Default for Bus {
    fn default() -> Self {
        Bus::new(Ledger::default())
    }
}

impl Bus {
    /// The bytes that the ledger counts for a series with a few short labels.
    pub const SERIES_BYTES: usize = quota::WEIGHT_MIN * quota::BYTES_PER_WEIGHT;

    /// Creates a bus without series, whose series and batches draw on `memory`.
    pub fn new(memory: Ledger) -> Bus {
        Bus {
            registry: Mutex::new(Registry::new(&memory)),
            queue: Mutex::new(Queue::new(&memory)),
            memory,
            started: Instant::now(),
            demands: watch::Sender::default(),
            builtin: OnceLock::new(),
            sampling: OnceLock::new(),
        }
    }

    /// Returns the memory ledger.
    pub fn memory(&self) -> &Ledger {
        &self.memory
    }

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
    /// [`Error::TooMany`] if the producer or the node is at its limit, or if the producer creates
    /// new series too fast. A series that returns within minutes of its end is not new.
    pub fn register(&self, producer: &Principal, spec: SeriesSpec) -> Result<Arc<Series>, Error> {
        self.register_within(producer, quota::series_max(producer), spec)
    }

    /// Like [`Bus::register`], for a source, whose limit is one of its options. A series that is
    /// registered within `usize::MAX` counts only towards the node's memory.
    ///
    /// # Errors
    ///
    /// See [`Bus::register`].
    pub fn register_within(
        &self,
        producer: &Principal,
        series_max: usize,
        spec: SeriesSpec,
    ) -> Result<Arc<Series>, Error> {
        let share = Share {
            producer: producer.clone(),
            target: 0,
        };
        self.register_in(&share, series_max, spec)
    }

    /// Like [`Bus::register_within`], for one of several targets, which each have their own limits.
    ///
    /// # Errors
    ///
    /// See [`Bus::register`].
    pub fn register_in(
        &self,
        share: &Share,
        series_max: usize,
        spec: SeriesSpec,
    ) -> Result<Arc<Series>, Error> {
        LabelSet::check(&spec.key.labels).map_err(|error| Error::TooMany(error.to_string()))?;
        let registry = &mut *self.registry.lock();
        let series = registry.register(share, series_max, spec, self.now())?;
        self.announce_ended(registry);
        Ok(series)
    }

    /// Lets [`Bus::recall`] find a series until it ends, or gets another alias.
    pub fn set_alias(&self, id: SeriesId, alias: Alias) {
        self.registry.lock().set_alias(id, alias);
    }

    /// Has the effect of registering the series with this alias again. Returns it and the time of its latest sample, or
    /// `None` if no live series has the alias.
    pub fn recall(
        &self,
        alias: Alias,
        ttl: Duration,
    ) -> Option<(Arc<Series>, Option<peermon_model::Timestamp>)> {
        self.registry.lock().recall(alias, ttl, self.now())
    }

    /// Charges a target for having `count` series, whose keys and help texts take `bytes`, before it
    /// collects and registers them. That includes those it has, and replaces its previous reservation.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooMany`] if the node has no room. A smaller reservation never fails.
    pub fn reserve(&self, share: &Share, count: usize, bytes: usize) -> Result<(), Error> {
        self.registry
            .lock()
            .quotas
            .reserve(share, count, bytes, self.now())
    }

    /// Keeps series alive for `ttl` without a sample. Returns those that have already ended.
    pub fn renew(&self, mut ids: Vec<SeriesId>, ttl: Duration) -> Vec<SeriesId> {
        let (mut registry, now) = (self.registry.lock(), self.now());
        ids.retain(|id| !registry.renew(*id, ttl, now));
        ids
    }

    /// Records newly measured samples and sends them to all consumers. Times are rounded down to
    /// the millisecond, and a [`Point::end`] removes its series.
    ///
    /// Returns the samples that were not published because their series had already ended.
    pub fn publish(&self, points: Vec<Point>) -> Vec<Point> {
        self.publish_batch(&mut points.into())
    }

    /// Like [`Bus::publish`], for the samples of a frame, which is then ready for the next ones.
    pub fn publish_frame(&self, frame: &mut Frame) -> Vec<Point> {
        let mut batch = frame.take_batch();
        let refused = self.publish_batch(&mut batch);
        frame.set_layout(batch);
        refused
    }

    /// Leaves in `batch` what the consumers get.
    fn publish_batch(&self, batch: &mut Batch) -> Vec<Point> {
        let mut registry = self.registry.lock();
        let now = self.now();
        let mut position = Position::default();
        let mut refused = Vec::new();
        let mut omitted = Vec::new();
        for (index, point) in Arc::make_mut(batch).iter_mut().enumerate() {
            point.time = point.time.whole_millis();
            if point.is_end() {
                if registry.remove(point.series.id, now).is_none() {
                    omitted.push(index);
                }
            } else if !registry.record(point, &mut position, now) {
                refused.push(point.clone());
                omitted.push(index);
            }
        }

        if !omitted.is_empty() {
            let kept = (0..batch.len()).filter(|index| omitted.binary_search(index).is_err());
            *batch = kept.map(|index| batch[index].clone()).collect();
        }
        self.queue.lock().send(Arc::clone(batch));
        refused
    }

    /// Makes a sample that an earlier run has published the latest one of its series. Consumers do not get it again.
    pub fn restore(&self, point: &Point) {
        let mut registry = self.registry.lock();
        registry.record(point, &mut Position::default(), self.now());
    }

    /// Returns how long a series lasts without another sample, unless it has ended.
    pub fn time_left(&self, id: SeriesId) -> Option<Duration> {
        self.registry.lock().time_left(id, self.now())
    }

    /// Ends series that only another node or an earlier run has published, by sending a marker for
    /// each to the consumers. Their IDs are ignored. A key that is live on this node is left alone.
    pub fn end_foreign(&self, ends: impl IntoIterator<Item = (Series, peermon_model::Timestamp)>) {
        let mut registry = self.registry.lock();
        let markers = ends
            .into_iter()
            .filter_map(|(series, time)| Some(Point::end(registry.unregistered(series)?, time)));
        self.queue.lock().send(markers.collect());
    }

    /// Receives every batch published from now on. Each series ends with a [`Point::end`].
    pub fn subscribe(&self) -> BatchReceiver {
        self.queue.lock().subscribe()
    }

    /// Counts the batches that have been sent to the consumers.
    pub fn batches_sent(&self) -> u64 {
        self.queue.lock().sent
    }

    /// Returns the latest sample of each series that matches any selector, sorted by key.
    ///
    /// It reads only the series whose names have the selectors' names or prefixes.
    pub fn select(&self, selectors: &[Selector]) -> Vec<Point> {
        let mut points = self.registry.lock().candidates(selectors);
        // Patterns can be slow, so they must not hold up producers.
        points.retain(|point| selectors.iter().any(|s| s.matches(&point.series.key)));
        sorted_by_target(points)
    }

    /// Returns the latest sample of each series that `keep` accepts, sorted by key.
    ///
    /// It reads all series, so prefer [`Bus::select`].
    pub fn latest(&self, keep: impl Fn(&Series) -> bool) -> Vec<Point> {
        let points = self.registry.lock().latest(keep);
        sorted_by_target(points)
    }

    /// Calls `visit` with each series and the time between its last two samples. It must not use the bus.
    pub fn for_each_interval(&self, visit: impl FnMut(&Series, Option<Duration>)) {
        self.registry.lock().for_each_interval(visit);
    }

    /// Returns the first `count` metric names in order.
    pub fn names(&self, count: usize) -> Vec<String> {
        self.registry.lock().names().take(count).cloned().collect()
    }

    /// Returns whether the series is still registered.
    pub fn contains(&self, id: SeriesId) -> bool {
        self.registry.lock().contains(id)
    }

    /// Returns the time of the latest sample of a series, unless it has ended.
    pub fn latest_time(&self, id: SeriesId) -> Option<peermon_model::Timestamp> {
        self.registry.lock().latest_time(id)
    }

    /// Returns the description of a series.
    pub fn help(&self, id: SeriesId) -> Option<Cow<'static, str>> {
        self.registry.lock().help(id)
    }

    /// Ends expired series. The agent calls this about once a second.
    pub fn expire(&self) {
        let registry = &mut *self.registry.lock();
        registry.expire(self.now());
        self.announce_ended(registry);
    }

    /// Describes whose series the node's limit or the rate limit has recently refused.
    pub(crate) fn problem(&self) -> Option<String> {
        self.registry.lock().quotas.problem(self.now())
    }

    /// Returns how many series those limits have refused, by the name of the counter.
    pub(crate) fn counters(&self) -> [(&'static str, u64); 2] {
        let quotas = &self.registry.lock().quotas;
        [
            ("series.refused.full", quotas.refused_full),
            ("series.refused.rate", quotas.refused_rate),
        ]
    }

    fn announce_ended(&self, registry: &mut Registry) {
        let ended = registry.take_ended();
        if !ended.is_empty() {
            let time = crate::now().whole_millis();
            let markers = ended.into_iter().map(|series| Point::end(series, time));
            self.queue.lock().send(markers.collect());
        }
    }

    fn now(&self) -> peermon_model::Instant {
        peermon_model::Instant::ZERO + self.started.elapsed()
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

/// Sorts samples by key, given that they are sorted by name and then by key.
fn sorted_by_target(mut points: Vec<Point>) -> Vec<Point> {
    points.sort_by(|a, b| a.series.key.target.cmp(&b.series.key.target));
    points
}
