//! Reads the table of series in steps, without holding it in memory.

use super::rows::decode_labels;
use crate::error::Result;
use peermon_model::names::INSTANCE;
use peermon_model::{Kind, Selector, Series, SeriesId, SeriesKey, Timestamp, Unit};
use rusqlite::{Connection, OptionalExtension, params};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// Sorts after the `type` of every metric, which is a JSON array.
const AFTER_ALL_TYPES: &str = "~";

/// Chooses stored series.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SeriesFilter {
    /// A series must match one of these.
    #[serde(deserialize_with = "peermon_api::select::deserialize_selectors")]
    pub selectors: Vec<Selector>,
    /// The targets to include, or `None` for all.
    pub targets: Option<Vec<String>>,
    /// Whether to include replicas of other nodes' series.
    pub replicas: bool,
}

impl SeriesFilter {
    /// Returns whether a series has one of the targets and matches a selector.
    pub fn matches(&self, key: &SeriesKey) -> bool {
        self.has_target(&key.target) && self.selectors.iter().any(|one| one.matches(key))
    }

    fn has_target(&self, target: &String) -> bool {
        self.targets.as_ref().is_none_or(|all| all.contains(target))
    }
}

/// Whether a selection without replicas has this node's samples that came back from replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Restored {
    Include,
    Omit,
}

/// A position among the series that match a filter, in the order of their names and numbers.
///
/// The table may change between calls. Each call advances, and returns early at its deadline. The
/// `id` of a series is its number in the store.
#[derive(Debug)]
pub(crate) struct SeriesCursor {
    filter: SeriesFilter,
    restored: Restored,
    /// Series that ended before this Unix second are skipped.
    since: i64,
    /// The prefixes of the names that remain, in descending order. None starts with another.
    prefixes: Vec<String>,
    /// The name and type of the last metric that was reached.
    position: (String, String),
    /// That metric, if some of its series remain.
    metric: Option<MetricScan>,
}

#[derive(Debug)]
struct MetricScan {
    id: i64,
    unit: Unit,
    kind: Kind,
    /// The indices of the selectors that match the name.
    selectors: Vec<usize>,
    /// The number of the last row that was read.
    after: u32,
}

/// How a scan continues after a series.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Series,
    Name,
    Pause,
}

impl SeriesCursor {
    pub(crate) fn new(filter: SeriesFilter, restored: Restored) -> SeriesCursor {
        let all = filter.selectors.iter().flat_map(Selector::name_prefixes);
        let mut prefixes: Vec<_> = all.map(String::from).collect();
        prefixes.sort();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        prefixes.reverse();
        SeriesCursor {
            filter,
            restored,
            since: i64::MIN,
            prefixes,
            position: Default::default(),
            metric: None,
        }
    }

    /// Skips series that are known to have ended before `time`.
    pub(crate) fn since(mut self, time: Timestamp) -> SeriesCursor {
        self.since = time.as_millis().div_euclid(1000);
        self
    }

    pub(crate) fn is_done(&self) -> bool {
        self.prefixes.is_empty()
    }

    /// Returns up to `max` more series.
    pub(crate) fn next_series(
        &mut self,
        db: &Connection,
        max: usize,
        deadline: Instant,
    ) -> Result<Vec<Arc<Series>>> {
        let mut found = Vec::new();
        while !self.is_done() {
            self.step(db, deadline, |series| {
                found.push(Arc::new(series));
                if found.len() < max {
                    Next::Series
                } else {
                    Next::Pause
                }
            })?;
            if found.len() >= max || Instant::now() >= deadline {
                break;
            }
        }
        Ok(found)
    }

    /// Returns the first matching series of up to `max` more names, without reading the others.
    pub(crate) fn next_metrics(
        &mut self,
        db: &Connection,
        max: usize,
        deadline: Instant,
    ) -> Result<Vec<Arc<Series>>> {
        let mut found = Vec::new();
        while !self.is_done() {
            self.step(db, deadline, |series| {
                found.push(Arc::new(series));
                Next::Name
            })?;
            if found.len() >= max || Instant::now() >= deadline {
                break;
            }
        }
        Ok(found)
    }

