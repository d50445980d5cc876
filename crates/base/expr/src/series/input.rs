//! The series that match one selector of an expression.

use super::jobs::Jobs;
use super::shares::Shares;
use super::window::{Buckets, Window};
use crate::NodeKey;
use crate::ast::WindowFunction;
use crate::limits::SERIES_MAX;
use peermon_model::names::{JOB, NAME_LABEL, PUSHED_BY};
use peermon_model::units::Dimension;
use peermon_model::{
    Labels, Point, Producer, ProducerKind, Selector, Series, SeriesId, SeriesKey, Timestamp,
    labels_bytes,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long `absent` reports a particular series that has stopped.
const ABSENT_RETENTION: Duration = Duration::from_hours(24);
/// A sample that goes back further than this follows a clock step, and is used.
const REORDER_MAX: Duration = Duration::from_secs(5);
/// The memory of a series in the maps of an input, without its target and labels.
const ENTRY_BYTES: usize = 320;
/// The memory of a full window.
const WINDOW_BYTES: usize = 1024;

/// The target and labels for which an expression has one result.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Instance {
    /// The node or polled target.
    pub target: String,
    /// The labels that distinguish the result from others.
    pub labels: Labels,
}

impl Instance {
    /// Returns the instance to which a series that matches `selector` contributes.
    ///
    /// Labels that the selector fixes are left out, so that `requests{code=500} /
    /// requests{code=200}` has matching operands. A name that it does not fix becomes `__name__`.
    pub fn new(selector: &Selector, key: &SeriesKey) -> Instance {
        let mut labels = key.labels.to_map();
        labels.retain(|name, _| selector.required_value(name).is_none());
        if selector.name().is_none() {
            labels.insert(NAME_LABEL.into(), key.metric.clone());
        }
        Instance {
            target: key.target.clone(),
            labels,
        }
    }

    /// Returns the instance with only the labels in `names`, if it has them all.
    fn project(&self, names: &[String]) -> Option<Instance> {
        if !names.iter().all(|name| self.labels.contains_key(name)) {
            return None;
        }
        let mut projected = self.clone();
        projected.labels.retain(|name, _| names.contains(name));
        Some(projected)
    }

    fn label_names(&self) -> (usize, Vec<String>) {
        (self.labels.len(), self.labels.keys().cloned().collect())
    }
}

#[derive(Clone, Debug)]
pub(super) struct Input {
    pub(super) selector: Selector,
    pub(super) window: Option<Window>,
    /// The vital or fact to read while no series matches, and its factor to base units.
    pub(super) fallback: Option<(NodeKey, f64)>,
    /// Whether series with a `pushed_by` label are left out.
    pub(super) ignores_pushed: bool,
    /// The input's part of the expression's memory limit.
    pub(super) bytes_max: usize,
    pub(super) jobs: Jobs,
    /// The series that have not ended.
    by_id: BTreeMap<SeriesId, Arc<Instance>>,
    entries: BTreeMap<Arc<Instance>, Entry>,
    /// The number of entries with each set of label names, smallest set first.
    label_names: BTreeMap<(usize, Vec<String>), usize>,
    shares: Shares,
    memory_bytes: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// The series that last had these labels.
    id: SeriesId,
    pub(super) producer: Option<Producer>,
    latest: Option<(Timestamp, f64)>,
    buckets: Buckets,
}

/// What an input did with a point.
#[derive(Default)]
pub(super) struct Pushed {
    pub(super) is_used: bool,
    /// Whether a series was added or removed.
    pub(super) has_changed: bool,
    /// The series that were refused or evicted.
    pub(super) dropped: u64,
}

