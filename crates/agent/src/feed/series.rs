//! Maps the collectors' samples to series on the bus.

use peermon_api::prometheus::series_label;
use peermon_model::{Instant, Labels, Point, Sample, Selector, Series, SeriesKey, Timestamp};
use peermon_runtime::{Bus, Producer, SeriesSpec};
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

/// Enough for a host with a thousand CPUs and as many interfaces.
const SERIES_MAX: usize = 100_000;
/// Series are registered again this often, which keeps those of infrequent collectors alive.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Remembers the series of each sample, so that most rounds build no names or labels.
pub(super) struct SeriesCache {
    bus: Arc<Bus>,
    producer: Producer,
    target: String,
    ttl: Duration,
    selectors: Option<Vec<Selector>>,
    /// By a keyed hash of the name, instance and labels. `None` if refused or not selected.
    series: HashMap<u64, Option<Arc<Series>>>,
    refresh_at: Instant,
    refused: u64,
}

impl SeriesCache {
    /// Creates a cache of the series that match `selectors`, or of all series.
    pub(super) fn new(
        bus: Arc<Bus>,
        target: String,
        period: Duration,
        selectors: Option<Vec<Selector>>,
    ) -> Self {
        SeriesCache {
            bus,
            producer: Producer {
                name: Bus::HOST.into(),
                series_max: SERIES_MAX,
            },
            target,
            ttl: (REFRESH_INTERVAL + period) * 3,
            selectors,
            series: HashMap::new(),
            refresh_at: Instant::ZERO,
            refused: 0,
        }
    }

    /// Follows a change of the node's name.
    pub(super) fn set_target(&mut self, target: String) {
        if target != self.target {
            (self.target, self.refresh_at) = (target, Instant::ZERO);
        }
    }

    /// Empties the cache if a refresh is due, and returns whether it was.
    pub(super) fn refresh(&mut self, now: Instant) -> bool {
        let is_due = now >= self.refresh_at;
        if is_due {
            self.series.clear();
            self.refresh_at = now + REFRESH_INTERVAL;
        }
        is_due
    }

    /// Returns the number of series that the bus has refused since the last call.
    pub(super) fn take_refused(&mut self) -> u64 {
        std::mem::take(&mut self.refused)
    }

    /// Converts a sample, registering its series if necessary.
    pub(super) fn point(&mut self, sample: &Sample, time: Timestamp) -> Option<Point> {
        let identity = (&sample.metric.name, &sample.instance, &sample.labels);
        let hash = self.series.hasher().hash_one(identity);
        let series = self.series.get(&hash).cloned().unwrap_or_else(|| {
            let series = self.register(sample);
            self.series.insert(hash, series.clone());
            series
        })?;
        let value = sample.value;
        value.is_finite().then_some(Point {
            series,
            time,
            value,
        })
    }

    fn register(&mut self, sample: &Sample) -> Option<Arc<Series>> {
        let metric = &*sample.metric;
        let instance = sample
            .instance
            .iter()
            .map(|instance| (series_label(metric), &**instance));
        let own = sample
            .labels
            .as_deref()
            .unwrap_or_default()
            .iter()
            .map(|(name, value)| (*name, value.as_str()));
        let labels: Labels = instance
            .chain(own)
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        let key = SeriesKey {
            target: self.target.clone(),
            metric: sample.name().into_owned(),
            labels,
        };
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
