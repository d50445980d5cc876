//! Connects the SQL engine to the cluster's stores.

use super::Queries;
use super::events::{self, EVENTS_MAX};
use super::probes::{PROBE_TIMEOUT, Probes};
use super::scope::{SECONDS_MAX, Scope, duration};
use super::select::{Selected, Window, select};
use crate::api::{SqlQuery, SqlResponse};
use crate::peer::READ_TIMEOUT;
use crate::timestamp;
use parking_lot::Mutex;
use peermon_api::history::{StoredEvents, StoredEventsQuery, UnansweredNode};
use peermon_api::{Caller, Error, NodesQuery, list_nodes};
use peermon_model::{Selector, Timestamp};
use peermon_runtime::Slots;
use peermon_storage::sql::{self, Scan, SeriesIter, SqlError, Tables};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// Statements that run at once. Each can occupy a CPU until its time limit. A local user can also
/// be the anonymous caller, and must still leave one for others.
const STATEMENTS_MAX: usize = 3;
const STATEMENTS_PER_CALLER_MAX: usize = 1;
/// The time after which the caller no longer waits for a statement that has reached its limit.
const OVERRUN_MAX: Duration = Duration::from_secs(2);
const DEFAULT_TIMEOUT_SECONDS: f64 = 10.0;
const TIMEOUT_MAX: Duration = Duration::from_secs(50);
/// A scan of more samples than this reads one series at a time, to bound its memory.
const SINGLE_READ_SAMPLES_MAX: f64 = 100_000.0;
/// A join can ask for any number of names of any length. These bound the list of unknown ones.
const UNANSWERED_MAX: usize = 4096;
const NAME_BYTES_MAX: usize = 256;

#[derive(Clone)]
pub(super) struct Engine {
    queries: Queries,
    statements: Slots,
}

impl Engine {
    pub(super) fn new(queries: Queries) -> Engine {
        Engine {
            queries,
            statements: Slots::new(STATEMENTS_MAX, STATEMENTS_PER_CALLER_MAX),
        }
    }

    pub(super) async fn serve(self, caller: Caller, query: SqlQuery) -> Result<SqlResponse, Error> {
        let timeout = duration("timeout", query.timeout.unwrap_or(DEFAULT_TIMEOUT_SECONDS))?;
        if timeout > TIMEOUT_MAX {
            return Err(Error::BadRequest(format!(
                "`timeout` must be at most {TIMEOUT_MAX:?}"
            )));
        }
        let slot = self.statements.acquire(&caller.identity).await;
        let mut scope = self
            .queries
            .begin(&caller, query.nodes.as_deref(), query.source)
            .await?;
        // A statement makes several reads, and an unresponsive peer must not use up its time.
        let probe_timeout = (timeout / 4).clamp(PROBE_TIMEOUT, READ_TIMEOUT / 2);
        scope.probes = Some(Probes::new(probe_timeout));
        let all = NodesQuery {
            all: true,
            ..NodesQuery::default()
        };
        let nodes = list_nodes(&scope.table, &all, scope.cx.host.now());

        // Reading events involves every node, so skip it for statements that cannot need them.
        let mut stored = StoredEvents::default();
        if query.sql.to_lowercase().contains("events") {
            let request = StoredEventsQuery {
                from: Some(Timestamp(0)),
                limit: Some(EVENTS_MAX),
                ..StoredEventsQuery::default()
            };
            stored = events::read(&scope, request).await?;
        }

        let memory = Mutex::new(scope.reservation());
        let reserve: sql::Reserve = Arc::new(move |bytes| memory.lock().grow(bytes));
        let reader = Arc::new(Reader {
            scope,
            runtime: Handle::current(),
            deadline: Instant::now() + timeout,
            unanswered: Mutex::default(),
        });
        reader.record(stored.unanswered);
        let source = Arc::clone(&reader);
        let samples: sql::Source = Arc::new(move |scan| source.scan(scan));
        let tables = Tables {
            samples,
            nodes,
            events: stored.events,
        };

        // The runtime's blocking threads have too little stack for deeply nested statements.
        let (sender, receiver) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("sql".into())
            .spawn(move || {
                let result = sql::execute(&query.sql, tables, timeout, &reserve);
                // The reservation covers the result until the runtime has it.
                sender.send((result, reserve, slot)).ok();
            });
        thread.map_err(|error| Error::Unavailable(format!("cannot start a thread: {error}")))?;
        let result = match timeout_at(reader.deadline + OVERRUN_MAX, receiver).await {
            Ok(Ok((result, ..))) => result,
            Ok(Err(error)) => return Err(Error::Unavailable(error.to_string())),
            Err(_) => Err(SqlError::TimedOut),
        };
        let result = result.map_err(|error| match error {
            SqlError::Refused(error) => error,
            error => Error::BadRequest(error.to_string()),
        })?;

        let unanswered = reader.unanswered.lock();
        Ok(SqlResponse {
            columns: result.columns,
            rows: result.rows,
            events_truncated: stored.truncated,
            unanswered: unanswered.values().cloned().collect(),
        })
    }
}

