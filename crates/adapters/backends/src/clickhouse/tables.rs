//! The tables, and the rows that a page adds to them.
//!
//! Times are Unix microseconds, and a NULL value marks the end of a series. `points` is sorted by metric first, so that a
//! query of one metric on all hosts reads adjacent rows. A series has a row in `series` for each week in which it has
//! samples, so that old weeks can be dropped from both tables.

use super::quote;
use crate::backend::{id, json, nullable};
use crate::described::Described;
use peermon_api::JournalEvent;
use peermon_api::archive::RawSeries;
use peermon_model::Timestamp;

const DAY_MICROS: i64 = 86_400_000_000;
/// The first major version whose codecs are used.
const CODECS_SINCE: u32 = 20;

/// Returns the statements that create what is missing on a server with this major version. `tables` are those in the
/// database, or `None` if that is missing too.
pub(super) fn create(
    database: &str,
    cluster: Option<&str>,
    version: u32,
    tables: Option<&[&str]>,
) -> Vec<String> {
    let (zstd, delta) = if version >= CODECS_SINCE {
        ("CODEC(ZSTD)", "CODEC(Delta, ZSTD)")
    } else {
        ("", "")
    };
    let by_week = "PARTITION BY toMonday(toDateTime(intDiv(time, 1000000), 'UTC'))";
    let series = format!(
        "(week Date, metric_id UInt32, id Int64, node String, metric String, labels String {zstd},
          unit String, kind String)
         ENGINE = ReplacingMergeTree PARTITION BY week ORDER BY (metric, node, id)"
    );
    let points = format!(
        "(metric_id UInt32 {zstd}, id Int64 {zstd}, time Int64 {delta}, value Nullable(Float64) {zstd},
          recorder UInt32 {zstd})
         ENGINE = ReplacingMergeTree {by_week} ORDER BY (metric_id, id, time)"
    );
    let events = format!(
        "(id Int64, time Int64, node String, kind String, message String {zstd}, data String {zstd})
         ENGINE = ReplacingMergeTree {by_week} ORDER BY (time, id)"
    );

    // `IF NOT EXISTS` is for nodes that start together. It needs the right to create in any case.
    let mut statements = Vec::new();
    if tables.is_none() {
        statements.push(format!("CREATE DATABASE IF NOT EXISTS {database}"));
    }
    let mut add = |name: &str, definition: &str| {
        if !tables.unwrap_or_default().contains(&name) {
            statements.push(format!(
                "CREATE TABLE IF NOT EXISTS {database}.{name} {definition}"
            ));
        }
    };
    for (name, definition) in [("series", series), ("points", points), ("events", events)] {
        let Some(cluster) = cluster.map(quote) else {
            add(name, &definition);
            continue;
        };
        let local = format!("{name}_local");
        add(&local, &definition);
        let engine = format!("Distributed({cluster}, {database}, {local}, id)");
        add(name, &format!("AS {database}.{local} ENGINE = {engine}"));
    }
    statements
}

/// Derives the column `metric_id` from a name. It only places rows, so two metrics may have the same.
pub(super) fn metric_id(metric: &str) -> u32 {
    id(&metric) as u32
}

/// Returns the Monday that begins the week of `time`, in days since 1970.
pub(super) fn week(time: Timestamp) -> u16 {
    let day = time.0.div_euclid(DAY_MICROS);
    // 1970 began on a Thursday.
    let monday = day - (day + 3).rem_euclid(7);
    monday.clamp(0, i64::from(u16::MAX - 1)) as u16
}

/// A statement for each table. They use RowBinary, because ClickHouse rounds numbers that it parses from text.
#[derive(Default)]
pub(super) struct Inserts {
    series: Vec<u8>,
    points: Vec<u8>,
    events: Vec<u8>,
    /// The keys of the rows for `series`.
    pub(super) newly_described: Vec<i64>,
}

impl Inserts {
    pub(super) fn add_series(&mut self, all: &[RawSeries], described: &Described) {
        for of_metric in all.chunk_by(|a, b| a.key.metric == b.key.metric) {
            let metric_id = metric_id(&of_metric[0].key.metric);
            for series in of_metric {
                let id = id(&series.key);
                self.describe(series, metric_id, id, described);
                for &(time, value) in &series.points {
                    let rows = begin_row(&mut self.points, "points");
                    rows.extend_from_slice(&metric_id.to_le_bytes());
                    push_columns(rows, &[id, time.0], &[]);
                    let value = nullable(value);
                    rows.push(u8::from(value.is_none()));
                    if let Some(value) = value {
                        rows.extend_from_slice(&value.to_le_bytes());
                    }
                    rows.extend_from_slice(&series.recorder.0.to_le_bytes());
                }
            }
        }
    }

    pub(super) fn add_event(&mut self, event: &JournalEvent) {
        let strings = [
            &*event.node,
            &event.kind,
            &event.message,
            &json(&event.data),
        ];
        push_columns(
            begin_row(&mut self.events, "events"),
            &[id(event), event.time.0],
            &strings,
        );
    }

    /// Removes the statements that have rows, in the order in which they must run.
    pub(super) fn take_statements(&mut self) -> Vec<Vec<u8>> {
        let all = [&mut self.series, &mut self.points, &mut self.events].map(std::mem::take);
        all.into_iter().filter(|one| !one.is_empty()).collect()
    }

    fn describe(&mut self, series: &RawSeries, metric_id: u32, id: i64, described: &Described) {
        for of_week in series.points.chunk_by(|a, b| week(a.0) == week(b.0)) {
            let week = week(of_week[0].0);
            // An ID is a hash, so the sum is as unique as the pair.
            let row = id.wrapping_add(week.into());
            if described.contains(row) {
                continue;
            }
            self.newly_described.push(row);

            let key = &series.key;
            let rows = begin_row(&mut self.series, "series");
            rows.extend_from_slice(&week.to_le_bytes());
            rows.extend_from_slice(&metric_id.to_le_bytes());
            let strings = [
                &key.target,
                &key.metric,
                &json(&key.labels),
                series.unit.name(),
                series.kind.name(),
            ];
            push_columns(rows, &[id], &strings);
        }
    }
}

fn begin_row<'a>(statement: &'a mut Vec<u8>, table: &str) -> &'a mut Vec<u8> {
    if statement.is_empty() {
        *statement = format!("INSERT INTO {table} FORMAT RowBinary\n").into_bytes();
    }
    statement
}

/// Appends 64-bit columns, and then string columns.
fn push_columns(rows: &mut Vec<u8>, numbers: &[i64], strings: &[&str]) {
    for number in numbers {
        rows.extend_from_slice(&number.to_le_bytes());
    }
    for string in strings {
        prost::encode_length_delimiter(string.len(), rows).expect("a vector can grow");
        rows.extend_from_slice(string.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, SeriesKey, Unit};

    #[test]
    fn series_is_described_once_for_each_week() {
        // 1 January 2024.
        let monday = 19_723 * DAY_MICROS;
        let mut described = Described::default();
        for (time, statements) in [
            (monday - 2, 2),
            (monday - 1, 1),
            (monday, 2),
            (monday + 1, 1),
        ] {
            let series = RawSeries {
                key: SeriesKey::new("n0", "x"),
                unit: Unit::None,
                kind: Kind::Gauge,
                points: vec![(Timestamp(time), 1.0)],
                recorder: peermon_api::archive::RecorderId::default(),
            };
            let mut inserts = Inserts::default();
            inserts.add_series(&[series], &described);
            assert_eq!(inserts.take_statements().len(), statements, "{time}");
            described.extend(inserts.newly_described, std::time::Instant::now());
        }
    }
}
