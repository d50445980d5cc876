//! The series, targets and warnings of one source, within their limits.

mod keys;
mod lines;
mod table;
#[cfg(test)]
mod tests;
mod value;

pub(crate) use keys::{Jobs, indirect_key, set_label, via};
pub(crate) use table::Entry;
pub(crate) use value::{Period, Update};

use crate::definition::spec::Spec;
use crate::error::Refusal;
use crate::polling::sample::Sample;
use keys::Keys;
use lines::{Lines, Outcome};
use peermon_api::JournalEvent;
use peermon_model::Principal;
use peermon_model::memory::{Pool, Reservation};
use peermon_model::names::{self, JOB, UP};
use peermon_model::{Metric, SeriesKey, Timestamp, Unit};
use peermon_runtime::{Alias, Bus, FirstPoll, Frame};
use peermon_targets::Summary;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use table::{KeyHash, Outbox, Table};
use tokio::time::Instant;

pub(crate) static SOURCE_UP: Metric = Metric::gauge(
    names::SOURCE_UP,
    Unit::None,
    "1 if the source works for the target, and otherwise 0.",
);
pub(crate) static SOURCE_OFF: Metric = Metric::gauge(
    "source.off",
    Unit::None,
    "1 while the target is on an ephemeral member that is off.",
);
pub(crate) static TARGET_UP: Metric = Metric::gauge(
    UP,
    Unit::None,
    "1 if the last poll of the target succeeded, and otherwise 0.",
);
pub(crate) static SCRAPE_DURATION: Metric = Metric::gauge(
    "scrape_duration_seconds",
    Unit::Seconds,
    "Time that the scrape took.",
);
pub(crate) static SAMPLES_SCRAPED: Metric = Metric::gauge(
    "scrape_samples_scraped",
    Unit::Count,
    "Samples that the target returned.",
);
pub(crate) static SAMPLES_KEPT: Metric = Metric::gauge(
    "scrape_samples_post_metric_relabeling",
    Unit::Count,
    "Samples that passed the source's filters.",
);
pub(crate) static SERIES_ADDED: Metric = Metric::gauge(
    "scrape_series_added",
    Unit::Count,
    "Series that the previous scrape did not have.",
);
/// The metrics with which the daemon reports on a source.
static REPORTS: [&Metric; 7] = [
    &SOURCE_OFF,
    &SOURCE_UP,
    &TARGET_UP,
    &SCRAPE_DURATION,
    &SAMPLES_SCRAPED,
    &SAMPLES_KEPT,
    &SERIES_ADDED,
];

/// The characters of a message, help text or fact.
const TEXT_MAX: usize = 400;
/// Enough for a gmetad or scheduler that reports a whole site.
const TARGETS_MAX: usize = 5_000;
const FACTS_MAX: usize = 16;
/// The memory of a fact without its text, and that of a remembered line.
const FACT_BYTES: usize = 128;
const LINE_BYTES: usize = 64;
/// Warnings beyond these are only counted.
const WARNINGS_MAX: usize = 5;

/// How far an exporter's own timestamps may be from the time of the poll, as in Prometheus.
const OWN_TIME_LAG_MAX: Duration = Duration::from_hours(1);
const OWN_TIME_LEAD_MAX: Duration = Duration::from_mins(10);

/// The results that a source has reported.
pub(crate) struct Buffer {
    spec: Arc<Spec>,
    keys: Keys,
    /// The source's samples.
    pub(crate) series: Table,
    /// The series of [`REPORTS`], to which filters and limits do not apply.
    reports: Table,
    /// The samples of both tables on their way to the bus.
    frame: Frame,
    lines: Lines,
    /// The series in `reports`, by target and metric.
    report_lines: Lines,
    /// The [digest](Table::waiting_digest) of the previous scrape, and the reports on its other instances.
    indirect_reports: (u64, Vec<KeyHash>),
    /// The facts, and the lines that have no series.
    memory: Reservation,
    pub(crate) targets: BTreeMap<String, Target>,
    /// The instances of a scrape's series besides its own.
    pub(crate) other_instances: Summary,
    poll: Poll,
    warnings: Warnings,
    /// Whether the source is moving to another node.
    is_handed_over: bool,
    /// Events, if there is no daemon to record them.
    pub(crate) events: Vec<JournalEvent>,
    pub(crate) received: u64,
    pub(crate) dropped: u64,
}