/// Reads samples on behalf of one statement's thread.
struct Reader {
    scope: Scope,
    runtime: Handle,
    deadline: Instant,
    unanswered: Mutex<BTreeMap<String, UnansweredNode>>,
}

impl Reader {
    fn scan(self: &Arc<Self>, scan: Scan) -> Result<SeriesIter, String> {
        let Scan {
            selector,
            node,
            range,
        } = scan;
        let end_max = timestamp(SECONDS_MAX);
        let samples = Window::raw(range.start..range.end.min(end_max));

        // Rollups give the series and their sizes cheaply, but only for whole hours.
        let hours = range.start..(range.end + Duration::from_hours(1)).min(end_max);
        let hours = Window::summaries(hours, SECONDS_MAX);
        let Some(summaries) = self.read(node.as_deref(), selector.clone(), hours)? else {
            return Ok(Box::new(std::iter::empty()));
        };
        let buckets = summaries.series.values().flat_map(|data| &data.buckets);
        if buckets.map(|bucket| bucket.count as f64).sum::<f64>() <= SINGLE_READ_SAMPLES_MAX {
            drop(summaries);
            let found = self.read(node.as_deref(), selector, samples)?;
            return Ok(iterate(found));
        }

        let reader = Arc::clone(self);
        let keys = summaries.series.into_keys();
        let mut names: Vec<_> = keys.map(|key| (key.target, key.metric)).collect();
        names.dedup();
        let memory = summaries.memory;
        let read_one = move |(node, metric): (String, String)| -> SeriesIter {
            let _memory = &memory;
            match reader.read(Some(&node), Selector::named(&metric), samples.clone()) {
                Ok(mut found) => {
                    if let Some(found) = &mut found {
                        found.series.retain(|key, _| key.metric == metric);
                    }
                    iterate(found)
                }
                Err(error) => Box::new(std::iter::once(Err(error))),
            }
        };
        Ok(Box::new(names.into_iter().flat_map(read_one)))
    }

    /// Returns `None` if no series can match.
    fn read(
        &self,
        node: Option<&str>,
        selector: Selector,
        window: Window,
    ) -> Result<Option<Selected>, String> {
        let scope = node.map_or_else(|| Some(self.scope.clone()), |node| self.scope.only(node));
        let Some(scope) = scope else {
            return Ok(None);
        };

        let (sender, receiver) = oneshot::channel();
        let deadline = self.deadline;
        self.runtime.spawn(async move {
            let found = select(&scope, vec![selector], Some(window));
            if let Ok(result) = timeout_at(deadline, found).await {
                sender.send(result).ok();
            }
        });

        let result = receiver
            .blocking_recv()
            .map_err(|_| "reading samples exceeded the time limit; select fewer nodes")?;
        let mut found = result.map_err(|error| error.to_string())?;
        self.record(std::mem::take(&mut found.unanswered));
        Ok(Some(found))
    }

    fn record(&self, nodes: Vec<UnansweredNode>) {
        let mut unanswered = self.unanswered.lock();
        for entry in nodes {
            if unanswered.len() < UNANSWERED_MAX && entry.node.len() <= NAME_BYTES_MAX {
                unanswered.insert(entry.node.clone(), entry);
            }
        }
    }
}

/// Returns the series of a read, which keep their reservation until the iterator is dropped.
fn iterate(found: Option<Selected>) -> SeriesIter {
    let Some(Selected { series, memory, .. }) = found else {
        return Box::new(std::iter::empty());
    };
    Box::new(series.into_values().map(move |data| {
        let _memory = &memory;
        Ok(data)
    }))
}
