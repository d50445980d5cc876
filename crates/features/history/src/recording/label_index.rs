//! Remembers the label names and values of each job, so that a list of them need not read the keys of all pages.
//!
//! The index can list too much: it limits names only roughly by time, as Prometheus does. It never lists too little.
//! Where it has had to drop names, it gives no answer.

use peermon_model::names::{INSTANCE, JOB, NAME_LABEL};
use peermon_model::{SeriesKey, Timestamp};
use std::collections::BTreeMap;

/// A label with more values in one job is listed from the pages.
const VALUES_MAX: usize = 4096;
/// Beyond this memory, a label that gets a new value loses all its values.
const VALUE_BYTES_MAX: usize = 2 << 20;
/// Beyond this memory, the index takes no more series.
const BYTES_MAX: usize = VALUE_BYTES_MAX + (256 << 10);
/// The memory of a name or value besides its text.
const ENTRY_BYTES: usize = 80;

/// The labels of the series of one log, including `__name__`, `instance` and `job`.
#[derive(Clone, Default)]
pub(crate) struct LabelIndex {
    jobs: BTreeMap<String, BTreeMap<String, Label>>,
    bytes: usize,
    /// The time of the last sample among the series for which there was no room.
    refused_until: Option<Timestamp>,
}

#[derive(Clone)]
struct Label {
    /// No series with this label has a later sample.
    last: Timestamp,
    /// That time for each value, unless there were too many.
    values: Option<BTreeMap<String, Timestamp>>,
}

impl LabelIndex {
    /// Notes series, each with a time after which it has no sample. It is fastest if they are sorted.
    pub(crate) fn add<'a>(&mut self, series: impl IntoIterator<Item = (&'a SeriesKey, Timestamp)>) {
        let mut previous = Vec::new();
        let mut context = None;
        for (key, last) in series {
            let job = key.label(JOB);
            if context.replace((job, last)) != Some((job, last)) {
                previous.clear();
            }
            let special = [JOB, INSTANCE, NAME_LABEL].map(|name| (name, key.label(name)));
            let others = key.labels.iter();
            let others = others.filter(|(name, _)| ![JOB, INSTANCE, NAME_LABEL].contains(name));
            for (position, pair) in special.into_iter().chain(others).enumerate() {
                match previous.get_mut(position) {
                    Some(known) if *known == pair => continue,
                    Some(known) => *known = pair,
                    None => previous.push(pair),
                }
                self.insert(job, pair, last);
            }
        }
    }

    /// Adds the names of `other` that have a sample at or after `since`.
    pub(crate) fn merge(&mut self, other: &LabelIndex, since: Timestamp) {
        let refused = other.refused_until.filter(|last| *last >= since);
        self.refused_until = self.refused_until.max(refused);
        for (job, labels) in &other.jobs {
            for (name, label) in labels.iter().filter(|(_, label)| label.last >= since) {
                let Some(values) = &label.values else {
                    self.drop_values(job, name, label.last);
                    continue;
                };
                for (value, last) in values.iter().filter(|(_, last)| **last >= since) {
                    self.insert(job, (name, value), *last);
                }
            }
        }
    }

    /// Lists the labels of the series since `from`, for the jobs that `has_job` accepts. A name can appear twice.
    ///
    /// Returns `None` if the index does not know all of them.
    pub(crate) fn names(
        &self,
        has_job: impl Fn(&str) -> bool,
        from: Timestamp,
    ) -> Option<Vec<&str>> {
        let labels = self.labels(has_job, from)?;
        Some(labels.map(|(name, _)| name.as_str()).collect())
    }

    /// Like [`LabelIndex::names`], for the values of the label `name`.
    pub(crate) fn values(
        &self,
        name: &str,
        has_job: impl Fn(&str) -> bool,
        from: Timestamp,
    ) -> Option<Vec<&str>> {
        let mut found = Vec::new();
        for (_, label) in self
            .labels(has_job, from)?
            .filter(|(other, _)| *other == name)
        {
            let recent = label
                .values
                .as_ref()?
                .iter()
                .filter(|(_, last)| **last >= from);
            found.extend(recent.map(|(value, _)| value.as_str()));
        }
        Some(found)
    }

    fn labels(
        &self,
        has_job: impl Fn(&str) -> bool,
        from: Timestamp,
    ) -> Option<impl Iterator<Item = (&String, &Label)>> {
        let jobs = self.jobs.iter().filter(move |(job, _)| has_job(job));
        let labels = jobs.flat_map(|(_, labels)| labels);
        let is_complete = self.refused_until.is_none_or(|last| last < from);
        is_complete.then(|| labels.filter(move |(_, label)| label.last >= from))
    }

    /// Returns whether there is no room for a series that has a sample at `last`, and notes that.
    fn refuses(&mut self, last: Timestamp) -> bool {
        let is_full = self.bytes > BYTES_MAX;
        self.refused_until = self.refused_until.max(is_full.then_some(last));
        is_full
    }

    fn insert(&mut self, job: &str, (name, value): (&str, &str), last: Timestamp) {
        if value.is_empty() || self.refuses(last) {
            return;
        }
        let has_room = self.bytes <= VALUE_BYTES_MAX;
        let Some(values) = &mut self.label(job, name, last).values else {
            return;
        };
        if let Some(known) = values.get_mut(value) {
            *known = last.max(*known);
        } else if has_room && values.len() < VALUES_MAX {
            values.insert(value.into(), last);
            self.bytes += value.len() + ENTRY_BYTES;
        } else {
            tracing::debug!(job, label = name, "a label has too many values to index");
            self.drop_values(job, name, last);
        }
    }

    fn drop_values(&mut self, job: &str, name: &str, last: Timestamp) {
        if self.refuses(last) {
            return;
        }
        let values = self
            .label(job, name, last)
            .values
            .take()
            .unwrap_or_default();
        self.bytes -= values
            .keys()
            .map(|value| value.len() + ENTRY_BYTES)
            .sum::<usize>();
    }

    /// Returns a label, after noting that it has a sample at `last`.
    fn label(&mut self, job: &str, name: &str, last: Timestamp) -> &mut Label {
        let labels = entry(&mut self.jobs, job, &mut self.bytes, BTreeMap::new);
        let values = Some(BTreeMap::new());
        let label = entry(labels, name, &mut self.bytes, || Label { last, values });
        label.last = last.max(label.last);
        label
    }
}

