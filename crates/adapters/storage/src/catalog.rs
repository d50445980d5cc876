//! Maps series to the numbers under which their chunks are stored.

use crate::error::{Error, Result};
use crate::origin;
use peermon_model::{Kind, Point, Selector, Series, SeriesId, SeriesKey, Unit};
use rusqlite::{Connection, OptionalExtension, params};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

/// Cached results of [`Catalog::select`]. Replicas and writers repeat the same few filters.
const SELECTIONS_MAX: usize = 4;
/// New series per transaction, which bounds the write-ahead log.
const BATCH_SERIES: usize = 256;
/// Another node may have this fraction of the series. A store normally holds copies of two.
const AUTHOR_SERIES_DIVISOR: i64 = 4;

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

/// Series whose `id` is their number in the store.
type Selection = Arc<[Arc<Series>]>;

#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// Numbers by the address of the series, which the `Arc` keeps from being reused. `None` marks
    /// a series that exceeded the limit.
    numbers: HashMap<usize, (Arc<Series>, Option<u32>)>,
    selections: Vec<(SeriesFilter, Restored, Selection)>,
}

impl Catalog {
    /// Returns the number of a registered series.
    pub(crate) fn number(&self, series: &Arc<Series>) -> Option<u32> {
        self.numbers.get(&address(series))?.1
    }

    /// Registers the series of `points`. At `series_max`, the one unused for longest is deleted.
    pub(crate) fn register(
        &mut self,
        db: &Connection,
        origin: &str,
        points: &[Point],
        series_max: i64,
    ) -> Result<()> {
        let mut seen = HashSet::new();
        let is_new = |point: &&Point| {
            let address = address(&point.series);
            !self.numbers.contains_key(&address) && seen.insert(address)
        };
        let new: Vec<_> = points.iter().filter(is_new).collect();
        let author = origin::author(origin);
        if author.is_some() && !new.is_empty() {
            // Each new stream defines its series again, so forget those that no caller holds.
            self.numbers
                .retain(|_, (series, _)| Arc::strong_count(series) > 1);
        }

        let mut share = author.map(|author| Share {
            pattern: origin::received("*", author),
            series_max: series_max / AUTHOR_SERIES_DIVISOR,
            used: None,
        });
        for batch in new.chunks(BATCH_SERIES) {
            self.selections.clear();
            let transaction = db.unchecked_transaction()?;
            let count: i64 = db.query_row("SELECT count(*) FROM series", [], |row| row.get(0))?;
            let mut room = series_max - count;
            let mut numbers = Vec::new();
            for point in batch {
                let number = upsert(db, origin, point, &mut room, share.as_mut())?;
                numbers.push((address(&point.series), (Arc::clone(&point.series), number)));
            }
            transaction.commit()?;
            self.numbers.extend(numbers);
        }
        Ok(())
    }

    pub(crate) fn select(
        &mut self,
        db: &Connection,
        filter: &SeriesFilter,
        restored: Restored,
    ) -> Result<Selection> {
        let mut selections = self.selections.iter();
        if let Some((.., cached)) =
            selections.find(|entry| entry.0 == *filter && entry.1 == restored)
        {
            return Ok(Arc::clone(cached));
        }

        let mut found = BTreeMap::new();
        scan(db, filter, restored, None, |series| {
            found.insert(series.id, series);
            Ok(())
        })?;

        let selection: Selection = found.into_values().collect();
        self.selections
            .insert(0, (filter.clone(), restored, Arc::clone(&selection)));
        self.selections.truncate(SELECTIONS_MAX);
        Ok(selection)
    }
}

