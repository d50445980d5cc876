//! The SQL of the tables `series`, `metrics` and `producers`.

use crate::error::{Error, Result};
use peermon_model::{Kind, LabelSet, Series, SeriesKey, Unit};
use rusqlite::{Connection, OptionalExtension, Params, params};
use std::collections::HashMap;

/// A row counts once more towards its producer's share for each this many bytes.
const BYTES_PER_WEIGHT: usize = 256;

/// A stored series.
pub(super) struct Row {
    pub(super) number: u32,
    pub(super) origin: String,
    pub(super) key: SeriesKey,
    pub(super) unit: Unit,
    pub(super) kind: Kind,
    pub(super) producer: i64,
    pub(super) weight: i64,
    pub(super) has_ended: bool,
    /// Unix seconds. If the series has ended, none of its samples is later.
    pub(super) last: i64,
}

/// A series that is about to be stored.
pub(super) struct NewRow<'a> {
    pub(super) series: &'a Series,
    /// The time of its first sample, in Unix seconds.
    pub(super) time: i64,
    origin: &'a str,
    labels: Vec<u8>,
}

impl<'a> NewRow<'a> {
    pub(super) fn new(origin: &'a str, series: &'a Series, time: i64) -> NewRow<'a> {
        NewRow {
            series,
            time,
            origin,
            labels: postcard::to_stdvec(&series.key.labels).expect("labels are serialisable"),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let key = &self.series.key;
        key.metric.len() + key.target.len() + self.labels.len() + self.origin.len()
    }

    /// Returns how much the row counts towards its producer's share.
    pub(super) fn weight(&self) -> i64 {
        (1 + self.bytes() / BYTES_PER_WEIGHT) as i64
    }

    /// Appends the row and returns its number, or `None` if all numbers have been used.
    pub(super) fn insert(&self, db: &Connection, producer: i64) -> Result<Option<u32>> {
        let values = params![
            metric_id(db, self.series)?,
            producer,
            self.weight(),
            self.time,
            self.origin,
            self.series.key.target,
            self.labels
        ];
        let sql = "INSERT INTO series VALUES (NULL, ?, ?, ?, 0, ?, ?, ?, ?)";
        let id = db.prepare_cached(sql)?.insert(values)?;
        let number = u32::try_from(id).ok();
        if number.is_none() {
            db.execute("DELETE FROM series WHERE id = ?", [id])?;
        }
        Ok(number)
    }
}

/// Returns the kind of a series, or `None` if it has been deleted.
pub(crate) fn kind(db: &Connection, number: u32) -> Result<Option<Kind>> {
    let sql = "SELECT type FROM series JOIN metrics ON metrics.id = metric WHERE series.id = ?";
    let mut statement = db.prepare_cached(sql)?;
    let json: Option<String> = statement.query_row([number], |row| row.get(0)).optional()?;
    let parsed = json.map(|json| serde_json::from_str::<(Unit, Kind)>(&json));
    Ok(parsed.transpose()?.map(|(_, kind)| kind))
}

pub(crate) fn decode_labels(bytes: &[u8]) -> Result<LabelSet> {
    let pairs: Vec<(&str, &str)> = postcard::from_bytes(bytes).map_err(Error::Labels)?;
    Ok(pairs.into_iter().collect())
}

/// Returns the ID of a producer, and adds the producer if it is new.
pub(super) fn producer_id(db: &Connection, name: &str) -> Result<i64> {
    let mut find = db.prepare_cached("SELECT id FROM producers WHERE name = ?")?;
    if let Some(id) = find.query_row([name], |row| row.get(0)).optional()? {
        return Ok(id);
    }
    let mut add = db.prepare("INSERT INTO producers VALUES (NULL, ?)")?;
    Ok(add.insert([name])?)
}

/// Returns the total weight of each producer's rows.
pub(super) fn usage(db: &Connection) -> Result<HashMap<i64, i64>> {
    // GROUP BY would sort the whole table in a temporary file.
    let mut statement = db.prepare("SELECT producer, weight FROM series")?;
    let mut rows = statement.query([])?;
    let mut usage = HashMap::new();
    while let Some(row) = rows.next()? {
        *usage.entry(row.get(0)?).or_default() += row.get::<_, i64>(1)?;
    }
    Ok(usage)
}

