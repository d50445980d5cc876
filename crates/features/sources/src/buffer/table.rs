//! A set of series, from their first sample to their end on the bus.

use super::value::{Baseline, Previous, RECENT, State, Update};
use super::{Warnings, one_line};
use crate::sample::Sample;
use crate::spec::Spec;
use peermon_api::Error;
use peermon_model::names::PUSHED_BY;
use peermon_model::{
    Kind, Point, Producer, ProducerKind, Series, SeriesKey, Timestamp, Unit, labels_bytes,
};
use peermon_runtime::{Bus, SeriesSpec};
use std::borrow::Cow;
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The least time between two samples of a series.
pub(super) const RESOLUTION: Duration = Duration::from_millis(1);
/// The least time from a counter's baseline to its increase.
const LEAD_MIN: Duration = Duration::from_secs(1);
/// A counter that was idle for this long repeats its value before an increase, so that a rule's
/// window has both.
const IDLE_MIN: Duration = Duration::from_secs(5);
/// A time that precedes a series' last sample by more than this means that the clock was set back.
const CLOCK_STEP_MIN: Duration = Duration::from_mins(3);
/// The mean memory of a series' labels at `series_max`, which is enough for about 20 of them.
const MEAN_LABELS_BYTES_MAX: usize = 4 << 10;
/// Lets a source with a low `series_max` have some series with very many labels.
const LABELS_BYTES_BASE: usize = 1 << 20;
/// The ended series that a listener remembers for each live one that it may have. Each takes about
/// 100 bytes.
const ENDED_PER_SERIES: usize = 4;

/// Series of one producer.
pub(crate) struct Table {
    entries: HashMap<SeriesKey, Entry>,
    /// The last values of a listener's ended series, by the hash of their keys.
    ended: HashMap<u64, Ended>,
    /// Whether a gauge that a sender may still add to was removed from `ended`.
    has_forgotten_gauge: bool,
    /// What counts towards the limits: a listener's series, or those of the current poll.
    used: Usage,
    series_max: usize,
    registrar: Registrar,
}

/// The latest sample of a series.
pub(crate) struct Entry {
    pub(crate) unit: Unit,
    help: Cow<'static, str>,
    state: State,
    /// The time of the sample, or `None` for that of its publication.
    time: Option<Timestamp>,
    /// The value to publish before the sample.
    baseline: Option<Baseline>,
    /// When the sample was published, or `None` if it is waiting.
    published: Option<Instant>,
    /// Whether the series ends after this sample.
    is_final: bool,
    /// The time of the last point that was published with this key.
    last: Timestamp,
    /// The earliest time of the next sample.
    earliest: Timestamp,
    registered: Option<Arc<Series>>,
    /// The increase per second between a counter's last two samples.
    increase: Option<f64>,
}

struct Ended {
    state: State,
    time: Timestamp,
}

#[derive(Default)]
struct Usage {
    series: usize,
    labels_bytes: usize,
}

/// Registers series on the bus.
struct Registrar {
    producer: Producer,
    source: String,
    /// Expires only if the source stops without ending its series.
    ttl: Duration,
}

