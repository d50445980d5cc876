//! A set of series, from their first sample to their end on the bus.

use super::value::{Baseline, Previous, RECENT, State, Update};
use super::{Warnings, one_line};
use crate::definition::spec::Spec;
use crate::error::Refusal;
use crate::polling::sample::Sample;
use foldhash::fast::FixedState;
use indexmap::IndexMap;
use peermon_api::Error;
use peermon_model::Principal;
use peermon_model::names::PUSHED_BY;
use peermon_model::{Kind, Point, Series, SeriesKey, Timestamp, Unit, rendezvous};
use peermon_runtime::{Alias, Aliases, Bus, Frame, Position, SeriesSpec, Share};
use std::borrow::Cow;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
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
/// The mean size of a series' labels at `series_max`, which is enough for about 20 of them.
const MEAN_LABELS_BYTES_MAX: usize = 1 << 10;
/// Lets a source with a low `series_max` have some series with very many labels.
const LABELS_BYTES_BASE: usize = 1 << 20;
/// The ended series that a listener remembers for each live one that it may have. Each takes about
/// 100 bytes.
const ENDED_PER_SERIES: usize = 4;
/// How long a sample with its own time is the value of its series.
const LOOKBACK: Duration = Duration::from_millis(peermon_promql::LOOKBACK.unsigned_abs());
/// The samples that a listener keeps between two publications, besides the latest one of each series. One series gets
/// no more than [`RESOLUTION`] allows.
const EARLIER_MAX: usize = 20_000;
const EARLIER_PER_SERIES_MAX: usize = 999;
const DEFAULT_HELP: &str = "Reported by a source.";

/// Stands for the key of a series within one [`Table`]. The hash function has a random key, so a
/// sender cannot cause collisions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct KeyHash(u64);

/// Series of one producer.
pub(crate) struct Table {
    /// Series are registered and published in this order. Consumers allocate their state in it too,
    /// so they all read memory sequentially.
    entries: IndexMap<KeyHash, Entry, FixedState>,
    /// Makes each [`KeyHash`]. The maps then need no slow hash function of their own.
    hasher: RandomState,
    position: Position,
    /// How the senders have written the labels of a listener's series.
    aliases: Aliases<KeyHash>,
    /// The unpublished samples that precede those in `entries`, oldest first. In a poll, each counts as a series.
    earlier: HashMap<KeyHash, Vec<(Timestamp, f64)>, FixedState>,
    /// Whether a series with its own times also ends when a poll lacks it.
    tracks_staleness: bool,
    /// The last values of a listener's ended series.
    ended: HashMap<KeyHash, Ended, FixedState>,
    /// The help text of the newest series, which the next one is likely to share.
    help: Arc<str>,
    /// Whether a gauge that a sender may still add to was removed from `ended`.
    has_forgotten_gauge: bool,
    /// What counts towards the limits: a listener's series, or those of the current poll.
    used: Usage,
    series_max: usize,
    registrar: Registrar,
    /// Is charged for each series before it is added, unless it is one of the daemon's reports.
    bus: Option<Arc<Bus>>,
    /// Whether the bus may still count series that are not registered.
    has_reserved: bool,
}

/// The latest sample of a series.
pub(crate) struct Entry {
    identity: Identity,
    /// What the series counts towards [`Usage::labels_bytes`].
    labels_bytes: u32,
    pub(crate) unit: Unit,
    kind: Kind,
    help: Arc<str>,
    value: f64,
    /// The time of the sample, or `None` for that of its publication.
    time: Option<Timestamp>,
    /// When the sample was published, or `None` if it is waiting.
    published: Option<Instant>,
    /// Whether the series ends after this sample.
    is_final: bool,
    /// See [`Sample::has_own_time`].
    has_own_time: bool,
    /// The time of the last point that was published with this key.
    pub(super) last: Timestamp,
    /// The increase per second between a counter's last two samples.
    increase: Option<f64>,
    /// `None` for a polled series, whose samples do not depend on each other.
    running: Option<Box<Running>>,
}

/// Holds the key of a series once.
enum Identity {
    New(Box<SeriesKey>),
    Registered(Arc<Series>),
}

/// What connects the samples of a listener's series.
struct Running {
    state: State,
    /// The value to publish before the sample.
    baseline: Option<Baseline>,
    /// The earliest time of the next sample.
    earliest: Timestamp,
}

