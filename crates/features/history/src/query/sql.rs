//! Connects the SQL engine to the cluster's stores.

use super::events::{self, EVENTS_MAX};
use super::gather::{Gathered, gather};
use super::probes::{PROBE_TIMEOUT, Probes};
use super::scope::{SECONDS_MAX, Scope, duration};
use crate::api::{SqlQuery, SqlResponse};
use crate::peer::READ_TIMEOUT;
use parking_lot::Mutex;
use peermon_api::history::{StoredEvents, StoredEventsQuery, UnansweredNode};
use peermon_api::{Caller, Error, NodesQuery, list_nodes};
use peermon_model::{Selector, SeriesKey, Timestamp};
use peermon_runtime::Context;
use peermon_storage::sql::{self, Scan, SeriesIter, Tables};
use peermon_storage::{RangeQuery, SeriesData, SeriesFilter};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

/// Statements that run at once. Each can occupy a CPU until its time limit.
const STATEMENTS_MAX: usize = 2;
const DEFAULT_TIMEOUT_SECONDS: f64 = 10.0;
const TIMEOUT_MAX: Duration = Duration::from_secs(50);
/// A scan of more samples than this reads one series at a time, to bound its memory.
const SINGLE_READ_SAMPLES_MAX: f64 = 250_000.0;

#[derive(Clone)]
pub(super) struct Engine {
    cx: Context,
    statements: Arc<Semaphore>,
}

impl Engine {
    pub(super) fn new(cx: &Context) -> Engine {
        Engine {
            cx: cx.clone(),
            statements: Arc::new(Semaphore::new(STATEMENTS_MAX)),
        }
    }

    pub(super) async fn serve(self, _: Caller, query: SqlQuery) -> Result<SqlResponse, Error> {
        let timeout = duration("timeout", query.timeout.unwrap_or(DEFAULT_TIMEOUT_SECONDS))?;
        if timeout > TIMEOUT_MAX {
            return Err(Error::BadRequest(format!(
                "`timeout` must be at most {TIMEOUT_MAX:?}"
            )));
        }
        let permit = self.statements.acquire_owned().await;
        let mut scope = Scope::new(&self.cx, query.nodes.as_deref(), query.source)?;
        // A statement makes several reads, and an unresponsive peer must not use up its time.
        let probe_timeout = (timeout / 4).clamp(PROBE_TIMEOUT, READ_TIMEOUT / 2);
        scope.probes = Some(Probes::new(probe_timeout));
        let all = NodesQuery {
            all: true,
            ..NodesQuery::default()
        };
        let nodes = list_nodes(&scope.table, &all, self.cx.host.now());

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
                sender.send(sql::execute(&query.sql, tables, timeout)).ok();
                drop(permit);
            });
        thread.map_err(|error| Error::Unavailable(format!("cannot start a thread: {error}")))?;
        let result = receiver
            .await
            .map_err(|error| Error::Unavailable(error.to_string()))?;
        let result = result.map_err(|error| Error::BadRequest(error.to_string()))?;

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
            metric,
            node,
            range,
        } = scan;
        let range = range.start..range.end.min(SECONDS_MAX);

        // Rollups give the series and their sizes cheaply, but only for whole hours.
        let hours = range.start..range.end.saturating_add(3600).min(SECONDS_MAX);
        let summaries = self.read(node.as_deref(), &metric, hours, SECONDS_MAX)?;
        let buckets = summaries.values().flat_map(|data| &data.buckets);
        if buckets.map(|bucket| bucket.count as f64).sum::<f64>() <= SINGLE_READ_SAMPLES_MAX {
            let found = self.read(node.as_deref(), &metric, range, 0)?;
            return Ok(Box::new(found.into_values().map(Ok)));
        }

        let reader = Arc::clone(self);
        let mut names: Vec<_> = summaries
            .into_keys()
            .map(|key| (key.target, key.metric))
            .collect();
        names.dedup();
        Ok(Box::new(names.into_iter().flat_map(
            move |(node, metric)| match reader.read(Some(&node), &metric, range.clone(), 0) {
                Ok(found) => {
                    let exact = found
                        .into_values()
                        .filter(|data| data.series.key.metric == metric);
                    exact.map(Ok).collect()
                }
                Err(error) => vec![Err(error)],
            },
        )))
    }

    fn read(
        &self,
        node: Option<&str>,
        metric: &str,
        range: Range<i64>,
        step: i64,
    ) -> Result<BTreeMap<SeriesKey, SeriesData>, String> {
        let scope = node.map_or_else(|| Some(self.scope.clone()), |node| self.scope.only(node));
        let pattern = metric.replace(|c: char| !c.is_alphanumeric() && !"._-/".contains(c), "*");
        let (Some(scope), Ok(selector)) = (scope, pattern.parse::<Selector>()) else {
            return Ok(BTreeMap::new());
        };

        let filter = SeriesFilter {
            selectors: vec![selector],
            ..SeriesFilter::default()
        };
        let query = RangeQuery {
            filter,
            range,
            step,
            totals: true,
        };
        let (sender, receiver) = oneshot::channel();
        let deadline = self.deadline;
        self.runtime.spawn(async move {
            if let Ok(result) = timeout_at(deadline, gather(&scope, query)).await {
                sender.send(result).ok();
            }
        });

        let result = receiver
            .blocking_recv()
            .map_err(|_| "reading samples exceeded the time limit; select fewer nodes")?;
        let Gathered { series, unanswered } = result.map_err(|error| error.to_string())?;
        self.record(unanswered);
        Ok(series)
    }

    fn record(&self, nodes: Vec<UnansweredNode>) {
        let mut unanswered = self.unanswered.lock();
        unanswered.extend(nodes.into_iter().map(|entry| (entry.node.clone(), entry)));
    }
}
