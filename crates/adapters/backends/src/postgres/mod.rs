//! The PostgreSQL store.

mod connection;
mod schema;
mod url;

use self::url::Options;
use crate::backend::{
    Access, Error, LATEST_PERIOD, SampleVisitor, Store, StoredSeries, WriteReport, Writer, column,
    id, json, micros, nullable,
};
use crate::candidates::{Candidates, Points};
use crate::described::Described;
use async_trait::async_trait;
use connection::{Transaction, Values};
use peermon_api::JournalEvent;
use peermon_api::archive::{
    ArchivedBucket, KeyPart, LogPage, ReadArchivedEvents, RecorderId, Reduction,
};
use peermon_model::{SeriesKey, Timestamp, float};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::Mutex;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

/// Up to 130,000 samples, which a slow disk inserts within the time limit of a statement.
const WRITE_BYTES: usize = 2 << 20;
/// Huge values are divided by this power of two for summing, because an overflow is an error.
const HUGE_SCALE: f64 = 4_294_967_296.0;

/// Connects for each operation, because a large cluster has more nodes than PostgreSQL allows
/// connections.
pub(crate) struct Postgres {
    options: Options,
    secret_file: Option<PathBuf>,
    access: Access,
    described: Mutex<Described>,
}

impl Postgres {
    /// `url` is what follows the scheme and `://`.
    pub(crate) fn new(
        url: &str,
        secret_file: Option<PathBuf>,
        access: Access,
    ) -> Result<Postgres, Error> {
        Ok(Postgres {
            options: Options::parse(url)?,
            secret_file,
            access,
            described: Mutex::default(),
        })
    }

    /// Begins a transaction in which the tables exist, if the account may write.
    async fn begin(&self) -> Result<Transaction, Error> {
        let transaction = Transaction::begin(&self.options, self.secret_file.as_deref()).await?;
        if self.access == Access::ReadWrite {
            match schema::create_missing(&transaction).await {
                Ok(true) => *self.described.lock().await = Described::default(),
                Ok(false) => {}
                Err(error) => return transaction.end(Err(error)).await,
            }
        }
        Ok(transaction)
    }

    async fn select(&self, sql: &str, values: &Values<'_>) -> Result<Vec<Row>, Error> {
        let transaction = self.begin().await?;
        let rows = transaction.query(sql, values).await;
        transaction.end(rows).await
    }

    /// Returns some columns of the candidates, sorted by the first.
    async fn select_series(
        &self,
        columns: &str,
        candidates: &Candidates<'_>,
    ) -> Result<Vec<Row>, Error> {
        let filters = candidates.filters.iter().map(|filter| {
            serde_json::json!({
                "prefix": text(filter.prefix),
                "is_whole_name": filter.is_whole_name,
                "required": filter.labels,
            })
        });
        let filters = json(&Vec::from_iter(filters));
        let targets: Vec<_> = candidates.targets.iter().map(|name| text(name)).collect();

        // The planner cannot see into the filters, but uses the index for a list of names.
        let names = candidates
            .filters
            .iter()
            .map(|filter| filter.is_whole_name.then(|| text(filter.prefix)));
        let names = names.collect::<Option<Vec<_>>>().unwrap_or_default();

        let sql = format!(
            "WITH filters AS MATERIALIZED (
                 SELECT * FROM jsonb_to_recordset($1::text::jsonb)
                     AS (prefix text, is_whole_name boolean, required jsonb))
             SELECT {columns} FROM peermon.series
             WHERE id > $2 AND (node = ANY($3) OR cardinality($3) = 0)
                 AND (metric = ANY($4) OR cardinality($4) = 0) AND EXISTS (
                     SELECT FROM filters WHERE starts_with(metric, prefix)
                         AND (metric = prefix OR NOT is_whole_name) AND labels @> required)
             ORDER BY 1 LIMIT {}",
            candidates.limit
        );
        let values: &Values<'_> = &[
            (&filters, Type::TEXT),
            (&candidates.after, Type::INT8),
            (&targets, Type::TEXT_ARRAY),
            (&names, Type::TEXT_ARRAY),
        ];
        self.select(&sql, values).await
    }

    /// Inserts a page, and returns the IDs of the series that were not `described`.
    async fn insert(
        transaction: &Transaction,
        page: &LogPage,
        described: &Described,
    ) -> Result<Vec<i64>, Error> {
        let mut new = Vec::new();
        let mut definitions = Vec::new();
        let mut ids = Vec::new();
        let mut times = Vec::new();
        let mut values = Vec::new();
        let mut recorders = Vec::new();
        for series in &page.series {
            let id = id(&series.key);
            if !described.contains(id) {
                new.push(id);
                let key = storable(&series.key);
                definitions.push(serde_json::json!({
                    "id": id, "node": key.target, "metric": key.metric, "labels": key.labels,
                    "unit": series.unit, "kind": series.kind,
                    "exact_key": (key != series.key).then(|| json(&series.key)),
                }));
            }
            for &(time, value) in &series.points {
                ids.push(id);
                times.push(system_time(time));
                values.push(nullable(value));
                recorders.push(series.recorder.0.cast_signed());
            }
        }

        let sql = "INSERT INTO peermon.series
                   SELECT * FROM jsonb_populate_recordset(NULL::peermon.series, $1::text::jsonb)
                   ON CONFLICT DO NOTHING";
        transaction
            .query(sql, &[(&json(&definitions), Type::TEXT)])
            .await?;
        let sql = "INSERT INTO peermon.points
                   SELECT * FROM unnest($1::bigint[], $2::timestamptz[], $3::float8[], $4::integer[])
                   ON CONFLICT DO NOTHING";
        let columns: &Values<'_> = &[
            (&ids, Type::INT8_ARRAY),
            (&times, Type::TIMESTAMPTZ_ARRAY),
            (&values, Type::FLOAT8_ARRAY),
            (&recorders, Type::INT4_ARRAY),
        ];
        transaction.query(sql, columns).await?;

        let sql = "INSERT INTO peermon.events VALUES ($1, $2, $3, $4, $5, $6::text::json)
                   ON CONFLICT DO NOTHING";
        for event in &page.events {
            let time = system_time(event.time);
            let data = json(&event.data);
            let node = text(&event.node);
            let message = text(&event.message);
            let row: &Values<'_> = &[
                (&id(event), Type::INT8),
                (&time, Type::TIMESTAMPTZ),
                (&node, Type::TEXT),
                (&event.kind, Type::TEXT),
                (&message, Type::TEXT),
                (&data, Type::TEXT),
            ];
            transaction.query(sql, row).await?;
        }
        Ok(new)
    }
}