struct Ended {
    state: State,
    time: Timestamp,
}

#[derive(Default)]
struct Usage {
    series: usize,
    /// With the names and help texts.
    labels_bytes: usize,
    /// A listener's samples in [`Table::earlier`].
    earlier: usize,
    /// The series of a poll for which the node had no room.
    refused: usize,
}

/// Registers series on the bus.
struct Registrar {
    share: Share,
    /// The source's own limit, from which the rate of its new series follows.
    series_max: usize,
    source: String,
    /// Expires only if the source stops without ending its series.
    ttl: Duration,
}

/// Collects the points of a poll into one batch, so that the consumers wake once.
pub(super) struct Outbox<'a> {
    bus: &'a Bus,
    points: &'a mut Frame,
    /// The samples whose series the bus had ended.
    refused: Vec<Point>,
}

impl Table {
    pub(super) fn new(
        spec: &Spec,
        producer: Principal,
        series_max: usize,
        bus: Option<Arc<Bus>>,
    ) -> Table {
        // The reports have their own share, so that a target at its limit still has `up`.
        let identity = (&spec.instance, &spec.job, &spec.labels, bus.is_some());
        let target = rendezvous::hash(&format!("{identity:?}"));
        Table {
            bus,
            has_reserved: false,
            entries: IndexMap::default(),
            hasher: RandomState::new(),
            aliases: Aliases::default(),
            position: Position::default(),
            earlier: HashMap::default(),
            tracks_staleness: spec
                .scrape
                .is_some_and(|scrape| scrape.track_timestamps_staleness),
            ended: HashMap::default(),
            help: DEFAULT_HELP.into(),
            has_forgotten_gauge: false,
            used: Usage::default(),
            series_max,
            registrar: Registrar {
                share: Share { producer, target },
                series_max,
                source: spec.name.clone(),
                ttl: spec.ttl + spec.interval * 4 + spec.timeout,
            },
        }
    }

    /// Takes the series of another table. Those that the next poll lacks then end.
    pub(super) fn inherit(&mut self, other: &mut Table) {
        other.discard_waiting();
        self.entries = std::mem::take(&mut other.entries);
        self.hasher = std::mem::take(&mut other.hasher);
    }

    /// Forgets the samples of the current poll.
    pub(super) fn discard_waiting(&mut self) {
        self.earlier.clear();
        let now = Instant::now();
        self.entries.retain(|_, entry| {
            let is_known = entry.published.is_some() || entry.series().is_some();
            entry.published.get_or_insert(now);
            is_known
        });
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&SeriesKey, &Entry)> {
        self.entries.values().map(|entry| (entry.key(), entry))
    }