    /// Adds the values that the next series have for `label` to `values`.
    pub(crate) fn next_label_values(
        &mut self,
        db: &Connection,
        label: &str,
        values: &mut BTreeSet<String>,
        deadline: Instant,
    ) -> Result<()> {
        while !self.is_done() {
            self.step(db, deadline, |series| {
                let value = match label {
                    INSTANCE => &series.key.target,
                    _ => series.key.label(label),
                };
                if !value.is_empty() && !values.contains(value) {
                    values.insert(value.into());
                }
                Next::Series
            })?;
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(())
    }

    /// Visits matching series of the current metric, or moves to the next metric.
    fn step(
        &mut self,
        db: &Connection,
        deadline: Instant,
        mut visit: impl FnMut(Series) -> Next,
    ) -> Result<()> {
        let Some(metric) = &mut self.metric else {
            return self.find_metric(db);
        };

        // Conditions in SQL could skip any number of rows without a look at the deadline.
        let mut statement = db.prepare_cached(
            "SELECT id, target, labels,
                    (NOT ended OR last >= ?3) AND (?4 OR origin = '' OR (?5 AND origin GLOB '/*')),
                    (SELECT name FROM producers WHERE producers.id = producer)
             FROM series WHERE metric = ?1 AND id > ?2 ORDER BY id",
        )?;
        let mut rows = statement.query(params![
            metric.id,
            metric.after,
            self.since,
            self.filter.replicas,
            self.restored == Restored::Include
        ])?;
        while let Some(row) = rows.next()? {
            metric.after = row.get(0)?;
            let target: String = row.get(1)?;
            let mut next = Next::Series;
            if row.get::<_, bool>(3)? && self.filter.has_target(&target) {
                let key = SeriesKey {
                    target,
                    metric: self.position.0.clone(),
                    labels: decode_labels(&row.get::<_, Vec<u8>>(2)?)?,
                };
                let mut selectors = metric.selectors.iter();
                if selectors.any(|&index| self.filter.selectors[index].matches(&key)) {
                    next = visit(Series {
                        id: SeriesId(metric.after.into()),
                        key,
                        unit: metric.unit,
                        kind: metric.kind,
                        producer: (row.get::<_, Option<String>>(4)?.as_deref()).map(Into::into),
                    });
                }
            }

            if next == Next::Name {
                self.position.1 = AFTER_ALL_TYPES.into();
                break;
            }
            if next == Next::Pause || Instant::now() >= deadline {
                return Ok(());
            }
        }
        self.metric = None;
        Ok(())
    }

    /// Moves to the next metric with the current prefix, or else to the next prefix.
    fn find_metric(&mut self, db: &Connection) -> Result<()> {
        let Some(prefix) = self.prefixes.last() else {
            return Ok(());
        };
        if self.position.0 < *prefix {
            self.position = (prefix.clone(), String::new());
        }

        let mut statement = db.prepare_cached(
            "SELECT id, name, type FROM metrics WHERE (name, type) > (?, ?)
             ORDER BY name, type LIMIT 1",
        )?;
        let next: Option<(i64, String, String)> = statement
            .query_row([&self.position.0, &self.position.1], |row| row.try_into())
            .optional()?;
        let Some((id, name, json)) = next.filter(|(_, name, _)| name.starts_with(prefix)) else {
            self.prefixes.pop();
            return Ok(());
        };

        let all = &self.filter.selectors;
        let matching = (0..all.len()).filter(|&index| all[index].matches_name(&name));
        let selectors: Vec<_> = matching.collect();
        if !selectors.is_empty() {
            let (unit, kind) = serde_json::from_str(&json)?;
            self.metric = Some(MetricScan {
                id,
                unit,
                kind,
                selectors,
                after: 0,
            });
        }
        self.position = (name, json);
        Ok(())
    }
}