impl Table {
    pub(super) fn new(spec: &Spec, kind: ProducerKind, series_max: usize) -> Table {
        let producer = Producer {
            kind,
            name: format!("source {}", spec.name).into(),
            // The table applies the limit, so that it can report the sample that exceeds it.
            series_max: usize::MAX,
        };
        Table {
            entries: HashMap::new(),
            ended: HashMap::new(),
            has_forgotten_gauge: false,
            used: Usage::default(),
            series_max,
            registrar: Registrar {
                producer,
                source: spec.name.clone(),
                ttl: spec.ttl + spec.interval * 4 + spec.timeout,
            },
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&SeriesKey, &Entry)> {
        self.entries.iter()
    }

    /// Removes and returns all series, sorted by key. It is for a source without a bus.
    pub(crate) fn take_all(&mut self) -> Vec<(SeriesKey, Entry)> {
        self.used = Usage::default();
        let mut entries: Vec<_> = self.entries.drain().collect();
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        entries
    }

    pub(super) fn contains(&self, key: &SeriesKey) -> bool {
        self.entries.contains_key(key)
    }

    /// Fails if a sample of this series would exceed a limit.
    pub(super) fn check_room(&self, key: &SeriesKey) -> Result<(), String> {
        let limit = self.series_max;
        let bytes_max = LABELS_BYTES_BASE + limit * MEAN_LABELS_BYTES_MAX;
        let is_full = self.used.series >= limit || self.used.labels_bytes >= bytes_max;
        if !is_full || self.is_counted(self.entries.get(key)) {
            return Ok(());
        }
        let exceeded = if self.used.series >= limit {
            format!("{limit} series")
        } else {
            format!("{} MiB of labels", bytes_max >> 20)
        };
        Err(format!(
            "more than {exceeded}, at {:.60}; use `drop` or raise `series_max`",
            key.metric
        ))
    }

    /// Applies the value of a sample, or returns why it is refused.
    pub(super) fn record(
        &mut self,
        key: SeriesKey,
        sample: Sample,
        update: Update,
        warnings: &mut Warnings,
    ) -> Result<(), String> {
        let skipped = |problem| format!("skipped \"{:.60}\": {problem}", key.metric);
        let entry = self.entries.get(&key);
        let is_counted = self.is_counted(entry);
        let hash = entry.is_none().then(|| self.hash(&key));
        let ended = hash.and_then(|hash| self.ended.get(&hash));
        let previous = match (entry, ended) {
            _ if is_counted && !self.is_listener() => {
                return Err(skipped("it repeats an earlier series"));
            }
            _ if !self.is_listener() => Previous::Nothing,
            (Some(entry), _) => Previous::Live(&entry.state),
            (None, Some(ended)) => Previous::Ended(&ended.state),
            (None, None) => Previous::Nothing,
        };

        let change = (update.apply(previous, sample.kind, sample.value)).map_err(skipped)?;
        if let Some(warning) = change.warning {
            warnings.add(&format!("{:.60}: {warning}", key.metric));
        }
        let is_relative = matches!((update, sample.kind), (Update::Add(_), Kind::Gauge));
        if is_relative && matches!(previous, Previous::Nothing) && self.has_forgotten_gauge {
            warnings.add(&format!(
                "{:.60} may have had an earlier value, but changes from 0; send an absolute value",
                key.metric
            ));
        }

        if !is_counted {
            self.used.series += 1;
            self.used.labels_bytes += labels_bytes(&key.labels);
        }
        let ended = hash.and_then(|hash| self.ended.remove(&hash));
        let entry = self.entries.entry(key).or_insert_with(|| Entry {
            unit: sample.unit,
            help: match sample.help {
                Cow::Owned(help) => one_line(&help).into(),
                help => help,
            },
            state: change.state,
            time: None,
            baseline: None,
            published: None,
            is_final: false,
            last: ended.map(|ended| ended.time).unwrap_or_default(),
            earliest: Timestamp::default(),
            registered: None,
            increase: None,
        });
        entry.set(change.state, change.baseline, sample.time);
        Ok(())
    }

    /// Ends a series after its waiting sample, if it has one.
    pub(super) fn end(&mut self, key: &SeriesKey) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.is_final = true;
        }
    }

    /// Ends the series that have had no sample for `ttl`, and publishes the waiting samples.
    pub(super) fn publish(
        &mut self,
        bus: &Bus,
        time: Timestamp,
        ttl: Duration,
        warnings: &mut Warnings,
    ) {
        let time = time.whole_millis();
        let now = Instant::now();
        let expired = self.entries.extract_if(|_, entry| {
            (entry.published).is_some_and(|then| entry.is_final || now - then >= ttl)
        });
        let expired = expired.collect();
        self.remove(bus, expired, time, warnings);

        let mut points = Vec::new();
        let refused = self.entries.extract_if(|key, entry| {
            if entry.published.is_some() {
                return false;
            }
            let is_new = entry.registered.is_none();
            let Some(series) = self.registrar.register(bus, key, entry, warnings) else {
                return true;
            };
            entry.take_points(&series, time, is_new, &mut points);
            false
        });
        let refused = refused.collect();
        self.send(bus, points, warnings);
        self.remove(bus, refused, time, warnings);
        if !self.is_listener() {
            self.used = Usage::default();
        }
    }

    /// Ends all series at `time`, or else directly after their last samples.
    pub(super) fn withdraw(&mut self, bus: &Bus, time: Option<Timestamp>) {
        let end = |(_, mut entry): (SeriesKey, Entry)| entry.end(time.unwrap_or(entry.last));
        let markers = self.take_all().into_iter().filter_map(end);
        publish_any(bus, markers.collect());
    }

    /// Publishes samples. The bus may have ended their series, which are then registered again.
    fn send(&mut self, bus: &Bus, points: Vec<Point>, warnings: &mut Warnings) {
        let mut retries = Vec::new();
        for point in publish_any(bus, points) {
            let mut key = point.series.key.clone();
            key.labels.remove(PUSHED_BY);
            if let Some(entry) = self.entries.get_mut(&key) {
                entry.registered.take_if(|s| s.id == point.series.id);
                let series = self.registrar.register(bus, &key, entry, warnings);
                retries.extend(series.map(|series| Point { series, ..point }));
            }
        }
        for point in publish_any(bus, retries) {
            let name = &point.series.key.metric;
            warnings.add(&format!("another producer has taken {name:.60}"));
        }
    }

    /// Ends series that have been taken out of `entries`.
    fn remove(
        &mut self,
        bus: &Bus,
        entries: Vec<(SeriesKey, Entry)>,
        time: Timestamp,
        warnings: &mut Warnings,
    ) {
        let mut markers = Vec::new();
        for (key, mut entry) in entries {
            markers.extend(entry.end(time));
            if self.is_listener() {
                self.used.series -= 1;
                self.used.labels_bytes -= labels_bytes(&key.labels);
                self.remember(&key, &entry, warnings);
            }
        }
        publish_any(bus, markers);
    }

    fn remember(&mut self, key: &SeriesKey, entry: &Entry, warnings: &mut Warnings) {
        if !entry.state.is_base && entry.state.kind != Kind::Counter {
            return;
        }
        if self.ended.len() >= self.series_max * ENDED_PER_SERIES {
            self.forget_older_half(warnings);
        }
        let ended = Ended {
            state: entry.state,
            time: entry.last,
        };
        self.ended.insert(self.hash(key), ended);
    }

    fn forget_older_half(&mut self, warnings: &mut Warnings) {
        let mut oldest: Vec<_> = self.ended.iter().map(|(h, e)| (e.time, *h)).collect();
        oldest.sort_unstable();
        oldest.truncate(oldest.len() / 2);

        let mut bases = 0;
        for (_, hash) in oldest {
            if let Some(ended) = self.ended.remove(&hash).filter(|e| e.state.is_base) {
                bases += 1;
                self.has_forgotten_gauge |= ended.state.kind == Kind::Gauge;
            }
        }
        if bases > 0 {
            warnings.add(&format!(
                "forgot the values of {bases} idle series, which will start from 0; use fewer \
                 label values or raise `series_max`"
            ));
        }
    }

    fn is_counted(&self, entry: Option<&Entry>) -> bool {
        entry.is_some_and(|entry| self.is_listener() || entry.published.is_none())
    }

    fn is_listener(&self) -> bool {
        self.registrar.producer.kind == ProducerKind::Listener
    }

    /// The hash has a random key, so a sender cannot cause collisions.
    fn hash(&self, key: &SeriesKey) -> u64 {
        self.entries.hasher().hash_one(key)
    }
}