/// Visits the last `ended_max` series to end, and then the live ones.
pub(super) fn visit_recent(
    db: &Connection,
    ended_max: usize,
    mut visit: impl FnMut(Row),
) -> Result<()> {
    let ended = "series.id IN (SELECT id FROM series WHERE ended ORDER BY last DESC LIMIT ?)
                 ORDER BY series.id";
    select(db, ended, [ended_max as i64], &mut visit)?;
    select(db, "NOT ended", [], visit)
}

/// Returns up to `limit` of a producer's series that ended before `cutoff`, the earliest first.
pub(super) fn longest_ended(
    db: &Connection,
    producer: i64,
    cutoff: i64,
    limit: usize,
) -> Result<Vec<Row>> {
    let condition = "ended AND producer = ? AND last < ? ORDER BY last LIMIT ?";
    let mut rows = Vec::new();
    select(db, condition, [producer, cutoff, limit as i64], |row| {
        rows.push(row);
    })?;
    Ok(rows)
}

/// Returns the first `limit` series of an origin whose numbers follow `after`.
pub(super) fn of_origin(
    db: &Connection,
    origin: &str,
    after: u32,
    limit: usize,
) -> Result<Vec<Row>> {
    let condition = "origin = ? AND series.id > ? ORDER BY series.id LIMIT ?";
    let mut rows = Vec::new();
    select(db, condition, params![origin, after, limit as i64], |row| {
        rows.push(row);
    })?;
    Ok(rows)
}

/// Marks a row as live, with the unit and kind of `series`.
pub(super) fn reopen(db: &Connection, number: u32, series: &Series) -> Result<()> {
    db.prepare_cached("UPDATE series SET ended = 0 WHERE id = ?")?
        .execute([number])?;
    db.prepare_cached("UPDATE series SET metric = ?1 WHERE id = ?2 AND metric != ?1")?
        .execute(params![metric_id(db, series)?, number])?;
    Ok(())
}

pub(super) fn end(db: &Connection, number: u32, last: i64) -> Result<()> {
    db.prepare_cached("UPDATE series SET ended = 1, last = ? WHERE id = ?")?
        .execute(params![last, number])?;
    Ok(())
}

pub(super) fn delete(db: &Connection, number: u32) -> Result<()> {
    db.prepare_cached("DELETE FROM series WHERE id = ?")?
        .execute([number])?;
    Ok(())
}

/// Returns the ID of a series' name, unit and kind, and adds them if they are new.
fn metric_id(db: &Connection, series: &Series) -> Result<i64> {
    let unit_and_kind = serde_json::to_string(&(series.unit, series.kind))?;
    let values = [&series.key.metric, &unit_and_kind];
    let mut find = db.prepare_cached("SELECT id FROM metrics WHERE name = ? AND type = ?")?;
    if let Some(id) = find.query_row(values, |row| row.get(0)).optional()? {
        return Ok(id);
    }
    let mut add = db.prepare_cached("INSERT INTO metrics VALUES (NULL, ?, ?)")?;
    Ok(add.insert(values)?)
}

fn select(
    db: &Connection,
    condition: &str,
    values: impl Params,
    mut visit: impl FnMut(Row),
) -> Result<()> {
    // CROSS JOIN makes `series` the outer loop, which reads the file in order.
    let mut statement = db.prepare_cached(&format!(
        "SELECT series.id, origin, target, name, labels, type, producer, weight, ended, last
         FROM series CROSS JOIN metrics ON metrics.id = metric WHERE {condition}"
    ))?;
    let mut rows = statement.query(values)?;
    while let Some(row) = rows.next()? {
        let (unit, kind) = serde_json::from_str(&row.get::<_, String>(5)?)?;
        visit(Row {
            number: row.get(0)?,
            origin: row.get(1)?,
            key: SeriesKey {
                target: row.get(2)?,
                metric: row.get(3)?,
                labels: decode_labels(&row.get::<_, Vec<u8>>(4)?)?,
            },
            unit,
            kind,
            producer: row.get(6)?,
            weight: row.get(7)?,
            has_ended: row.get(8)?,
            last: row.get(9)?,
        });
    }
    Ok(())
}