#[async_trait]
impl Writer for Postgres {
    async fn write(&self, page: &LogPage) -> Result<WriteReport, Error> {
        let transaction = self.begin().await?;

        // A server that fails may come back without the rows, so only a successful write puts this back.
        let mut described = std::mem::take(&mut *self.described.lock().await);
        let new = Postgres::insert(&transaction, page, &described).await;
        let new = transaction.end(new).await?;
        described.extend(new, Instant::now());
        *self.described.lock().await = described;
        Ok(WriteReport::default())
    }
}

#[async_trait]
impl Store for Postgres {
    fn write_bytes(&self) -> usize {
        WRITE_BYTES
    }

    async fn series(&self, candidates: &Candidates<'_>) -> Result<Vec<StoredSeries>, Error> {
        let columns = "id, node, metric, labels::text, unit, kind, exact_key";
        let rows = self.select_series(columns, candidates).await?;
        rows.iter().map(stored_series).collect()
    }

    async fn distinct(
        &self,
        parts: &[KeyPart],
        candidates: &Candidates<'_>,
    ) -> Result<Vec<Vec<String>>, Error> {
        let columns = parts.iter().map(|part| format!("{}::text", column(*part)));
        let columns = format!("DISTINCT {}", Vec::from_iter(columns).join(", "));
        let rows = self.select_series(&columns, candidates).await?;
        let texts = |row: &Row| {
            (0..parts.len())
                .map(|index| Ok(row.try_get(index)?))
                .collect()
        };
        rows.iter().map(texts).collect()
    }