impl Entry {
    pub(crate) fn kind(&self) -> Kind {
        self.state.kind
    }

    pub(crate) fn value(&self) -> f64 {
        self.state.value
    }

    /// Returns the value of a gauge, or the rate of a counter, if it is finite.
    pub(crate) fn rate(&self) -> Option<f64> {
        let rate = match self.kind() {
            Kind::Counter => self.increase,
            Kind::Gauge => Some(self.value()),
        };
        rate.filter(|rate| rate.is_finite())
    }

    fn set(&mut self, state: State, baseline: Option<Baseline>, time: Option<Timestamp>) {
        if let Some(time) = time.filter(|_| self.published.is_some()) {
            let increase = (state.value - self.value()) / time.since(self.last).as_secs_f64();
            self.increase = (increase >= 0.0).then_some(increase);
        }
        // A waiting sample has already decided whether it needs the value before it.
        let is_waiting = self.published.is_none();
        if let Some(baseline) = baseline.filter(|b| !(is_waiting && b.is_repetition)) {
            self.baseline = Some(baseline);
        }
        self.state = state;
        self.time = time;
        self.published = None;
        self.is_final = false;
    }

    /// Adds the baseline and the sample to `points`. The sample may have to wait for the next call.
    fn take_points(
        &mut self,
        series: &Arc<Series>,
        now: Timestamp,
        is_new: bool,
        points: &mut Vec<Point>,
    ) {
        let time = self.time.unwrap_or(now);
        if let Some(baseline) = self.baseline.take() {
            let start = time - baseline.lead.clamp(LEAD_MIN, RECENT);
            if !baseline.is_repetition || (time - baseline.lead).since(self.last) >= IDLE_MIN {
                points.push(self.point(series, start, baseline.value));
                self.earliest = self.last + LEAD_MIN;
                // Those who read only the latest values must also see the start of a new series.
                if is_new || self.earliest > now {
                    return;
                }
            }
        }
        let earliest = std::mem::take(&mut self.earliest);
        points.push(self.point(series, time.max(earliest), self.value()));
        self.published = Some(Instant::now());
    }