/// A device or host, or the node itself.
#[derive(Default)]
pub(crate) struct Target {
    pub(crate) facts: BTreeMap<String, String>,
    /// Why it is down.
    pub(crate) error: Option<String>,
    /// When it was last up.
    pub(crate) last_seen: Option<Timestamp>,
    /// When it was last reported, or `None` if that was since the last publication.
    published: Option<Instant>,
    /// The reason that was given since the last publication.
    down: Option<String>,
}

/// The latest poll.
#[derive(Default)]
struct Poll {
    /// When it began, until its samples are published.
    start: Option<Timestamp>,
    duration: Duration,
    samples: usize,
    samples_kept: usize,
    series_added: usize,
    /// The limit that it has exceeded. None of its samples is then published.
    exceeded: Option<String>,
}

/// The problems since the status was last updated.
#[derive(Default)]
struct Warnings {
    messages: Vec<String>,
    omitted: usize,
}

impl Buffer {
    /// Creates a buffer whose memory is charged to `bus`, if there is a daemon.
    pub(crate) fn new(spec: Arc<Spec>, node: &str, jobs: Jobs, bus: Option<&Arc<Bus>>) -> Buffer {
        let source = Principal::Source(spec.name.as_str().into());
        let ledger = bus.map(|bus| bus.memory().clone()).unwrap_or_default();
        Buffer {
            keys: Keys::new(Arc::clone(&spec), node, jobs),
            series: Table::new(&spec, spec.producer(), spec.series_max, bus.cloned()),
            reports: Table::new(&spec, source, usize::MAX, None),
            memory: ledger.reservation(Pool::Series, spec.producer()),
            frame: Frame::default(),
            lines: Lines::new(spec.series_max),
            report_lines: Lines::new(TARGETS_MAX),
            indirect_reports: (0, Vec::new()),
            spec,
            targets: BTreeMap::new(),
            other_instances: Summary::default(),
            poll: Poll::default(),
            warnings: Warnings::default(),
            is_handed_over: false,
            events: Vec::new(),
            received: 0,
            dropped: 0,
        }
    }

    /// Continues the series of the same target with `previous` settings, if they would last as long.
    pub(crate) fn inherit(&mut self, previous: &mut Buffer) {
        let (old, new) = (&previous.spec, &self.spec);
        if new.scrape.is_some() && old.scrape.is_some() && new.interval <= old.interval * 2 {
            self.series.inherit(&mut previous.series);
            self.reports.inherit(&mut previous.reports);
        }
    }

    /// Sets the time of the samples that follow.
    pub(crate) fn begin_poll(&mut self, start: Timestamp) {
        self.poll = Poll {
            start: Some(start),
            ..Poll::default()
        };
    }

    pub(crate) fn end_poll(&mut self, duration: Duration) {
        self.poll.duration = duration;
    }

    /// Makes the poll fail as a whole, because a part of its series would give wrong sums.
    pub(crate) fn exceed(&mut self, limit: &dyn std::fmt::Display) {
        if !self.spec.is_listener() {
            self.poll.exceeded.get_or_insert_with(|| limit.to_string());
        }
    }

    /// Returns the number of the poll's samples that the filters and rules have kept.
    pub(crate) fn samples_kept(&self) -> usize {
        self.poll.samples_kept
    }

    /// Returns the number of series that the source would have without its limits.
    pub(crate) fn size(&self) -> usize {
        self.series.len().max(self.poll.samples_kept)
    }

    /// Records a sample, unless the filters drop it. `builtin` has the metrics of the host.
    pub(crate) fn record(
        &mut self,
        sample: Sample,
        update: Update,
        builtin: &peermon_model::Registry,
    ) -> Result<(), Refusal> {
        self.apply(sample, update, builtin).map(drop)
    }

