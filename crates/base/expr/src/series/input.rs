//! The series that match one selector of an expression.

use super::window::{Buckets, Window};
use crate::NodeKey;
use crate::ast::WindowFunction;
use crate::limits::SERIES_MAX;
use peermon_model::units::Dimension;
use peermon_model::{Labels, Point, Selector, SeriesId, SeriesKey, Timestamp, labels_bytes};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long `absent` reports a particular series that has stopped.
const ABSENT_RETENTION: Duration = Duration::from_hours(24);
/// A sample that goes back further than this follows a clock step, and is used.
const REORDER_MAX: Duration = Duration::from_secs(5);
/// The memory of a series in the maps of an input, without its target and labels.
const ENTRY_BYTES: usize = 256;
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
    /// Returns the instance with only the labels in `names`.
    pub(super) fn project(&self, names: &[String]) -> Instance {
        let mut projected = self.clone();
        projected.labels.retain(|name, _| names.contains(name));
        projected
    }
}

#[derive(Clone, Debug)]
pub(super) struct Input {
    pub(super) selector: Selector,
    pub(super) window: Option<Window>,
    /// The vital or fact to read while no series matches, and its factor to base units.
    pub(super) fallback: Option<(NodeKey, f64)>,
    by_id: BTreeMap<SeriesId, Arc<Instance>>,
    entries: BTreeMap<Arc<Instance>, Entry>,
    /// The distinct sets of label names in `entries`.
    label_names: BTreeSet<Vec<String>>,
    memory_bytes: usize,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    latest: Option<(Timestamp, f64)>,
    buckets: Buckets,
}

/// What an input did with a point.
pub(super) enum Pushed {
    Ignored,
    Updated,
    Added,
    Dropped,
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
            by_id: BTreeMap::new(),
            entries: BTreeMap::new(),
            label_names: BTreeSet::new(),
            memory_bytes: 0,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Records a sample. That of a new series is dropped unless `has_room` is set.
    pub(super) fn push(&mut self, point: &Point, has_room: bool) -> Pushed {
        let series = &point.series;
        let mut pushed = Pushed::Updated;
        if !self.by_id.contains_key(&series.id) {
            let Some(instance) = instance_of(&self.selector, &series.key) else {
                return Pushed::Ignored;
            };
            if !has_room || self.by_id.len().max(self.entries.len()) >= SERIES_MAX {
                return Pushed::Dropped;
            }
            self.memory_bytes += self.entry_bytes(&instance);
            self.label_names
                .insert(instance.labels.keys().cloned().collect());
            self.by_id.insert(series.id, Arc::new(instance));
            pushed = Pushed::Added;
        }

        let entry = self
            .entries
            .entry(Arc::clone(&self.by_id[&series.id]))
            .or_default();
        let sample = (
            point.time,
            point.value * Dimension::from_unit(series.unit).1,
        );
        // A consumer that starts from the latest samples can then receive older, queued ones.
        if entry
            .latest
            .is_some_and(|(time, _)| (time - REORDER_MAX..time).contains(&point.time))
        {
            return pushed;
        }
        match &self.window {
            Some(_) if !sample.1.is_finite() || entry.latest == Some(sample) => return pushed,
            Some(window) => entry.buckets.push(window, entry.latest, sample),
            None => {}
        }
        entry.latest = Some(sample);
        pushed
    }

    /// Removes series that have expired and left the window. Returns whether there were any.
    pub(super) fn retain(&mut self, now: Timestamp, exists: &dyn Fn(SeriesId) -> bool) -> bool {
        let known = self.by_id.len();
        self.by_id.retain(|id, _| exists(*id));
        let retention = self
            .window
            .map_or(Duration::ZERO, |window| match window.function {
                WindowFunction::Absent => window.length + ABSENT_RETENTION,
                _ => window.length,
            });

        let live: BTreeSet<_> = self.by_id.values().collect();
        let before = self.entries.len();
        self.entries.retain(|instance, entry| {
            live.contains(instance)
                || entry
                    .latest
                    .is_some_and(|(time, _)| now.since(time) < retention)
        });
        if self.by_id.len() < known || self.entries.len() < before {
            let ended = self.instances().filter(|i| !live.contains(i));
            let instances = self.by_id.values().chain(ended);
            self.memory_bytes = instances.map(|i| self.entry_bytes(i)).sum();
        }
        if self.entries.len() == before {
            return false;
        }
        self.label_names = self
            .instances()
            .map(|i| i.labels.keys().cloned().collect())
            .collect();
        true
    }

    pub(super) fn instances(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.entries.keys()
    }

    pub(super) fn label_names(&self) -> impl Iterator<Item = &Vec<String>> {
        self.label_names.iter()
    }

    pub(super) fn value(&self, instance: &Instance, now: Timestamp) -> Option<f64> {
        let entry = self.find(instance)?;
        match &self.window {
            Some(window) => entry.buckets.value(window, now),
            None => Some(entry.latest?.1),
        }
    }

    pub(super) fn last_seen(&self, instance: &Instance) -> Option<Timestamp> {
        Some(self.find(instance)?.latest?.0)
    }

    fn entry_bytes(&self, instance: &Instance) -> usize {
        let window = self.window.map_or(0, |_| WINDOW_BYTES);
        ENTRY_BYTES + window + instance.target.len() + labels_bytes(&instance.labels)
    }

    /// Returns the series whose labels are those of `instance`, or a subset of them.
    fn find(&self, instance: &Instance) -> Option<&Entry> {
        self.entries.get(instance).or_else(|| {
            let mut subsets = self.label_names.iter().rev();
            subsets.find_map(|names| self.entries.get(&instance.project(names)))
        })
    }
}

/// Returns the instance to which a series contributes, or `None` if `selector` does not select it.
///
/// Labels that the selector fixes are left out, so that `requests{code=500} / requests{code=200}`
/// has matching operands.
pub fn instance_of(selector: &Selector, key: &SeriesKey) -> Option<Instance> {
    if !selector.matches(key) {
        return None;
    }

    let pattern = selector.name();
    let mut labels = key.labels.clone();
    let matchers = selector.to_string().replace(['"', '\'', ' '], "");
    labels.retain(|name, value| {
        let fixed = format!("{name}={}", value.replace(' ', ""));
        !pattern.contains(&format!(".{}.", as_segment(value)))
            && !matchers
                .split(['{', ',', '}'])
                .any(|matcher| matcher == fixed)
    });

    if let (Some(first), Some(last)) = (pattern.find('*'), pattern.rfind('*')) {
        let suffix = &pattern[last + 1..];
        let matched = key.metric.get(first..)?.strip_suffix(suffix)?;
        if !key
            .labels
            .values()
            .any(|value| as_segment(value) == matched)
        {
            // `fs.*.free` means the free space, and not also `fs.home.files.free`.
            let extends = |value: &String| matched.starts_with(&format!("{}.", as_segment(value)));
            // An instance can also consist of two labels, such as a chip and its sensor.
            let ends = |value: &String| matched.ends_with(&format!(".{value}"));
            let is_other_metric =
                key.labels.values().any(extends) && !key.labels.values().any(ends);
            if first == last && !suffix.is_empty() && is_other_metric {
                return None;
            }
            labels.insert("match".into(), matched.into());
        }
    }
    Some(Instance {
        target: key.target.clone(),
        labels,
    })
}

/// Returns a label value as it appears in metric names, where `/var/lib` is `var-lib`.
fn as_segment(value: &str) -> String {
    match value.strip_prefix('/') {
        Some("") => "root".into(),
        Some(path) => path.replace(['/', ' '], "-"),
        None => value.into(),
    }
}
