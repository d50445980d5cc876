//! The ClickHouse store, over the HTTP interface.
//!
//! `ReplacingMergeTree` removes repeated rows only when it merges parts, so queries remove them
//! too. In a cluster, each table is a `Distributed` table, sharded by ID.

mod exception;
mod native;
mod tables;

use crate::backend::{
    Access, Error, LATEST_PERIOD, SampleVisitor, Store, StoredSeries, WriteReport, Writer, column,
    json, micros,
};
use crate::candidates::{Candidates, Filter, Points};
use crate::described::Described;
use crate::endpoint::Endpoint;
use async_trait::async_trait;
use exception::Exception;
use peermon_api::JournalEvent;
use peermon_api::archive::{ArchivedBucket, KeyPart, LogPage, ReadArchivedEvents, Reduction};
use peermon_model::Timestamp;
use peermon_outbound::http;
use reqwest::{RequestBuilder, Response, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tables::{Inserts, metric_id, week};
use tokio::sync::Mutex;
use url::Url;

/// Exceeds the size of the largest permitted result.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The part of an error that is read. Its name comes last, after the statement that it may quote.
const ERROR_BYTES_MAX: usize = 1 << 20;
/// The characters of an error that may be shown.
const REPLY_CHARACTERS_MAX: usize = 300;
/// The 64-bit columns of a bucket.
const BUCKET_COLUMNS: usize = 7;
/// Up to a million samples. Each insert makes a part, which the server must merge.
const WRITE_BYTES: usize = 16 << 20;
/// The series that are encoded before other tasks get a turn.
const SERIES_PER_TURN: usize = 1024;
/// The metrics that fit in a statement beside the IDs. With more, it would read most of the table anyway.
const METRICS_MAX: usize = 2000;

pub(crate) struct ClickHouse {
    endpoint: Endpoint,
    /// Tables are created on every server. Other requests go to the first.
    servers: Vec<Url>,
    database: String,
    cluster: Option<String>,
    access: Access,
    has_tables: AtomicBool,
    described: Mutex<Described>,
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
            described: Mutex::default(),
        })
    }

    async fn create_tables(&self) -> Result<(), Error> {
        let database = &self.database;
        for server in &self.servers {
            let major = "SELECT toUInt32(splitByChar('.', version())[1])";
            let version = serde_json::from_str(&self.ask(server, major.into()).await?)?;
            if self.cluster.is_some() {
                self.check_sharded(server).await?;
            }

            let sql = format!("SELECT name FROM system.databases WHERE name = '{database}'");
            let has_database = !self.ask(server, sql).await?.is_empty();
            let sql = format!("SELECT name FROM system.tables WHERE database = '{database}'");
            let names = self.ask(server, sql).await?;
            let names = Vec::from_iter(names.lines());
            let names = has_database.then_some(&names[..]);
            for statement in tables::create(database, self.cluster.as_deref(), version, names) {
                tracing::debug!(%server, statement, "creating what ClickHouse lacks");
                let reply = self.ask(server, statement).await.map_err(|error| {
                    Error::Unavailable(format!("cannot create the tables of {database}: {error}"))
                })?;
                expect_empty(reply.as_bytes())?;
            }
        }
        self.has_tables.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Runs a statement on one server, whether or not that has the database.
    async fn ask(&self, server: &Url, sql: String) -> Result<String, Error> {
        let request = self.endpoint.post(server).await?;
        let reply = self.fetch(request.body(sql)).await?;
        Ok(String::from_utf8_lossy(&reply).into())
    }

    /// Fails if `server` has the tables of an unsharded store, which would go on receiving all data.
    async fn check_sharded(&self, server: &Url) -> Result<(), Error> {
        let database = &self.database;
        let sql = format!(
            "SELECT name FROM system.tables WHERE database = '{database}'
             AND name IN ('series', 'points', 'events') AND engine != 'Distributed' LIMIT 1"
        );
        match self.ask(server, sql).await?.trim() {
            "" => Ok(()),
            table => Err(Error::Unavailable(format!(
                "{server} has a table from before the store was sharded; \
                 run there: RENAME TABLE {database}.{table} TO {database}.{table}_local"
            ))),
        }
    }

    /// Runs a statement, which may be followed by data.
    async fn execute(&self, body: Vec<u8>) -> Result<Vec<u8>, Error> {
        let request = self.request(body).await?;
        // Otherwise a late error is appended to a response that has the status 200.
        self.fetch(request.query(&[("wait_end_of_query", "1")]))
            .await
    }

    async fn request(&self, body: Vec<u8>) -> Result<RequestBuilder, Error> {
        let may_write = self.access == Access::ReadWrite;
        if may_write && !self.has_tables.load(Ordering::Relaxed) {
            self.create_tables().await?;
        }
        let mut request = self
            .endpoint
            .post(&self.servers[0])
            .await?
            .body(body)
            .query(&[("database", &self.database)]);
        // An account with `readonly = 1` may change no setting.
        if may_write {
            request = request.query(&[
                // Report success only after every shard has the data.
                ("insert_distributed_sync", "1"),
                ("max_execution_time", "20"),
            ]);
        }
        Ok(request)
    }

    async fn fetch(&self, request: RequestBuilder) -> Result<Vec<u8>, Error> {
        let body = http::read(self.send(request).await?, RESPONSE_BYTES_MAX).await;
        body.map_err(|error| self.failure(&error))
    }

    /// Returns the response, unless its head reports an error.
    async fn send(&self, request: RequestBuilder) -> Result<Response, Error> {
        let response = http::send(request).await;
        let mut response = response.map_err(|error| self.failure(&error))?;
        let code = Exception::announced(&response);
        if code.is_none() && response.status().is_success() {
            return Ok(response);
        }

        let mut body = Vec::new();
        while body.len() < ERROR_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk);
        }
        Err(self.refusal(response.status(), code, &body))
    }

    fn refusal(&self, status: StatusCode, code: Option<u32>, body: &[u8]) -> Error {
        let text = String::from_utf8_lossy(body);
        let start: String = text.trim().chars().take(REPLY_CHARACTERS_MAX).collect();
        let reply = http::Error::Status(status, start.replace(char::is_control, " "));
        let reply = self.endpoint.describe(&reply);
        Error::Unavailable(match Exception::find(code, &text) {
            Some(exception) if exception.is_about_rights() => {
                format!("{exception}; the export guide lists the rights that the account needs")
            }
            Some(exception) => format!("{exception}: {reply}"),
            None => reply,
        })
    }

    fn failure(&self, error: &http::Error) -> Error {
        Error::Unavailable(self.endpoint.describe(error))
    }

    async fn select<T: DeserializeOwned>(&self, sql: &str) -> Result<Vec<T>, Error> {
        #[derive(Deserialize)]
        struct Reply<T> {
            data: Vec<T>,
            /// Current servers end a partial result with this.
            exception: Option<String>,
        }

        let body = self
            .execute(format!("{sql} FORMAT JSONCompact").into())
            .await?;
        match serde_json::from_slice::<Reply<T>>(&body) {
            Ok(Reply {
                exception: Some(text),
                ..
            }) => Err(late_error(text.as_bytes())),
            Ok(reply) => Ok(reply.data),
            Err(error) if error.is_data() => Err(error.into()),
            Err(_) => Err(late_error(&body)),
        }
    }
}