    /// Records a sample of the source's own target, whose name and labels were written as
    /// `series_text`. The next poll can then use [`Buffer::record_known_line`].
    pub(crate) fn record_line(
        &mut self,
        series_text: &[u8],
        sample: Sample,
        builtin: &peermon_model::Registry,
    ) -> Result<(), Refusal> {
        let outcome = self.apply(sample, Update::Set, builtin)?;
        if matches!(outcome, Outcome::Recorded(_)) || self.memory.grow(LINE_BYTES).is_ok() {
            self.lines.insert(series_text, series_text.len(), outcome);
        }
        Ok(())
    }

    /// Returns the length that the next line's name and labels have, if the target lists its series as before.
    pub(crate) fn expected_length(&self) -> Option<usize> {
        self.lines.expected_length()
    }

    /// Records a value without allocating. Returns `false` if that takes [`Buffer::record_line`].
    pub(crate) fn record_known_line(
        &mut self,
        series_text: &[u8],
        value: f64,
        own_time: Option<Timestamp>,
    ) -> bool {
        if own_time.is_some_and(|time| !self.is_plausible(time)) {
            return false;
        }
        let time = own_time.or(self.poll.start);
        match self.lines.get(series_text) {
            Some(Outcome::Filtered) => {}
            Some(Outcome::Recorded(hash))
                if self.series.set_known(hash, value, time, own_time.is_some()) =>
            {
                self.poll.samples_kept += 1;
            }
            _ => return false,
        }
        self.poll.samples += 1;
        true
    }

    /// Records a listener's sample, whose name and labels were sent as `alias`. The next sample of the series can then use
    /// [`Buffer::record_known`].
    pub(crate) fn record_as(
        &mut self,
        alias: Alias,
        sample: Sample,
        update: Update,
        builtin: &peermon_model::Registry,
    ) -> Result<(), Refusal> {
        // The key has another job while a source has the sender's, and another thread adds and removes sources.
        let job = sample.job.clone();
        let keeps_job = |keys: &Keys| job.as_ref().is_none_or(|job| !keys.is_job_of_other(job));
        let kept_job = keeps_job(&self.keys);
        if let Outcome::Recorded(hash) = self.apply(sample, update, builtin)?
            && kept_job
            && keeps_job(&self.keys)
        {
            self.series.set_alias(hash, alias);
        }
        Ok(())
    }

    /// Records a `reading`, which needs no name or labels, for the series with this alias. `job` is the one that the
    /// sender has chosen. Returns `None` if that takes [`Buffer::record_as`].
    pub(crate) fn record_known(
        &mut self,
        alias: Alias,
        job: Option<&str>,
        reading: &Sample,
        update: Update,
        builtin: &peermon_model::Registry,
    ) -> Option<Result<(), Refusal>> {
        if job.is_some_and(|job| self.keys.is_job_of_other(job)) {
            return None;
        }
        let (hash, series) = self.series.recall(alias)?;
        self.poll.samples += 1;
        Some(self.apply_to(Cow::Borrowed(&series.key), hash, reading, update, builtin))
    }

    fn apply(
        &mut self,
        sample: Sample,
        update: Update,
        builtin: &peermon_model::Registry,
    ) -> Result<Outcome, Refusal> {
        self.try_apply(sample, update, builtin)
            .inspect_err(|refusal| {
                if !matches!(refusal, Refusal::Invalid(..)) {
                    self.exceed(refusal);
                }
            })
    }

    fn try_apply(
        &mut self,
        mut sample: Sample,
        update: Update,
        builtin: &peermon_model::Registry,
    ) -> Result<Outcome, Refusal> {
        self.poll.samples += 1;
        let Some(key) = self.keys.take_key(&mut sample, &mut self.warnings) else {
            return Ok(Outcome::Filtered);
        };
        self.keys.check_limits(&key)?;
        let hash = self.series.hash(&key);
        sample.time = sample.time.or(self.poll.start);
        self.apply_to(Cow::Owned(key), hash, &sample, update, builtin)?;
        Ok(Outcome::Recorded(hash))
    }

