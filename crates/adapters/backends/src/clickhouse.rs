//! The ClickHouse store, over the HTTP interface.
//!
//! `ReplacingMergeTree` removes repeated rows only when it merges parts, so queries remove them
//! too. In a cluster, each table is a `Distributed` table, sharded by ID.

use crate::backend::{
    Access, Error, Store, StoredSeries, WriteReport, Writer, end_bucket, id, json, nullable,
    step_micros,
};
use crate::candidates::{Candidates, Filter};
use crate::endpoint::Endpoint;
use async_trait::async_trait;
use peermon_api::JournalEvent;
use peermon_api::archive::{ArchivedBucket, LogPage, ReadArchive, ReadArchivedEvents};
use peermon_model::Timestamp;
use peermon_outbound::http;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::sync::atomic::{AtomicBool, Ordering};
use url::Url;

/// Exceeds the size of the largest permitted result.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The 64-bit columns of a bucket.
const BUCKET_COLUMNS: usize = 7;

/// The name, columns and layout of each table. Times are Unix microseconds, and a NULL value
/// marks the end of a series.
const TABLES: [(&str, &str, &str); 3] = [
    (
        "series",
        "id Int64, node String, metric String, labels String, unit String, kind String",
        "ORDER BY (metric, node, id)",
    ),
    (
        "points",
        "id Int64, time Int64, value Nullable(Float64)",
        "PARTITION BY toYYYYMM(toDateTime(intDiv(time, 1000000))) ORDER BY (id, time)",
    ),
    (
        "events",
        "id Int64, time Int64, node String, kind String, message String, data String",
        "ORDER BY (time, id)",
    ),
];

pub(crate) struct ClickHouse {
    endpoint: Endpoint,
    /// Tables are created on every server. Other requests go to the first.
    servers: Vec<Url>,
    database: String,
    cluster: Option<String>,
    access: Access,
    has_tables: AtomicBool,
}

impl ClickHouse {
    /// Parses `clickhouse://HOST[:PORT][/DATABASE][?cluster=NAME&server=HOST:PORT...]`.
    pub(crate) fn new(endpoint: &Endpoint, access: Access) -> Result<ClickHouse, Error> {
        let url = &endpoint.url;
        let (scheme, port) = if url.scheme().ends_with("https") {
            ("https", 8443)
        } else {
            ("http", 8123)
        };
        let server = |address: &str| {
            let mut server = Url::parse(&format!("{scheme}://{address}/"))
                .map_err(|error| Error::Invalid(format!("invalid server {address:?}: {error}")))?;
            if address.ends_with(']') || !address.contains(':') {
                server.set_port(Some(port)).ok();
            }
            Ok::<_, Error>(server)
        };

        let mut servers = vec![server(
            &url[url::Position::BeforeHost..url::Position::AfterPort],
        )?];
        let mut cluster = None;
        for (name, value) in url.query_pairs() {
            match &*name {
                "server" => servers.push(server(&value)?),
                "cluster" => cluster = Some(value.into()),
                _ => {
                    return Err(Error::Invalid(format!(
                        "unknown parameter {name:?}; expected cluster or server"
                    )));
                }
            }
        }

        let database = match url.path().trim_matches('/') {
            "" => "peermon",
            name if name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') => name,
            name => {
                return Err(Error::Invalid(format!(
                    "invalid database {name:?}; use letters, digits and underscores"
                )));
            }
        };
        Ok(ClickHouse {
            endpoint: endpoint.clone(),
            servers,
            database: database.into(),
            cluster,
            access,
            has_tables: false.into(),
        })
    }

    async fn create_tables(&self) -> Result<(), Error> {
        let database = &self.database;
        let mut statements = vec![format!("CREATE DATABASE IF NOT EXISTS {database}")];
        for (name, columns, layout) in TABLES {
            let create = format!("CREATE TABLE IF NOT EXISTS {database}.{name}");
            let suffix = if self.cluster.is_some() { "_local" } else { "" };
            statements.push(format!(
                "{create}{suffix} ({columns}) ENGINE = ReplacingMergeTree {layout}"
            ));
            if let Some(cluster) = &self.cluster {
                let engine = format!(
                    "Distributed({}, {database}, {name}_local, id)",
                    quote(cluster)
                );
                statements.push(format!("{create} ({columns}) ENGINE = {engine}"));
            }
        }

        for server in &self.servers {
            for statement in &statements {
                let request = self.endpoint.post(server).await?.body(statement.clone());
                self.fetch(request).await?;
            }
        }
        Ok(())
    }