#[async_trait]
impl Writer for ClickHouse {
    async fn write(&self, page: &LogPage) -> Result<WriteReport, Error> {
        // A server that fails may come back empty, so only a successful write puts this back.
        let mut described = std::mem::take(&mut *self.described.lock().await);
        let mut inserts = Inserts::default();
        for series in page.series.chunks(SERIES_PER_TURN) {
            inserts.add_series(series, &described);
            tokio::task::yield_now().await;
        }
        for event in &page.events {
            inserts.add_event(event);
        }

        for statement in inserts.take_statements() {
            let result = self.execute(statement).await;
            let result = result.and_then(|reply| expect_empty(&reply));
            result.inspect_err(|_| self.has_tables.store(false, Ordering::Relaxed))?;
        }
        described.extend(inserts.newly_described, Instant::now());
        *self.described.lock().await = described;
        Ok(WriteReport::default())
    }
}

#[async_trait]
impl Store for ClickHouse {
    fn write_bytes(&self) -> usize {
        WRITE_BYTES
    }

    async fn series(&self, candidates: &Candidates<'_>) -> Result<Vec<StoredSeries>, Error> {
        let sql = format!(
            "SELECT DISTINCT id, node, metric, labels, unit, kind FROM series WHERE {} ORDER BY id LIMIT {}",
            series_condition(candidates),
            candidates.limit
        );
        let rows = self.select(&sql).await?.into_iter();
        rows.map(|(id, node, metric, labels, unit, kind)| {
            StoredSeries::from_row(integer(&id)?, [node, metric, labels, unit, kind])
        })
        .collect()
    }

    async fn distinct(
        &self,
        parts: &[KeyPart],
        candidates: &Candidates<'_>,
    ) -> Result<Vec<Vec<String>>, Error> {
        let sql = format!(
            "SELECT DISTINCT {} FROM series WHERE {} LIMIT {}",
            Vec::from_iter(parts.iter().copied().map(column)).join(", "),
            series_condition(candidates),
            candidates.limit
        );
        self.select(&sql).await
    }