    /// Applies a sample that the filters have kept to its series.
    fn apply_to(
        &mut self,
        key: Cow<'_, SeriesKey>,
        hash: KeyHash,
        sample: &Sample,
        update: Update,
        builtin: &peermon_model::Registry,
    ) -> Result<(), Refusal> {
        self.poll.samples_kept += 1;
        if matches!(update, Update::End) {
            self.series.end(hash);
            return Ok(());
        }

        if sample.has_own_time && sample.time.is_some_and(|time| !self.is_plausible(time)) {
            let problem = "its timestamp is over an hour old or ten minutes ahead; check the clock, \
                           or set honor_timestamps to false";
            return Err(Refusal::invalid(&key.metric, problem));
        }
        let is_new = !self.series.contains(hash);
        if is_new {
            self.keys.check(&key, builtin)?;
        }
        self.series.check_room(&key, hash)?;
        if self.spec.scrape.is_none() {
            self.touch(&key.target)?;
        }

        self.series
            .record(key, hash, sample, update, &mut self.warnings)?;
        self.poll.series_added += usize::from(is_new);
        Ok(())
    }

    /// Returns whether the filters would keep a sample.
    pub(crate) fn accepts(&mut self, mut sample: Sample) -> bool {
        self.keys
            .take_key(&mut sample, &mut self.warnings)
            .is_some()
    }

    fn is_plausible(&self, own_time: Timestamp) -> bool {
        let now = self.poll.start.unwrap_or_else(peermon_runtime::now);
        (now - OWN_TIME_LAG_MAX..=now + OWN_TIME_LEAD_MAX).contains(&own_time)
    }

    pub(crate) fn set_fact(&mut self, target: Option<&str>, name: &str, value: &str) {
        let is_own = target.is_none();
        let target = self.target_name(target);
        if let Err(error) = self.touch(&target) {
            return self.warn(&error.to_string());
        }
        let facts = &mut self.targets.get_mut(&target).expect("touched above").facts;
        let name = one_line(name);
        let value = one_line(value);
        let added = match facts.get(&name) {
            Some(old) => value.len().saturating_sub(old.len()),
            None if facts.len() < FACTS_MAX => fact_bytes((&name, &value)),
            None => return,
        };
        match self.memory.grow(if is_own { 0 } else { added }) {
            Ok(()) => drop(facts.insert(name, value)),
            Err(error) => self.warn(&error.to_string()),
        }
    }

    pub(crate) fn set_down(&mut self, target: Option<&str>, reason: &str) {
        if target.is_none() {
            self.warn(reason);
        }
        match self.touch(&self.target_name(target)) {
            Ok(target) => target.down = Some(one_line(reason)),
            Err(error) => self.warn(&error.to_string()),
        }
    }

    /// Returns whether the poll in progress has found its own target down, as a failed check does.
    pub(crate) fn is_down(&self) -> bool {
        let own = self.targets.get(&self.target_name(None));
        own.is_some_and(|target| target.down.is_some())
    }

    pub(crate) fn warn(&mut self, message: &str) {
        self.warnings.add(message);
    }

    /// Returns the warnings since the previous call.
    pub(crate) fn take_warnings(&mut self) -> Vec<String> {
        let Warnings {
            mut messages,
            omitted,
        } = std::mem::take(&mut self.warnings);
        if omitted > 0 {
            messages.push(format!("and {omitted} more"));
        }
        messages
    }

    /// Returns the name of a target. `None` is the source's own target.
    pub(crate) fn target_name(&self, target: Option<&str>) -> String {
        self.keys.target(target).into()
    }