    async fn samples(
        &self,
        points: &Points,
        reduction: Reduction,
        visit: &mut SampleVisitor<'_>,
    ) -> Result<(), Error> {
        let all = "id, micros, value, recorder
                   FROM peermon.points, int8(extract(epoch FROM time) * 1000000) AS micros
                   WHERE id = ANY($1) AND time >= $2 AND time < $3";
        let reduced = match reduction {
            Reduction::None | Reduction::Buckets(_) => all.into(),
            Reduction::Windows { end, step, length } => {
                format!(
                    "{all} AND ({} - micros) % {} < {}",
                    end.0,
                    micros(step),
                    micros(length)
                )
            }
            Reduction::Latest { end, step } => {
                let age = format!("({} - micros)", end.0);
                let step = micros(step);
                let period = format!(
                    "id, {age} / {step}, {age} % {step} / {}",
                    micros(LATEST_PERIOD)
                );
                format!("DISTINCT ON ({period}) {all} ORDER BY {period}, micros DESC")
            }
        };
        // A row for each sample would take several times the memory.
        let sql = format!(
            "SELECT id, array_agg(micros), array_agg(value), array_agg(recorder)
             FROM (SELECT {reduced} LIMIT {}) AS samples GROUP BY id",
            points.limit
        );

        let from = system_time(points.times.start);
        let to = system_time(points.times.end);
        let values: &Values<'_> = &[
            (&points.ids, Type::INT8_ARRAY),
            (&from, Type::TIMESTAMPTZ),
            (&to, Type::TIMESTAMPTZ),
        ];
        for row in self.select(&sql, values).await? {
            let id = row.try_get(0)?;
            let times: Vec<i64> = row.try_get(1)?;
            let values: Vec<Option<f64>> = row.try_get(2)?;
            let recorders: Vec<i32> = row.try_get(3)?;
            for ((time, value), recorder) in times.into_iter().zip(values).zip(recorders) {
                let recorder = RecorderId(recorder.cast_unsigned());
                visit(id, Timestamp(time), value.unwrap_or(float::STALE), recorder);
            }
        }
        Ok(())
    }

    async fn buckets(
        &self,
        points: &Points,
        width: Duration,
    ) -> Result<Vec<(i64, ArchivedBucket)>, Error> {
        // Arrays compare by their first element, so the largest pair holds the last value.
        // PostgreSQL sorts NaN above all numbers, and takes it to equal itself.
        let sql = "SELECT id, max(micros), count(value), (max(ARRAY[micros::float8, value]))[2],
                          min(value), max(value),
                          coalesce(sum(value) FILTER (WHERE abs(value) < 1e290), 0),
                          coalesce(sum(value / $6) FILTER (WHERE abs(value) >= 1e290), 0)
                   FROM peermon.points, int8(extract(epoch FROM time) * 1000000) AS micros
                   WHERE id = ANY($1) AND time >= $2 AND time < $3 AND value IS NOT NULL
                   GROUP BY id, micros / $4, abs(value) < 'Infinity', value = 'NaN'
                   ORDER BY 2 LIMIT $5";
        let from = system_time(points.times.start);
        let to = system_time(points.times.end);
        let limit = points.limit as i64;
        let values: &Values<'_> = &[
            (&points.ids, Type::INT8_ARRAY),
            (&from, Type::TIMESTAMPTZ),
            (&to, Type::TIMESTAMPTZ),
            (&micros(width), Type::INT8),
            (&limit, Type::INT8),
            (&HUGE_SCALE, Type::FLOAT8),
        ];
        let rows = self.select(sql, values).await?;
        rows.iter()
            .map(|row| Ok((row.try_get(0)?, bucket(row)?)))
            .collect()
    }

    async fn events(&self, query: &ReadArchivedEvents) -> Result<Vec<JournalEvent>, Error> {
        let sql = "SELECT int8(extract(epoch FROM time) * 1000000), kind, node, message, data::text
                   FROM peermon.events
                   WHERE starts_with(kind, $1) AND (node = ANY($2) OR cardinality($2) = 0)
                     AND time >= $3 AND time < $4
                   ORDER BY time DESC LIMIT $5";
        let from = system_time(query.from);
        let to = system_time(query.to);
        let values: &Values<'_> = &[
            (&query.kind, Type::TEXT),
            (&query.nodes, Type::TEXT_ARRAY),
            (&from, Type::TIMESTAMPTZ),
            (&to, Type::TIMESTAMPTZ),
            (&i64::from(query.limit), Type::INT8),
        ];
        let rows = self.select(sql, values).await?;
        rows.iter()
            .rev()
            .map(|row| {
                Ok(JournalEvent {
                    time: Timestamp(row.try_get(0)?),
                    kind: row.try_get(1)?,
                    node: row.try_get(2)?,
                    message: row.try_get(3)?,
                    data: serde_json::from_str(row.try_get(4)?)?,
                })
            })
            .collect()
    }
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Error {
        Error::Unavailable(peermon_outbound::describe(&error))
    }
}

fn stored_series(row: &Row) -> Result<StoredSeries, Error> {
    let columns = [
        row.try_get(1)?,
        row.try_get(2)?,
        row.try_get(3)?,
        row.try_get(4)?,
        row.try_get(5)?,
    ];
    let mut series = StoredSeries::from_row(row.try_get(0)?, columns)?;
    if let Some(exact_key) = row.try_get(6)? {
        series.key = serde_json::from_str(exact_key)?;
    }
    Ok(series)
}

fn bucket(row: &Row) -> Result<ArchivedBucket, Error> {
    let time = Timestamp(row.try_get(1)?);
    let count = row.try_get::<_, i64>(2)?.unsigned_abs();
    Ok(ArchivedBucket {
        time,
        last: row.try_get(3)?,
        min: row.try_get(4)?,
        max: row.try_get(5)?,
        sum: row.try_get::<_, f64>(6)? + row.try_get::<_, f64>(7)? * HUGE_SCALE,
        count,
    })
}

fn storable(key: &SeriesKey) -> SeriesKey {
    SeriesKey {
        target: text(&key.target),
        metric: text(&key.metric),
        labels: key.labels.iter().map(|(k, v)| (text(k), text(v))).collect(),
    }
}

fn system_time(time: Timestamp) -> SystemTime {
    UNIX_EPOCH + time.since(Timestamp(0))
}

/// Replaces NUL, which PostgreSQL cannot store.
fn text(text: &str) -> String {
    text.replace('\0', " ")
}