    /// Lists the series that have a sample to publish.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (&KeyHash, &Entry)> {
        self.entries
            .iter()
            .filter(|(_, entry)| entry.published.is_none())
    }

    /// Returns a number that is the same for the same waiting series.
    pub(super) fn waiting_digest(&self) -> u64 {
        self.waiting().fold(0, |digest, (hash, _)| digest ^ hash.0)
    }

    /// Removes and returns all series, sorted by key.
    pub(crate) fn take_all(&mut self) -> Vec<Entry> {
        self.used = Usage::default();
        self.aliases = Aliases::default();
        let mut entries = Vec::from_iter(std::mem::take(&mut self.entries).into_values());
        entries.sort_unstable_by(|a, b| a.key().cmp(b.key()));
        entries
    }

    pub(super) fn hash(&self, key: &SeriesKey) -> KeyHash {
        KeyHash(self.hasher.hash_one(key))
    }

    /// Lets [`Table::recall`] find a series until it ends, or gets another alias.
    pub(super) fn set_alias(&mut self, hash: KeyHash, alias: Alias) {
        if self.contains(hash) {
            self.aliases.insert(alias, hash);
        }
    }

    /// Returns the series with this alias, once it has been published.
    pub(super) fn recall(&self, alias: Alias) -> Option<(KeyHash, Arc<Series>)> {
        let hash = self.aliases.get(alias)?;
        Some((hash, Arc::clone(self.entries.get(&hash)?.series()?)))
    }

    pub(super) fn contains(&self, hash: KeyHash) -> bool {
        self.entries.contains_key(&hash)
    }

    /// Fails if a sample of this series would exceed a limit.
    pub(super) fn check_room(&self, key: &SeriesKey, hash: KeyHash) -> Result<(), Refusal> {
        if !self.is_full() || self.is_counted(self.entries.get(&hash)) {
            return Ok(());
        }
        let limit = self.series_max;
        let exceeded = if self.used.series + self.used.refused >= limit {
            format!("{limit} series")
        } else {
            format!("{} MiB of labels", self.labels_bytes_max() >> 20)
        };
        Err(Refusal::Limit(format!(
            "more than {exceeded}, at {:.60}; use `drop` or raise `series_max`",
            key.metric
        )))
    }

    /// Sets the value of a polled series. Returns `false` if that takes [`Table::record`], because
    /// the series is unknown, repeated or beyond a limit.
    pub(super) fn set_known(
        &mut self,
        hash: KeyHash,
        value: f64,
        time: Option<Timestamp>,
        is_own_time: bool,
    ) -> bool {
        if self.is_full() || self.is_listener() {
            return false;
        }
        let entry = self.position.find(&mut self.entries, &hash);
        let Some(entry) = entry.filter(|entry| entry.published.is_some()) else {
            return false;
        };
        self.used.series += 1;
        self.used.labels_bytes += entry.labels_bytes as usize;
        entry.set(value, time);
        entry.has_own_time = is_own_time;
        true
    }

    /// Applies the value of a sample, or returns why it is refused.
    pub(super) fn record(
        &mut self,
        key: Cow<'_, SeriesKey>,
        hash: KeyHash,
        sample: &Sample,
        update: Update,
        warnings: &mut Warnings,
    ) -> Result<(), Refusal> {
        let skipped = |problem: &str| Refusal::invalid(&key.metric, problem);
        let entry = self.entries.get(&hash);
        let is_counted = self.is_counted(entry);
        if is_counted && !self.is_listener() {
            let waiting = entry.filter(|entry| {
                entry.has_own_time && sample.has_own_time && entry.time < sample.time
            });
            let waiting = waiting.and_then(|entry| Some((entry.time?, entry.value)));
            let waiting = waiting.ok_or_else(|| skipped("it repeats an earlier series"))?;
            if self.is_full() {
                return Err(Refusal::Limit(format!(
                    "{:.60} has too many samples; raise `series_max`",
                    key.metric
                )));
            }
            self.used.labels_bytes += self.reserve(&key, &sample.help)?;
            self.used.series += 1;
            self.earlier.entry(hash).or_default().push(waiting);
        }
        let entry = self.entries.get(&hash);
        let running = entry.and_then(|entry| entry.running.as_ref());
        let previous = match (running, self.ended.get(&hash)) {
            (Some(running), _) => Previous::Live(&running.state),
            (None, Some(ended)) => Previous::Ended(&ended.state),
            (None, None) => Previous::Nothing,
        };

        if update.repeats(previous) {
            return Ok(());
        }
        let change = update
            .apply(previous, sample.kind, sample.value)
            .map_err(|error| Refusal::invalid(&key.metric, error))?;
        if let Some(warning) = change.warning {
            warnings.add(&format!("{:.60}: {warning}", key.metric));
        }
        let is_relative = update.is_change() && sample.kind == Kind::Gauge;
        if is_relative && matches!(previous, Previous::Nothing) && self.has_forgotten_gauge {
            warnings.add(&format!(
                "{:.60} may have had an earlier value, but changes from 0; send an absolute value",
                key.metric
            ));
        }

        let labels_bytes = match entry {
            Some(entry) => entry.labels_bytes as usize,
            None => self.reserve(&key, &sample.help)?,
        };
        if !is_counted {
            self.used.series += 1;
            self.used.labels_bytes += labels_bytes;
        }
        let is_listener = self.is_listener();
        let overflow = (is_listener
            && !update.is_change()
            && !self.keep_waiting(hash, sample))
        .then(|| {
            skipped(
                "it has over 1000 samples a second, or the source 20000; only the latest is kept",
            )
        });
        let ended = self.ended.remove(&hash);
        let entry = self.entries.entry(hash).or_insert_with(|| Entry {
            identity: Identity::New(Box::new(key.into_owned())),
            labels_bytes: labels_bytes as u32,
            unit: sample.unit,
            kind: sample.kind,
            help: Arc::clone(&self.help),
            value: change.state.value,
            time: None,
            published: None,
            is_final: false,
            has_own_time: false,
            last: ended.map(|ended| ended.time).unwrap_or_default(),
            increase: None,
            running: None,
        });
        if is_listener {
            entry.set_running(change.state, change.baseline);
        }
        entry.set(change.state.value, sample.time);
        entry.has_own_time = sample.has_own_time;
        overflow.map_or(Ok(()), Err)
    }

    /// Keeps a listener's unpublished sample that `next` is about to replace. Returns `false` if there is no room for it.
    fn keep_waiting(&mut self, hash: KeyHash, next: &Sample) -> bool {
        let waiting = self.entries.get(&hash).filter(|entry| {
            let is_repeat = next.time.is_some()
                && (entry.time, entry.value.to_bits()) == (next.time, next.value.to_bits());
            // A counter that begins stays at its baseline for a second.
            let has_baseline = entry.running.as_ref().is_some_and(|r| r.baseline.is_some());
            entry.published.is_none() && !is_repeat && !has_baseline
        });
        let Some(entry) = waiting else {
            return true;
        };
        if self.used.earlier >= EARLIER_MAX {
            return false;
        }
        let earlier = self.earlier.entry(hash).or_default();
        let has_room = earlier.len() < EARLIER_PER_SERIES_MAX;
        if has_room {
            earlier.push((entry.time.unwrap_or_else(peermon_runtime::now), entry.value));
            self.used.earlier += 1;
        }
        has_room
    }

    /// Returns whether a sample has not been published.
    pub(super) fn has_waiting(&self) -> bool {
        self.entries.values().any(|entry| entry.published.is_none())
    }

    /// Pays for a new series, takes its help text, and returns its size.
    fn reserve(&mut self, key: &SeriesKey, help: &str) -> Result<usize, Refusal> {
        let bytes = key.memory_bytes() + share_help(&mut self.help, help);
        if let Some(bus) = &self.bus {
            self.has_reserved = true;
            let total = self.used.labels_bytes + bytes;
            if let Err(error) = bus.reserve(&self.registrar.share, self.used.series + 1, total) {
                self.used.refused += usize::from(!self.is_listener());
                return Err(Refusal::Memory(error));
            }
        }
        Ok(bytes)
    }

    /// Returns the reservation, unless it keeps series that the bus does not count: those with old timestamps, or
    /// those that it `has_lost` by expiry.
    fn settle(&mut self, bus: &Bus, has_lost: bool) {
        let entries = self.entries.values();
        self.has_reserved = has_lost || entries.clone().any(|entry| entry.series().is_none());
        let (count, bytes) = match self.has_reserved {
            true => (
                entries.len(),
                entries.map(|one| one.labels_bytes as usize).sum(),
            ),
            false => (0, 0),
        };
        bus.reserve(&self.registrar.share, count, bytes).ok();
    }

    /// Ends a series after its waiting sample, if it has one.
    pub(super) fn end(&mut self, hash: KeyHash) {
        if let Some(entry) = self.entries.get_mut(&hash) {
            entry.is_final = true;
        }
    }

    /// Ends the series that a whole poll lacks, and registers its new ones.
    ///
    /// Fails if the bus has no room for one, or if they come too fast. Those that it has taken do not count as new
    /// in the next poll, so a large target gets in after some polls.
    pub(super) fn admit(
        &mut self,
        bus: &Bus,
        time: Timestamp,
        warnings: &mut Warnings,
    ) -> Result<(), Error> {
        self.expire(
            &mut Outbox::new(bus, &mut Frame::default()),
            time.whole_millis(),
            Duration::ZERO,
            warnings,
        );
        for entry in self
            .entries
            .values_mut()
            .filter(|entry| entry.published.is_none())
        {
            // Another refusal concerns only its series, and is reported with the samples.
            if let Err(limit @ Error::TooMany(_)) = self.registrar.identify(bus, entry) {
                return Err(limit);
            }
        }
        Ok(())
    }

    /// Ends the series that have had no sample for `ttl`.
    fn expire(
        &mut self,
        outbox: &mut Outbox<'_>,
        time: Timestamp,
        ttl: Duration,
        warnings: &mut Warnings,
    ) {
        let now = Instant::now();
        let count = outbox.points.len();
        let expired = self.entries.extract_if(.., |_, entry| {
            if entry.published.is_none() {
                entry.leave_if_timing_changed(outbox.points);
            }
            entry
                .published
                .is_some_and(|then| match entry.has_own_time && !self.tracks_staleness {
                    true => time.since(entry.last) >= LOOKBACK,
                    false => entry.is_final || now - then >= ttl,
                })
        });
        let expired = expired.collect();
        self.remove(outbox.points, expired, time, warnings);
        if outbox.points.len() > count {
            // New series may need the room or the keys of those that have ended.
            outbox.flush();
        }
    }

    /// Ends the series that have had no sample for `ttl`, and adds the waiting samples to `outbox`.
    pub(super) fn publish(
        &mut self,
        outbox: &mut Outbox<'_>,
        time: Timestamp,
        ttl: Duration,
        warnings: &mut Warnings,
    ) {
        let time = time.whole_millis();
        self.expire(outbox, time, ttl, warnings);

        let now = Instant::now();
        let bus = outbox.bus;
        let points = &mut *outbox.points;
        let mut earlier = std::mem::take(&mut self.earlier);
        self.used.earlier = 0;
        let refused = self.entries.extract_if(.., |hash, entry| {
            if entry.published.is_some() {
                return false;
            }
            if entry.has_own_time {
                entry.published = Some(now);
                let earlier = earlier.remove(hash).unwrap_or_default();
                return !self
                    .registrar
                    .take_timed_points(bus, entry, earlier, time, points, warnings);
            }
            let is_new = matches!(entry.identity, Identity::New(_));
            if self.registrar.register(bus, entry, warnings).is_none() {
                return true;
            }
            if !earlier.is_empty() {
                for (time, value) in earlier.remove(hash).unwrap_or_default() {
                    entry.add_point(time, value, points);
                }
            }
            if entry.take_points(time, is_new, points) {
                entry.published = Some(now);
            }
            false
        });
        let refused = refused.collect();
        self.remove(points, refused, time, warnings);
        self.entries.shrink_to(2 * self.entries.len());
        self.aliases.shrink();
        if !self.is_listener() {
            self.used = Usage::default();
        }
    }

    /// Ends all series at `time`. Without one, they are [moved](Point::moved) directly after their
    /// last samples.
    pub(super) fn withdraw(&mut self, bus: &Bus, time: Option<Timestamp>) {
        let tracks_staleness = self.tracks_staleness;
        let end = |mut entry: Entry| match time {
            Some(time) => entry.end(time, tracks_staleness),
            None => entry
                .end(entry.last, false)
                .map(|end| Point::moved(end.series, end.time)),
        };
        let markers = self.take_all().into_iter().filter_map(end);
        publish_any(bus, markers.collect());
        if self.has_reserved {
            self.settle(bus, false);
        }
    }

    /// Publishes the samples of this table that the bus has refused, after registering their series again.
    /// It must follow each [`Table::publish`].
    pub(super) fn retry(&mut self, outbox: &Outbox<'_>, warnings: &mut Warnings) {
        let bus = outbox.bus;
        let mut retries = Vec::new();
        for point in &outbox.refused {
            let mut key = point.series.key.clone();
            key.labels.remove(PUSHED_BY);
            let hash = self.hash(&key);
            if let Some(entry) = self.entries.get_mut(&hash) {
                if entry.series().is_some_and(|s| s.id == point.series.id) {
                    entry.identity = Identity::New(Box::new(key));
                }
                let series = self.registrar.register(bus, entry, warnings).cloned();
                retries.extend(series.map(|series| Point { series, ..*point }));
            }
        }
        let lost = publish_any(bus, retries);
        if self.has_reserved {
            self.settle(bus, !lost.is_empty());
        }
        for point in lost {
            let name = &point.series.key.metric;
            warnings.add(&format!("another producer has taken {name:.60}"));
        }
    }

    /// Ends series that have been taken out of `entries`.
    fn remove(
        &mut self,
        markers: &mut Frame,
        entries: Vec<(KeyHash, Entry)>,
        time: Timestamp,
        warnings: &mut Warnings,
    ) {
        for (hash, mut entry) in entries {
            markers.extend(entry.end(time, self.tracks_staleness));
            if self.is_listener() {
                self.aliases.remove(hash);
                self.used.series -= 1;
                self.used.labels_bytes -= entry.labels_bytes as usize;
                self.remember(hash, &entry, warnings);
            }
        }
    }

    fn remember(&mut self, hash: KeyHash, entry: &Entry, warnings: &mut Warnings) {
        let state = entry.running.as_ref().map(|running| running.state);
        let Some(state) = state.filter(|state| state.is_base || state.kind == Kind::Counter) else {
            return;
        };
        if self.ended.len() >= self.series_max * ENDED_PER_SERIES {
            self.forget_older_half(warnings);
        }
        let ended = Ended {
            state,
            time: entry.last,
        };
        self.ended.insert(hash, ended);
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
        self.registrar.share.producer.is_untrusted()
    }

    fn is_full(&self) -> bool {
        self.used.series + self.used.refused >= self.series_max
            || self.used.labels_bytes >= self.labels_bytes_max()
    }

    fn labels_bytes_max(&self) -> usize {
        LABELS_BYTES_BASE.saturating_add(self.series_max.saturating_mul(MEAN_LABELS_BYTES_MAX))
    }
}

