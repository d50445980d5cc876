//! The sample bus: a bounded registry of series, their latest values, and delivery to consumers.

use parking_lot::Mutex;
use peermon_api::Error;
use peermon_model::{Kind, Point, Selector, Series, SeriesId, SeriesKey, Timestamp, Unit};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

/// Series of all producers together.
const SERIES_MAX: usize = 200_000;
/// Batches that a consumer may fall behind by before it loses the oldest.
const BATCHES_MAX: usize = 256;

/// Samples that were published together.
pub type Batch = Arc<[Point]>;

/// The owner of a set of series, such as the host's collectors or one user.
#[derive(Clone, Debug)]
pub struct Producer {
    /// A unique name, used in errors.
    pub name: Arc<str>,
    /// The number of series that it may have at once.
    pub series_max: usize,
}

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
    /// The series is removed after this long without a sample.
    pub ttl: Duration,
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
    batches: broadcast::Sender<Batch>,
    demands: watch::Sender<Vec<Arc<Demand>>>,
    builtin: OnceLock<peermon_model::Registry>,
    sampling: OnceLock<Arc<dyn FastSampling>>,
}

#[derive(Debug, Default)]
struct Registry {
    ids: BTreeMap<SeriesKey, SeriesId>,
    entries: HashMap<SeriesId, Entry>,
    counts: HashMap<Arc<str>, usize>,
    next_id: u64,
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
            builtin: OnceLock::new(),
            sampling: OnceLock::new(),
        }
    }
}

impl Bus {
    /// The name of the producer of the host's own metrics.
    pub const HOST: &'static str = "the host";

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

    /// Returns the series with this key, creating it if necessary. A series that has expired must
    /// be registered again.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Conflict`] if another producer owns the series, and [`Error::TooMany`] if
    /// the producer or the node is at its limit.
    pub fn register(&self, producer: &Producer, spec: SeriesSpec) -> Result<Arc<Series>, Error> {
        let registry = &mut *self.registry.lock();
        if let Some(entry) = registry
            .ids
            .get(&spec.key)
            .and_then(|id| registry.entries.get_mut(id))
        {
            if entry.producer != producer.name {
                return Err(Error::Conflict(format!(
                    "{} belongs to {}; choose another name or add a label",
                    spec.key, entry.producer
                )));
            }
            (entry.ttl, entry.updated) = (spec.ttl, Instant::now());
            return Ok(Arc::clone(&entry.series));
        }

        // Other producers must not crowd out the host's metrics.
        let node_limit = if &*producer.name == Bus::HOST {
            usize::MAX
        } else {
            SERIES_MAX
        };
        let count = registry
            .counts
            .entry(Arc::clone(&producer.name))
            .or_default();
        for (owner, used, limit) in [
            (&*producer.name, *count, producer.series_max),
            ("this node", registry.entries.len(), node_limit),
        ] {
            if used >= limit {
                return Err(Error::TooMany(format!(
                    "{owner} has reached the limit of {limit} series; use fewer label values"
                )));
            }
        }

        *count += 1;
        registry.next_id += 1;
        let SeriesSpec {
            key,
            unit,
            kind,
            help,
            ttl,
        } = spec;
        let id = SeriesId(registry.next_id);
        registry.ids.insert(key.clone(), id);
        let series = Arc::new(Series {
            id,
            key,
            unit,
            kind,
        });
        let entry = Entry {
            series: Arc::clone(&series),
            producer: Arc::clone(&producer.name),
            help,
            ttl,
            updated: Instant::now(),
            latest: None,
        };
        registry.entries.insert(id, entry);
        Ok(series)
    }

    /// Records newly measured samples and sends them to all consumers.
    pub fn publish(&self, points: Vec<Point>) {
        let now = Instant::now();
        let mut registry = self.registry.lock();
        for point in &points {
            if let Some(entry) = registry.entries.get_mut(&point.series.id) {
                (entry.updated, entry.latest) = (now, Some((point.time, point.value)));
            }
        }
        self.batches.send(points.into()).ok();
    }

    /// Receives every batch published from now on.
    pub fn subscribe(&self) -> broadcast::Receiver<Batch> {
        self.batches.subscribe()
    }

    /// Returns the latest sample of each series that matches any selector, sorted by key.
    pub fn latest(&self, selectors: &[Selector]) -> Vec<Point> {
        let registry = self.registry.lock();
        let matching = registry
            .ids
            .iter()
            .filter(|(key, _)| selectors.iter().any(|s| s.matches(key)));
        matching
            .filter_map(|(_, id)| registry.entries.get(id)?.point())
            .collect()
    }

    /// Returns the latest sample of each series that `keep` accepts, except the host's own, sorted
    /// by key.
    pub fn published(&self, keep: impl Fn(&SeriesKey) -> bool) -> Vec<Point> {
        let registry = self.registry.lock();
        let matching = registry.ids.iter().filter(|(key, _)| keep(key));
        matching
            .filter_map(|(_, id)| registry.entries.get(id))
            .filter(|entry| &*entry.producer != Bus::HOST)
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

    /// Removes expired series. The agent calls this about once a second.
    pub fn expire(&self) {
        let now = Instant::now();
        let Registry {
            ids,
            entries,
            counts,
            ..
        } = &mut *self.registry.lock();
        for (_, entry) in entries.extract_if(|_, entry| now - entry.updated > entry.ttl) {
            ids.remove(&entry.series.key);
            counts.entry(entry.producer).and_modify(|count| *count -= 1);
        }
        counts.retain(|_, count| *count > 0);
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