    /// Runs a statement, which may be followed by data.
    async fn execute(&self, body: Vec<u8>) -> Result<Vec<u8>, Error> {
        let may_write = self.access == Access::ReadWrite;
        if may_write && !self.has_tables.load(Ordering::Relaxed) {
            self.create_tables().await?;
        }
        let mut request = self
            .endpoint
            .post(&self.servers[0])
            .await?
            .body(body)
            .query(&[
                ("database", &*self.database),
                // Otherwise a late error is appended to a response that has the status 200.
                ("wait_end_of_query", "1"),
            ]);
        // An account with `readonly = 1` may change no setting.
        if may_write {
            request = request.query(&[
                // Report success only after every shard has the data.
                ("insert_distributed_sync", "1"),
                ("max_execution_time", "20"),
            ]);
        }
        let response = self.fetch(request).await;
        // A server that failed may come back empty.
        self.has_tables.store(response.is_ok(), Ordering::Relaxed);
        response
    }

    async fn fetch(&self, request: reqwest::RequestBuilder) -> Result<Vec<u8>, Error> {
        let response = http::fetch(request, RESPONSE_BYTES_MAX).await;
        response.map_err(|error| Error::Unavailable(self.endpoint.describe(&error)))
    }

    async fn select<T: DeserializeOwned>(&self, sql: &str) -> Result<Vec<T>, Error> {
        #[derive(Deserialize)]
        struct Response<T> {
            data: Vec<T>,
        }

        let body = self
            .execute(format!("{sql} FORMAT JSONCompact").into())
            .await?;
        Ok(serde_json::from_slice::<Response<T>>(&body)?.data)
    }
}

#[async_trait]
impl Writer for ClickHouse {
    // Uses RowBinary because ClickHouse rounds numbers that it parses from text.
    async fn write(&self, page: &LogPage) -> Result<WriteReport, Error> {
        let mut definitions = Vec::new();
        let mut points = Vec::new();
        let mut events = Vec::new();
        for series in &page.series {
            let key = &series.key;
            let id = id(&series.key);
            let strings = [
                &key.target,
                &key.metric,
                &json(&key.labels),
                series.unit.name(),
                series.kind.name(),
            ];
            push_row(&mut definitions, &[id], &strings);
            for &(time, value) in &series.points {
                push_row(&mut points, &[id, time.0], &[]);
                let value = nullable(value);
                points.push(u8::from(value.is_none()));
                points.extend(value.into_iter().flat_map(f64::to_le_bytes));
            }
        }
        for event in &page.events {
            let strings = [
                &*event.node,
                &event.kind,
                &event.message,
                &json(&event.data),
            ];
            push_row(&mut events, &[id(event), event.time.0], &strings);
        }

        for (table, rows) in [
            ("series", definitions),
            ("points", points),
            ("events", events),
        ] {
            if !rows.is_empty() {
                let statement = format!("INSERT INTO {table} FORMAT RowBinary\n");
                self.execute([statement.into_bytes(), rows].concat())
                    .await?;
            }
        }
        Ok(WriteReport::default())
    }
}

#[async_trait]
impl Store for ClickHouse {
    async fn series(&self, candidates: &Candidates<'_>) -> Result<Vec<StoredSeries>, Error> {
        let mut conditions = vec!["0".to_string()];
        conditions.extend(candidates.filters.iter().map(condition));
        let sql = format!(
            "SELECT DISTINCT id, node, metric, labels, unit, kind FROM series
             WHERE id > {} AND ({}) {} ORDER BY id LIMIT {}",
            candidates.after,
            conditions.join(" OR "),
            node_filter(candidates.targets),
            candidates.limit
        );
        let rows = self.select(&sql).await?.into_iter();
        rows.map(|(id, node, metric, labels, unit, kind)| {
            StoredSeries::from_row(integer(&id)?, [node, metric, labels, unit, kind])
        })
        .collect()
    }