    fn end(&mut self, time: Timestamp) -> Option<Point> {
        let series = self.registered.take()?;
        Some(Point::end(series, self.advance(time)))
    }

    fn point(&mut self, series: &Arc<Series>, time: Timestamp, value: f64) -> Point {
        Point {
            series: Arc::clone(series),
            time: self.advance(time),
            value,
        }
    }

    /// Returns the time of the next point, which is `time` unless that is not after the last one.
    fn advance(&mut self, time: Timestamp) -> Timestamp {
        let time = time.whole_millis();
        self.last = if self.last.since(time) < CLOCK_STEP_MIN {
            time.max(self.last + RESOLUTION)
        } else {
            time
        };
        self.last
    }
}

impl Registrar {
    /// Returns the series of an entry, or warns why it cannot have one.
    fn register(
        &self,
        bus: &Bus,
        key: &SeriesKey,
        entry: &mut Entry,
        warnings: &mut Warnings,
    ) -> Option<Arc<Series>> {
        if entry.registered.is_none() {
            let result = match bus.register(&self.producer, self.spec(key.clone(), entry)) {
                Err(Error::Conflict(_)) if self.producer.kind == ProducerKind::Listener => {
                    let key = key.clone().with_label(PUSHED_BY, &self.source);
                    bus.register(&self.producer, self.spec(key, entry))
                }
                result => result,
            };
            entry.registered = result.inspect_err(|e| warnings.add(&e.to_string())).ok();
        }

        let series = entry.registered.clone()?;
        if series.key.labels.contains_key(PUSHED_BY) {
            warnings.add(&format!(
                "{:.60} is also a metric of another producer, so it gets the label {PUSHED_BY} and \
                 alert rules ignore it; choose another name",
                key.metric
            ));
        }
        Some(series)
    }

    fn spec(&self, key: SeriesKey, entry: &Entry) -> SeriesSpec {
        SeriesSpec {
            key,
            unit: entry.unit,
            kind: entry.kind(),
            help: match &*entry.help {
                "" => "Reported by a source.".into(),
                _ => entry.help.clone(),
            },
            ttl: self.ttl,
        }
    }
}

/// Like [`Bus::publish`], but does not wake the consumers for nothing.
fn publish_any(bus: &Bus, points: Vec<Point>) -> Vec<Point> {
    if points.is_empty() {
        return points;
    }
    bus.publish(points)
}