/// Like [`BTreeMap::entry`], but copies `key`, and adds it to `bytes`, only if it is new.
fn entry<'a, T>(
    map: &'a mut BTreeMap<String, T>,
    key: &str,
    bytes: &mut usize,
    create: impl FnOnce() -> T,
) -> &'a mut T {
    if !map.contains_key(key) {
        *bytes += key.len() + ENTRY_BYTES + size_of::<T>();
        map.insert(key.into(), create());
    }
    map.get_mut(key).expect("it was just added")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(series: &[(&str, &str, &str, i64)]) -> LabelIndex {
        let keys = Vec::from_iter(series.iter().map(|(job, name, value, last)| {
            let mut key = SeriesKey::new("web:80", "requests");
            key.labels.insert(JOB, job);
            key.labels.insert(name, value);
            (key, Timestamp(*last))
        }));
        let mut index = LabelIndex::default();
        index.add(keys.iter().map(|(key, last)| (key, *last)));
        index
    }

    #[test]
    fn names_and_values_are_limited_by_job_and_time() {
        let index = index(&[
            ("a", "code", "200", 1),
            ("a", "code", "200", 9),
            ("a", "code", "500", 1),
            ("a", "old", "yes", 1),
            ("b", "code", "404", 9),
        ]);
        let [early, late] = [0, 5].map(Timestamp);
        let is_a = |job: &str| job == "a";

        assert_eq!(
            index.values("code", |_| true, early),
            Some(vec!["200", "500", "404"])
        );
        assert_eq!(index.values("code", is_a, late), Some(vec!["200"]));
        assert_eq!(
            index.names(is_a, late),
            Some(vec![NAME_LABEL, "code", INSTANCE, JOB])
        );
    }

    #[test]
    fn label_with_too_many_values_gives_no_answer_until_they_have_expired() {
        let ids = Vec::from_iter((0..=VALUES_MAX).map(|id| id.to_string()));
        let crowded = index(&Vec::from_iter(
            ids.iter().map(|id| ("a", "id", id.as_str(), 1)),
        ));
        assert_eq!(crowded.values("id", |_| true, Timestamp(0)), None);
        assert_eq!(crowded.values(JOB, |_| true, Timestamp(0)), Some(vec!["a"]));

        for (since, expected) in [(0, None), (5, Some(vec!["new"]))] {
            let mut merged = index(&[("a", "id", "new", 9)]);
            merged.merge(&crowded, Timestamp(since));
            assert_eq!(merged.values("id", |_| true, Timestamp(0)), expected);
        }
    }

    #[test]
    fn index_with_too_many_jobs_gives_no_answer_until_they_have_expired() {
        let jobs = Vec::from_iter((0..BYTES_MAX / ENTRY_BYTES).map(|job| job.to_string()));
        let full = index(&Vec::from_iter(
            jobs.iter().map(|job| (job.as_str(), "a", "b", 1)),
        ));
        assert_eq!(full.names(|_| true, Timestamp(0)), None);

        let mut later = index(&[("new", "a", "b", 9)]);
        later.merge(&full, Timestamp(5));
        assert_eq!(later.values(JOB, |_| true, Timestamp(0)), Some(vec!["new"]));
    }
}