    async fn samples(
        &self,
        points: &Points,
        reduction: Reduction,
        visit: &mut SampleVisitor<'_>,
    ) -> Result<(), Error> {
        let sql = format!(
            "{} LIMIT {} FORMAT Native",
            select_samples(points, reduction),
            points.limit
        );
        let request = self.request(sql.into()).await?;
        let mut response = self.send(request).await?;

        let mut unread = Vec::new();
        while unread.len() <= RESPONSE_BYTES_MAX
            && let Some(chunk) = response
                .chunk()
                .await
                .map_err(|error| self.failure(&error.into()))?
        {
            unread.extend_from_slice(&chunk);
            while let Some(bytes) = native::read_block(&unread, visit) {
                unread.drain(..bytes);
            }
        }
        expect_empty(&unread)
    }

    async fn buckets(
        &self,
        points: &Points,
        width: Duration,
    ) -> Result<Vec<(i64, ArchivedBucket)>, Error> {
        let wanted = points_condition(points);
        let step = micros(width);
        let limit = points.limit;
        let value = "assumeNotNull(value)";
        // RowBinary keeps NaN and infinities, which JSON would turn into null.
        let sql = format!(
            "SELECT id, max(time) AS latest, count(), argMax({value}, time),
                    min({value}), max({value}), sum({value})
             FROM points FINAL WHERE {wanted} AND isNotNull(value)
             GROUP BY id, intDiv(time, {step}), isFinite({value}), isNaN({value})
             ORDER BY latest LIMIT {limit} FORMAT RowBinary"
        );

        let body = self.execute(sql.into()).await?;
        if !body.len().is_multiple_of(8 * BUCKET_COLUMNS) {
            return Err(late_error(&body));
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

/// Fails if a successful response has `rest` after its data, which is how a late error arrives.
fn expect_empty(rest: &[u8]) -> Result<(), Error> {
    match rest {
        [] => Ok(()),
        _ => Err(late_error(rest)),
    }
}

fn late_error(body: &[u8]) -> Error {
    let text = String::from_utf8_lossy(body);
    Error::Unavailable(match Exception::find(None, &text) {
        Some(exception) => format!("the statement failed part-way with {exception}"),
        None => "the response is incomplete or not ClickHouse's; see the server's log".into(),
    })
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

/// Returns a query for the columns that [`native::read_block`] expects. It has no `FINAL`, which is slow, because the
/// caller removes repeated samples.
fn select_samples(points: &Points, reduction: Reduction) -> String {
    let wanted = points_condition(points);
    let all = "SELECT id, time, assumeNotNull(value), isNull(value), recorder FROM points";
    match reduction {
        Reduction::None | Reduction::Buckets(_) => format!("{all} WHERE {wanted}"),
        Reduction::Windows { end, step, length } => {
            format!(
                "{all} WHERE {wanted} AND ({} - time) % {} < {}",
                end.0,
                micros(step),
                micros(length)
            )
        }
        Reduction::Latest { end, step } => {
            let age = format!("({} - time)", end.0);
            let step = micros(step);
            let period = micros(LATEST_PERIOD);
            format!(
                "SELECT id, max(time), argMax(assumeNotNull(value), time), argMax(isNull(value), time),
                        argMax(recorder, time)
                 FROM points WHERE {wanted} GROUP BY id, {age} - {age} % {step} % {period}"
            )
        }
    }
}

fn points_condition(points: &Points) -> String {
    let ids = Vec::from_iter(points.ids.iter().map(i64::to_string)).join(",");
    // A server splits one string faster than it parses thousands of literals, and still uses its index.
    let ids = format!("SELECT toInt64(arrayJoin(splitByChar(',', '{ids}')))");
    let from = points.times.start.0;
    let to = points.times.end.0;
    let condition = format!("id IN ({ids}) AND time >= {from} AND time < {to}");
    if points.metrics.len() > METRICS_MAX {
        return condition;
    }
    let metrics = points
        .metrics
        .iter()
        .map(|name| metric_id(name).to_string());
    format!(
        "metric_id IN ({}) AND {condition}",
        Vec::from_iter(metrics).join(",")
    )
}

fn series_condition(candidates: &Candidates<'_>) -> String {
    let mut filters = vec!["0".to_string()];
    filters.extend(candidates.filters.iter().map(condition));
    format!(
        "week >= toDate({}) AND week <= toDate({}) AND id > {} AND ({}) {}",
        week(candidates.times.start),
        week(candidates.times.end),
        candidates.after,
        filters.join(" OR "),
        node_filter(candidates.targets)
    )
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