/// Replaces the `previous` help text unless it is equal, and returns the bytes that this takes.
fn share_help(previous: &mut Arc<str>, help: &str) -> usize {
    let help = if help.is_empty() { DEFAULT_HELP } else { help };
    if help != &**previous {
        let help = one_line(help);
        if help != **previous {
            *previous = help.into();
            return previous.len();
        }
    }
    0
}

impl Entry {
    pub(crate) fn key(&self) -> &SeriesKey {
        match &self.identity {
            Identity::New(key) => key,
            Identity::Registered(series) => &series.key,
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn value(&self) -> f64 {
        self.value
    }

    /// Returns the value of a gauge, or the rate of a counter, if it is finite.
    pub(crate) fn rate(&self) -> Option<f64> {
        let rate = match self.kind() {
            Kind::Counter => self.increase,
            Kind::Gauge => Some(self.value()),
        };
        rate.filter(|rate| rate.is_finite())
    }

    fn series(&self) -> Option<&Arc<Series>> {
        match &self.identity {
            Identity::New(_) => None,
            Identity::Registered(series) => Some(series),
        }
    }

    fn set(&mut self, value: f64, time: Option<Timestamp>) {
        if let Some(time) = time.filter(|_| self.published.is_some()) {
            let increase = (value - self.value) / time.since(self.last).as_secs_f64();
            self.increase = (increase >= 0.0).then_some(increase);
        }
        self.value = value;
        self.time = time;
        self.published = None;
        self.is_final = false;
    }

    /// Call this before [`Entry::set`].
    fn set_running(&mut self, state: State, baseline: Option<Baseline>) {
        let running = self.running.get_or_insert_with(|| {
            Box::new(Running {
                state,
                baseline: None,
                earliest: Timestamp::default(),
            })
        });
        running.state = state;
        // A waiting sample has already decided whether it needs the value before it.
        let is_waiting = self.published.is_none();
        if let Some(baseline) = baseline.filter(|b| !(is_waiting && b.is_repetition)) {
            running.baseline = Some(baseline);
        }
    }

    /// Adds the baseline and the sample to `points`. Returns `false` if the sample has to wait for
    /// the next call.
    fn take_points(&mut self, now: Timestamp, is_new: bool, points: &mut Frame) -> bool {
        let mut time = self.time.unwrap_or(now);
        let baseline = self.running.as_mut().and_then(|r| r.baseline.take());
        let baseline = baseline.filter(|baseline| {
            !baseline.is_repetition || (time - baseline.lead).since(self.last) >= IDLE_MIN
        });
        if let Some(baseline) = baseline {
            let start = time - baseline.lead.clamp(LEAD_MIN, RECENT);
            self.add_point(start, baseline.value, points);
        }

        if let Some(running) = &mut self.running {
            if baseline.is_some() {
                running.earliest = self.last + LEAD_MIN;
                // Those who read only the latest values must also see the start of a new series.
                if is_new || running.earliest > now {
                    return false;
                }
            }
            time = time.max(std::mem::take(&mut running.earliest));
        }
        self.add_point(time, self.value, points);
        true
    }

    /// Has the series registered again if its target has started or stopped sending timestamps.
    fn leave_if_timing_changed(&mut self, markers: &mut Frame) {
        let series = self.series();
        if let Some(series) = series.filter(|series| series.has_own_time != self.has_own_time) {
            markers.extend([Point::moved(Arc::clone(series), self.last + RESOLUTION)]);
            self.identity = Identity::New(Box::new(self.key().clone()));
        }
    }

    fn end(&mut self, time: Timestamp, tracks_staleness: bool) -> Option<Point> {
        let series = Arc::clone(self.series()?);
        Some(match self.has_own_time && !tracks_staleness {
            true => Point::moved(series, self.last.max(time) + RESOLUTION),
            false => Point::end(series, self.advance(time)),
        })
    }

    fn add_point(&mut self, time: Timestamp, value: f64, points: &mut Frame) {
        let time = self.advance(time);
        points.push(self.series().expect("a registered series"), time, value);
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
    /// Adds the samples with their own times to `points`, if they are later than the previous one. A
    /// series whose last sample is older than the lookback leaves the bus, but does not end in history.
    ///
    /// Returns `false` if the bus refuses the series.
    fn take_timed_points(
        &self,
        bus: &Bus,
        entry: &mut Entry,
        mut samples: Vec<(Timestamp, f64)>,
        now: Timestamp,
        points: &mut Frame,
        warnings: &mut Warnings,
    ) -> bool {
        samples.retain(|(time, _)| *time > entry.last);
        let latest = entry
            .time
            .filter(|time| *time > entry.last)
            .zip(Some(entry.value));
        for (time, value) in samples.into_iter().chain(latest) {
            if self.register(bus, entry, warnings).is_none() {
                return false;
            }
            entry.add_point(time, value, points);
        }
        if now.since(entry.last) >= LOOKBACK && entry.series().is_some() {
            points.extend(entry.end(now, false));
            entry.identity = Identity::New(Box::new(entry.key().clone()));
        }
        true
    }

    /// Returns the series of an entry, or warns why it cannot have one.
    fn register<'a>(
        &self,
        bus: &Bus,
        entry: &'a mut Entry,
        warnings: &mut Warnings,
    ) -> Option<&'a Arc<Series>> {
        self.identify(bus, entry)
            .inspect_err(|e| warnings.add(&e.to_string()))
            .ok()?;
        let series = entry.series()?;
        if self.share.producer.is_untrusted() && series.key.labels.contains_key(PUSHED_BY) {
            warnings.add(&format!(
                "{:.60} is also a metric of another producer, so it gets the label {PUSHED_BY} and \
                 alert rules ignore it; choose another name",
                series.key.metric
            ));
        }
        Some(series)
    }

    /// Registers the series of an entry that has none.
    fn identify(&self, bus: &Bus, entry: &mut Entry) -> Result<(), Error> {
        let Identity::New(key) = &entry.identity else {
            return Ok(());
        };
        let register = |key| bus.register_in(&self.share, self.series_max, self.spec(key, entry));
        let series = match register(SeriesKey::clone(key)) {
            Err(Error::Conflict(_)) if self.share.producer.is_untrusted() => {
                register(SeriesKey::clone(key).with_label(PUSHED_BY, &self.source))
            }
            result => result,
        };
        entry.identity = Identity::Registered(series?);
        Ok(())
    }

    fn spec(&self, key: SeriesKey, entry: &Entry) -> SeriesSpec {
        SeriesSpec {
            key,
            unit: entry.unit,
            kind: entry.kind,
            has_own_time: entry.has_own_time,
            help: entry.help.to_string().into(),
            ttl: self.ttl + LOOKBACK * u32::from(entry.has_own_time) * 3,
        }
    }
}

impl<'a> Outbox<'a> {
    pub(super) fn new(bus: &'a Bus, points: &'a mut Frame) -> Outbox<'a> {
        Outbox {
            bus,
            points,
            refused: Vec::new(),
        }
    }

    pub(super) fn flush(&mut self) {
        if !self.points.is_empty() {
            self.refused.extend(self.bus.publish_frame(self.points));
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