    /// Publishes the waiting samples and the state of each target, and ends expired series.
    ///
    /// Returns why the poll has failed, which is `error` or else a limit.
    pub(crate) fn publish(&mut self, bus: &Bus, error: Option<&str>) -> Option<String> {
        let time = self.poll.start.take().unwrap_or_else(peermon_runtime::now);
        let is_whole = !self.spec.is_listener() && error.is_none() && self.poll.exceeded.is_none();
        if is_whole
            && self.poll.series_added > 0
            && let Err(limit) = self.series.admit(bus, time, &mut self.warnings)
        {
            self.exceed(&limit);
        }
        let exceeded = self.poll.exceeded.take();
        let error = error.or(exceeded.as_deref());
        // Any failure of a scrape discards it, as in Prometheus.
        if exceeded.is_some() || (error.is_some() && self.spec.scrape.is_some()) {
            self.series.discard_waiting();
            self.lines = Lines::new(self.spec.series_max);
        }

        // What a successful poll omits no longer exists.
        let is_complete = !self.spec.is_listener() && error.is_none();
        let ttl = if is_complete || self.series.len() > self.spec.series_max {
            Duration::ZERO
        } else {
            self.spec.ttl
        };

        self.update_targets(time, ttl, error);
        if self.spec.scrape.is_some() {
            self.report_scrape();
            self.report_other_instances();
        }
        // The reports come first, so that a listener's samples cannot take their room on the node.
        let mut outbox = Outbox::new(bus, &mut self.frame);
        self.reports
            .publish(&mut outbox, time, ttl, &mut self.warnings);
        if self.spec.is_listener() {
            // A batch has one producer, and a listener's samples are less trusted than its reports.
            outbox.flush();
        }
        self.series
            .publish(&mut outbox, time, ttl, &mut self.warnings);
        outbox.flush();
        self.reports.retry(&outbox, &mut self.warnings);
        self.series.retry(&outbox, &mut self.warnings);
        self.report_lines.end_poll();
        self.lines.end_poll();

        let facts = self.targets.values().flat_map(|target| &target.facts);
        let lines = self.lines.len().saturating_sub(self.series.len());
        self.memory
            .set(facts.map(fact_bytes).sum::<usize>() + lines * LINE_BYTES);
        error.map(String::from)
    }

    /// Describes the last poll of each target.
    pub(crate) fn last_polls(&self) -> impl Iterator<Item = FirstPoll> {
        let reports = self.reports.iter();
        let polls = reports.filter(|(key, _)| key.metric == SOURCE_UP.name);
        polls.map(|(key, entry)| FirstPoll {
            key: key.clone(),
            time: entry.last,
        })
    }

    /// Makes [`Buffer::withdraw`] end the series only on this node, and not in history.
    pub(crate) fn hand_over(&mut self) {
        self.is_handed_over = true;
    }

    /// Ends all series.
    pub(crate) fn withdraw(&mut self, bus: &Bus) {
        // A listener has accepted its samples. A new counter takes two publications.
        for _ in 0..2 {
            if self.spec.is_listener() && self.series.has_waiting() {
                self.publish(bus, None);
            }
        }
        // The next poller may already have samples. Those must not be older than the end, which
        // therefore comes directly after this node's last sample.
        let time = (!self.is_handed_over).then(|| self.end_time());
        self.series.withdraw(bus, time);
        self.reports.withdraw(bus, time);
        self.frame = Frame::default();
        self.targets.clear();
    }

    /// Returns the present time, or that of the first scrape that was left out.
    fn end_time(&self) -> Timestamp {
        let now = peermon_runtime::now() - table::RESOLUTION;
        let last = self.last_polls().map(|poll| poll.time).max();
        last.filter(|_| self.spec.scrape.is_some())
            .map_or(now, |last| now.min(last + self.spec.interval))
    }

    fn update_targets(&mut self, time: Timestamp, ttl: Duration, error: Option<&str>) {
        let now = Instant::now();
        let own_name = self.target_name(None);
        let own = self.targets.entry(own_name.clone()).or_default();
        own.published = None;
        own.down = error.map(String::from).or(own.down.take());
        self.targets
            .retain(|_, target| target.published.is_none_or(|then| now - then < ttl));

        let mut states = Vec::new();
        for (name, target) in &mut self.targets {
            if target.published.is_some() {
                continue;
            }
            target.published = Some(now);
            target.error = target.down.take();
            if target.error.is_none() {
                target.last_seen = Some(time);
            }
            // A listener cannot tell whether a sender is down.
            if !self.spec.is_listener() || *name == own_name {
                states.push((name.clone(), f64::from(u8::from(target.error.is_none()))));
            }
        }

        for (name, value) in states {
            self.report(Some(&name), &SOURCE_UP, value);
            if !self.spec.is_listener() {
                self.report(Some(&name), &TARGET_UP, value);
            }
        }
    }

    /// Adds to the next publication that the target's machine is off.
    pub(crate) fn report_off(&mut self) {
        self.report(None, &SOURCE_OFF, 1.0);
    }