    async fn buckets(
        &self,
        ids: &[i64],
        query: &ReadArchive,
        limit: usize,
    ) -> Result<Vec<(i64, ArchivedBucket)>, Error> {
        let ids = ids.iter().map(i64::to_string).collect::<Vec<_>>().join(",");
        let from = query.from.0;
        let to = query.to.0;
        let step = step_micros(query);
        let with_markers = u8::from(query.step.is_zero());
        let value = "assumeNotNull(value)";
        // RowBinary keeps NaN and infinities, which JSON would turn into null.
        let sql = format!(
            "SELECT id, max(time) AS latest, countIf(isNotNull(value)), argMax({value}, time),
                    min({value}), max({value}), sum({value})
             FROM points FINAL WHERE id IN ({ids}) AND time >= {from} AND time < {to}
                 AND (isNotNull(value) OR {with_markers})
             GROUP BY id, intDiv(time, {step}), isFinite({value}), isNaN({value})
             ORDER BY latest LIMIT {limit} FORMAT RowBinary"
        );

        let body = self.execute(sql.into()).await?;
        if !body.len().is_multiple_of(8 * BUCKET_COLUMNS) {
            return Err(Error::Unavailable("the response is incomplete".into()));
        }
        let (columns, _) = body.as_chunks();
        let (rows, _) = columns.as_chunks();
        Ok(rows.iter().map(bucket).collect())
    }

    async fn events(&self, query: &ReadArchivedEvents) -> Result<Vec<JournalEvent>, Error> {
        let from = query.from.0;
        let to = query.to.0;
        let limit = query.limit;
        let sql = format!(
            "SELECT time, kind, node, message, data FROM events FINAL
             WHERE startsWith(kind, {}) {} AND time >= {from} AND time < {to}
             ORDER BY time DESC LIMIT {limit}",
            quote(&query.kind),
            node_filter(&query.nodes)
        );
        let rows = self
            .select::<(_, _, _, _, String)>(&sql)
            .await?
            .into_iter()
            .rev();
        rows.map(|(time, kind, node, message, data)| {
            Ok(JournalEvent {
                time: Timestamp(integer(&time)?),
                kind,
                node,
                message,
                data: serde_json::from_str(&data)?,
            })
        })
        .collect()
    }
}

/// Decodes a 64-bit integer, which a server quotes or not depending on its settings.
fn integer(value: &serde_json::Value) -> Result<i64, Error> {
    Ok(match value.as_str() {
        Some(digits) => serde_json::from_str(digits)?,
        None => i64::deserialize(value)?,
    })
}

/// Decodes a row of the query for buckets.
fn bucket(row: &[[u8; 8]; BUCKET_COLUMNS]) -> (i64, ArchivedBucket) {
    let [id, time, count, last, min, max, sum] = *row;
    let id = i64::from_le_bytes(id);
    let time = Timestamp(i64::from_le_bytes(time));
    let count = u64::from_le_bytes(count);
    if count == 0 {
        return (id, end_bucket(time));
    }

    let bucket = ArchivedBucket {
        time,
        last: f64::from_le_bytes(last),
        min: f64::from_le_bytes(min),
        max: f64::from_le_bytes(max),
        sum: f64::from_le_bytes(sum),
        count,
    };
    (id, bucket)
}

/// Converts a filter to SQL, without `LIKE`, in which parts of a name would be wildcards.
fn condition(filter: &Filter<'_>) -> String {
    let mut parts = vec![match (filter.prefix, filter.is_whole_name) {
        (name, true) => format!("metric = {}", quote(name)),
        ("", false) => "1".into(),
        (prefix, false) => format!("startsWith(metric, {})", quote(prefix)),
    }];
    for (name, value) in &filter.labels {
        let entry = format!("{}:{}", json(name), json(value));
        parts.push(format!("position(labels, {}) > 0", quote(&entry)));
    }
    format!("({})", parts.join(" AND "))
}

/// Appends a RowBinary row of 64-bit columns followed by string columns.
fn push_row(rows: &mut Vec<u8>, numbers: &[i64], strings: &[&str]) {
    rows.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
    for string in strings {
        prost::encode_length_delimiter(string.len(), rows).expect("a vector can grow");
        rows.extend(string.as_bytes());
    }
}

fn node_filter(nodes: &[String]) -> String {
    if nodes.is_empty() {
        return String::new();
    }
    let names: Vec<_> = nodes.iter().map(|node| quote(node)).collect();
    format!("AND node IN ({})", names.join(","))
}

/// Returns a string literal. Older servers do not support query parameters.
fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}