/// Visits each matching series once, without keeping them in memory.
pub(crate) fn scan(
    db: &Connection,
    filter: &SeriesFilter,
    restored: Restored,
    deadline: Option<Instant>,
    mut visit: impl FnMut(Arc<Series>) -> Result<()>,
) -> Result<()> {
    // Text is compared by bytes, and UTF-8 never contains 0xff.
    let mut statement = db.prepare_cached(
        "SELECT id, target, metric, labels, type FROM series
         WHERE metric BETWEEN ?1 AND ?1 || x'ff'
         AND (?2 OR origin = '' OR (?3 AND origin GLOB '/*'))",
    )?;
    let check_deadline = || match deadline {
        Some(deadline) if Instant::now() >= deadline => Err(Error::TimedOut),
        _ => Ok(()),
    };

    let mut visited = HashSet::new();
    let scans = filter.selectors.iter().flat_map(|selector| {
        let prefixes = selector.name_prefixes().into_iter();
        prefixes.map(move |prefix| (selector, prefix))
    });
    for (selector, prefix) in scans {
        check_deadline()?;
        let mut rows = statement.query(params![
            prefix,
            filter.replicas,
            restored == Restored::Include
        ])?;
        while let Some(row) = rows.next()? {
            check_deadline()?;
            let number: u32 = row.get(0)?;
            let mut key = SeriesKey::new(row.get::<_, String>(1)?, row.get::<_, String>(2)?);
            if !selector.matches_name(&key.metric) || !filter.has_target(&key.target) {
                continue;
            }

            key.labels = serde_json::from_str(&row.get::<_, String>(3)?)?;
            if selector.matches(&key) && visited.insert(number) {
                let (unit, kind) = serde_json::from_str(&row.get::<_, String>(4)?)?;
                visit(Arc::new(Series {
                    id: SeriesId(number.into()),
                    key,
                    unit,
                    kind,
                    producer: None,
                }))?;
            }
        }
    }
    Ok(())
}

/// The number of series that one other node may have, under any of its names.
struct Share {
    /// Matches the node's origins.
    pattern: String,
    series_max: i64,
    /// Counted when it is first needed.
    used: Option<i64>,
}

impl Share {
    /// Reserves room for a series, if necessary by deleting one of the node's that is unused.
    fn take(&mut self, db: &Connection, day: i64) -> Result<bool> {
        let count = "SELECT count(*) FROM series WHERE origin GLOB ?";
        let used = match self.used {
            Some(used) => used,
            None => db.query_row(count, [&self.pattern], |row| row.get(0))?,
        };
        self.used = Some((used + 1).min(self.series_max));

        let evict = "DELETE FROM series WHERE id = (SELECT id FROM series
                     WHERE last_day < ? - 2 AND origin GLOB ? ORDER BY last_day LIMIT 1)";
        Ok(used < self.series_max || db.execute(evict, params![day, self.pattern])? > 0)
    }
}

/// Returns the kind of a series, or `None` if it has been deleted.
pub(crate) fn kind(db: &Connection, number: u32) -> Result<Option<Kind>> {
    let mut statement = db.prepare_cached("SELECT type FROM series WHERE id = ?")?;
    let json: Option<String> = statement.query_row([number], |row| row.get(0)).optional()?;
    let parsed = json.map(|json| serde_json::from_str::<(Unit, Kind)>(&json));
    Ok(parsed.transpose()?.map(|(_, kind)| kind))
}

fn address(series: &Arc<Series>) -> usize {
    Arc::as_ptr(series).addr()
}

fn upsert(
    db: &Connection,
    origin: &str,
    point: &Point,
    room: &mut i64,
    share: Option<&mut Share>,
) -> Result<Option<u32>> {
    let Series {
        key, unit, kind, ..
    } = &*point.series;
    let labels = serde_json::to_string(&key.labels)?;
    let unit_and_kind = serde_json::to_string(&(unit, kind))?;
    let day = point.time.as_seconds() as i64 / 86_400;
    let values = params![key.metric, key.target, labels, origin, unit_and_kind, day];

    let mut update = db.prepare_cached(
        "UPDATE series SET type = ?5, last_day = ?6
         WHERE metric = ?1 AND target = ?2 AND labels = ?3 AND origin = ?4 RETURNING id",
    )?;
    if let Some(number) = update.query_row(values, |row| row.get(0)).optional()? {
        return Ok(Some(number));
    }

    if let Some(share) = share
        && !share.take(db, day)?
    {
        return Ok(None);
    }
    let evict = "DELETE FROM series WHERE id =
                 (SELECT id FROM series WHERE last_day < ? - 2 ORDER BY last_day LIMIT 1)";
    if *room <= 0 && db.execute(evict, [day])? == 0 {
        return Ok(None);
    }
    *room -= 1;
    let mut insert = db.prepare_cached("INSERT INTO series VALUES (NULL, ?, ?, ?, ?, ?, ?)")?;
    Ok(u32::try_from(insert.insert(values)?).ok())
}