    fn report_scrape(&mut self) {
        for (metric, value) in [
            (&SCRAPE_DURATION, self.poll.duration.as_secs_f64()),
            (&SAMPLES_SCRAPED, self.poll.samples as f64),
            (&SAMPLES_KEPT, self.poll.samples_kept as f64),
            (&SERIES_ADDED, self.poll.series_added as f64),
        ] {
            self.report(None, metric, value);
        }
    }

    /// Gives each other instance and job of a scrape a `source.up`. Like the `up` of a target, it tells
    /// queries which node polled when, and the next poller what this one has left.
    fn report_other_instances(&mut self) {
        if !self.spec.may_scrape_others() {
            return;
        }
        let digest = self.series.waiting_digest();
        let (previous, hashes) = &self.indirect_reports;
        if digest == *previous && hashes.iter().all(|hash| self.reports.contains(*hash)) {
            for hash in hashes {
                self.reports.set_known(*hash, 1.0, None, false);
            }
            return;
        }

        self.indirect_reports = (digest, Vec::new());
        let keys = self.series.waiting().map(|(_, entry)| entry.key());
        let others = keys.filter(|key| !self.keys.is_of_target(key));
        let others = BTreeSet::from_iter(others.map(|key| (key.target.as_str(), key.label(JOB))));
        let own = self.source_up_key(self.keys.target(None));
        let others = others.into_iter().take(TARGETS_MAX);
        let keys = Vec::from_iter(others.map(|(instance, job)| indirect_key(&own, instance, job)));
        for key in keys {
            self.other_instances.insert(&key.target);
            let hash = self.add_report(key, &SOURCE_UP, 1.0);
            self.indirect_reports.1.push(hash);
        }
    }

    /// Returns the key of a target's `source.up`.
    pub(crate) fn source_up_key(&self, target: &str) -> SeriesKey {
        self.keys.report_key(target, &SOURCE_UP)
    }

    fn report(&mut self, target: Option<&str>, metric: &Metric, value: f64) {
        let line = (target, &metric.name);
        if let Some(Outcome::Recorded(hash)) = self.report_lines.get(line)
            && self.reports.set_known(hash, value, None, false)
        {
            return;
        }
        let key = self.keys.report_key(self.keys.target(target), metric);
        let hash = self.add_report(key, metric, value);
        self.report_lines.insert(line, 0, Outcome::Recorded(hash));
    }

    fn add_report(&mut self, key: SeriesKey, metric: &Metric, value: f64) -> KeyHash {
        let sample = Sample::gauge("", metric.unit, value).help(metric.help.clone());
        let hash = self.reports.hash(&key);
        let result = self.reports.record(
            Cow::Owned(key),
            hash,
            &sample,
            Update::Set,
            &mut self.warnings,
        );
        result.unwrap_or_else(|error| self.warn(&error.to_string()));
        hash
    }

    /// Marks a target as reported.
    fn touch(&mut self, name: &str) -> Result<&mut Target, Refusal> {
        if !self.targets.contains_key(name) {
            SeriesKey::new(name, UP)
                .check()
                .map_err(Refusal::TargetName)?;
            if self.targets.len() >= TARGETS_MAX {
                return Err(Refusal::Limit(format!(
                    "more than {TARGETS_MAX} targets, at {name}"
                )));
            }
            self.targets.insert(name.into(), Target::default());
        }
        let target = self.targets.get_mut(name).expect("inserted above");
        target.published = None;
        Ok(target)
    }
}

impl Warnings {
    fn add(&mut self, message: &str) {
        let message = one_line(message);
        if self.messages.contains(&message) {
            return;
        }
        if self.messages.len() >= WARNINGS_MAX {
            self.omitted += 1;
        } else {
            self.messages.push(message);
        }
    }
}

fn fact_bytes((name, value): (&String, &String)) -> usize {
    FACT_BYTES + name.len() + value.len()
}

/// Returns the start of another system's text, without control characters.
pub(crate) fn one_line(text: &str) -> String {
    let characters = text.trim().chars().take(TEXT_MAX);
    characters
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}