impl Input {
    pub(super) fn new(
        selector: Selector,
        window: Option<Window>,
        fallback: Option<(NodeKey, f64)>,
    ) -> Input {
        Input {
            selector,
            window,
            fallback,
            ignores_pushed: false,
            bytes_max: 0,
            jobs: Jobs::default(),
            by_id: BTreeMap::new(),
            entries: BTreeMap::new(),
            label_names: BTreeMap::new(),
            shares: Shares::default(),
            memory_bytes: 0,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(super) fn wants(&self, key: &SeriesKey) -> bool {
        self.selector.matches(key) && !(self.ignores_pushed && key.labels.contains_key(PUSHED_BY))
    }

    /// Records a sample, or the end of a series.
    pub(super) fn push(&mut self, point: &Point) -> Pushed {
        let series = &point.series;
        if point.is_end() {
            return self.end(series.id);
        }
        let mut pushed = Pushed::default();
        if !self.by_id.contains_key(&series.id) && self.wants(&series.key) {
            pushed = self.add(series);
        }
        let instance = self.by_id.get(&series.id);
        let Some(entry) = instance.and_then(|instance| self.entries.get_mut(instance)) else {
            return pushed;
        };
        pushed.is_used = true;

        // A consumer that starts from the latest samples can then receive older, queued ones.
        let is_outdated = |(time, _)| (time - REORDER_MAX..time).contains(&point.time);
        let value = point.value * Dimension::from_unit(series.unit).1;
        let sample = (point.time, value);
        if entry.latest.is_some_and(is_outdated) || entry.latest == Some(sample) {
            return pushed;
        }
        if let Some(window) = &self.window {
            entry.buckets.push(window, sample);
        }
        entry.latest = Some(sample);
        pushed
    }

    /// Removes series that have ended and left the window. Returns whether there were any.
    pub(super) fn retain(&mut self, now: Timestamp, exists: &dyn Fn(SeriesId) -> bool) -> bool {
        self.by_id.retain(|id, _| exists(*id));
        let retention = self
            .window
            .map_or(Duration::ZERO, |window| match window.function {
                WindowFunction::Absent => window.length + ABSENT_RETENTION,
                _ => window.length,
            });

        let is_recent = |(time, _)| now.since(time) < retention;
        let expired: Vec<_> = (self.entries.iter())
            .filter(|(_, entry)| !self.by_id.contains_key(&entry.id))
            .filter(|(_, entry)| !entry.latest.is_some_and(is_recent))
            .map(|(instance, _)| Arc::clone(instance))
            .collect();
        for instance in &expired {
            self.remove(instance);
        }
        !expired.is_empty()
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (&Arc<Instance>, &Entry)> {
        self.entries.iter()
    }

    pub(super) fn value(&self, instance: &Instance, now: Timestamp) -> Option<f64> {
        let (_, entry) = self.find(instance)?;
        match &self.window {
            Some(window) => entry.buckets.value(window, now),
            None => Some(entry.latest?.1),
        }
    }

    pub(super) fn last_seen(&self, instance: &Instance) -> Option<Timestamp> {
        let (_, entry) = self.find(instance)?;
        Some(entry.latest?.0)
    }

    /// Returns whether the series has not ended and its latest sample is NaN.
    pub(super) fn is_nan(&self, instance: &Instance) -> bool {
        self.find(instance).is_some_and(|(_, entry)| {
            self.by_id.contains_key(&entry.id) && entry.latest.is_some_and(|(_, v)| v.is_nan())
        })
    }

    /// Returns the series that takes part in the result for `instance`.
    pub(super) fn find(&self, instance: &Instance) -> Option<(&Arc<Instance>, &Entry)> {
        match self.jobs.sole(&instance.target) {
            Some(job) if instance.labels.get(JOB) != Some(job) => {
                let mut instance = instance.clone();
                instance.labels.insert(JOB.into(), job.clone());
                self.find_subset(&instance)
            }
            _ => self.find_subset(instance),
        }
    }

    /// Returns one of this input's instances without a `job` label that distinguishes nothing.
    pub(super) fn join_key(&self, instance: &Arc<Instance>) -> Arc<Instance> {
        let mut key = Arc::clone(instance);
        if self.jobs.sole(&instance.target).is_some() {
            Arc::make_mut(&mut key).labels.remove(JOB);
        }
        key
    }

    /// Returns the series with the labels of `instance`, or else with the largest subset of them.
    fn find_subset(&self, instance: &Instance) -> Option<(&Arc<Instance>, &Entry)> {
        self.entries.get_key_value(instance).or_else(|| {
            let smaller = self
                .label_names
                .range(..(instance.labels.len(), Vec::new()));
            smaller
                .rev()
                .find_map(|((_, names), _)| self.entries.get_key_value(&instance.project(names)?))
        })
    }

    /// Starts to record a series, if its producer's share has room for it.
    fn add(&mut self, series: &Series) -> Pushed {
        let mut pushed = Pushed::default();
        let instance = Arc::new(Instance::new(&self.selector, &series.key));
        // A series that was registered again continues its window.
        if let Some((known, entry)) = self.entries.get_key_value(&instance)
            && entry.producer == series.producer
        {
            let known = Arc::clone(known);
            self.by_id.remove(&entry.id);
            self.by_id.insert(series.id, Arc::clone(&known));
            self.entries.entry(known).and_modify(|e| e.id = series.id);
            return pushed;
        }
        pushed.has_changed = self.remove(&instance);
        if series.producer_kind() != Some(ProducerKind::Listener) {
            pushed.has_changed |= self.forget_listeners(&instance);
        }

        let producer = series.producer.as_ref();
        let weight = self.weight(&instance);
        while self.shares.total() + weight > self.bytes_max {
            pushed.dropped += 1;
            let Some(victim) = self.shares.victim(producer, weight) else {
                return pushed;
            };
            pushed.has_changed |= self.remove(&victim);
        }

        self.shares.add(producer, &instance, weight);
        self.jobs.add(&instance);
        self.memory_bytes += self.entry_bytes(&instance);
        *self.label_names.entry(instance.label_names()).or_default() += 1;
        self.by_id.insert(series.id, Arc::clone(&instance));
        let entry = Entry {
            id: series.id,
            producer: series.producer.clone(),
            latest: None,
            buckets: Buckets::default(),
        };
        self.entries.insert(instance, entry);
        pushed.has_changed = true;
        pushed
    }

    /// Removes the ended series of listeners when the first series of another producer appears.
    /// The name then belongs to that producer, so they are not absent.
    fn forget_listeners(&mut self, new: &Instance) -> bool {
        let is_listener = |entry: &Entry| {
            (entry.producer.as_ref()).is_some_and(|p| p.kind == ProducerKind::Listener)
        };
        if !self.entries.values().all(is_listener) {
            return false;
        }
        let ended: Vec<_> = (self.entries.iter())
            .filter(|(_, entry)| !self.by_id.contains_key(&entry.id))
            .filter(|(old, _)| old.labels.get(NAME_LABEL) == new.labels.get(NAME_LABEL))
            .map(|(instance, _)| Arc::clone(instance))
            .collect();
        for instance in &ended {
            self.remove(instance);
        }
        !ended.is_empty()
    }

    /// Forgets the value of a series at once, unless it has samples in a window.
    fn end(&mut self, id: SeriesId) -> Pushed {
        match self.by_id.remove(&id) {
            Some(instance) if self.window.is_none() => Pushed {
                is_used: true,
                has_changed: self.remove(&instance),
                dropped: 0,
            },
            _ => Pushed::default(),
        }
    }

    /// Returns whether there was an entry.
    fn remove(&mut self, instance: &Instance) -> bool {
        let Some(entry) = self.entries.remove(instance) else {
            return false;
        };
        self.by_id.remove(&entry.id);
        let weight = self.weight(instance);
        self.shares
            .remove(entry.producer.as_ref(), instance, weight);
        self.jobs.remove(instance);
        self.memory_bytes -= self.entry_bytes(instance);

        let names = instance.label_names();
        if let Some(count @ 2..) = self.label_names.remove(&names) {
            self.label_names.insert(names, count - 1);
        }
        true
    }

    fn entry_bytes(&self, instance: &Instance) -> usize {
        let window = self.window.map_or(0, |_| WINDOW_BYTES);
        ENTRY_BYTES + window + instance.target.len() + labels_bytes(&instance.labels)
    }

    /// Returns what a series takes of `bytes_max`. The minimum also limits their number.
    fn weight(&self, instance: &Instance) -> usize {
        self.entry_bytes(instance).max(self.bytes_max / SERIES_MAX)
    }
}
