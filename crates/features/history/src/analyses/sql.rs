//! Connects the SQL engine to the cluster's stores.

use crate::api::{SqlQuery, SqlResponse};
use crate::reading::Queries;
use crate::reading::context::probes::{Probes, QUICK_PROBE_TIMEOUT};
use crate::reading::context::scope::{Scope, duration};
use crate::reading::request::events::{self, EVENTS_MAX};
use crate::reading::request::select::Scan;
use crate::reading::request::{incomplete, promql};
use crate::reading::types::window::{SECONDS_MAX, Window};
use crate::store::worker::READ_TIMEOUT;
use crate::timestamp;
use parking_lot::Mutex;
use peermon_api::history::{
    HistoryGap, JOB_EVENTS, StoredEvents, StoredEventsQuery, UnansweredNode,
};
use peermon_api::select::SELECTORS_MAX;
use peermon_api::{Caller, Error, NodesQuery, list_nodes};
use peermon_model::{Selector, Timestamp};
use peermon_runtime::Slots;
use peermon_storage::SeriesData;
use peermon_storage::sql::{self, Deadline, EventScan, Events, SeriesIter, SqlError, Tables};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// Statements that run at once. Each can occupy a CPU until its time limit. A local user can also
/// be the anonymous caller, and must still leave one for others.
const STATEMENTS_MAX: usize = 3;
const STATEMENTS_PER_CALLER_MAX: usize = 1;
/// The time after which the caller no longer waits for a statement that has reached its limit.
const OVERRUN_MAX: Duration = Duration::from_secs(2);
const DEFAULT_TIMEOUT_SECONDS: f64 = 10.0;
const TIMEOUT_MAX: Duration = Duration::from_secs(50);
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
        let slot = self.statements.acquire(&caller.principal).await;
        let mut scope = self
            .queries
            .begin(&caller, query.nodes.as_deref(), query.source)
            .await?;
        // A statement makes several reads, and an unresponsive peer must not use up its time.
        let probe_timeout = (timeout / 4).clamp(QUICK_PROBE_TIMEOUT, READ_TIMEOUT / 2);
        scope.probes = Some(Probes::new(probe_timeout));
        let all = NodesQuery {
            all: true,
            ..NodesQuery::default()
        };
        let nodes = list_nodes(&scope.table, &all, scope.cx.host.now());

        // Reading events involves every node, so skip it for statements that cannot need them.
        let mut stored = StoredEvents::default();
        if query.sql.to_lowercase().contains("events") {
            stored = events::read(&scope, all_events()).await?;
        }

        let memory = Mutex::new(scope.reservation());
        let reserve: sql::Reserve = Arc::new(move |bytes| Ok(memory.lock().grow(bytes)?));
        // This future is dropped if the client disconnects.
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let reader = Arc::new(Reader {
            scope,
            runtime: Handle::current(),
            deadline: Instant::now() + timeout,
            cancelled: cancelled.clone(),
            unanswered: Mutex::default(),
            gap: Mutex::default(),
            scanned: Mutex::default(),
        });
        let deadline = Deadline {
            time: reader.deadline.into_std(),
            is_cancelled: Arc::new(move || cancelled.is_cancelled()),
        };
        reader.record(stored.unanswered);
        let source = Arc::clone(&reader);
        let samples: sql::Source = Arc::new(move |scan| Ok(source.scan(scan)));
        let events = if stored.truncated {
            drop(stored.events);
            let source = Arc::clone(&reader);
            Events::Many(Arc::new(move |scan| source.events(scan)))
        } else {
            Events::All(stored.events)
        };
        let tables = Tables {
            samples,
            nodes,
            events,
        };

        // The runtime's blocking threads have too little stack for deeply nested statements.
        let (sender, receiver) = oneshot::channel();
        let thread = peermon_platform::thread::spawn("sql", move || {
            let result = sql::execute(&query.sql, tables, &deadline, &reserve);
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

        let unanswered = std::mem::take(&mut *reader.unanswered.lock());
        let scanned = reader.scanned.lock().take();
        let mut warnings = Vec::from_iter(reader.gap.lock().map(HistoryGap::warning));
        // The search for warnings waits for a turn of its own, so the statement's must end first.
        drop(reader);
        if let Some(Scanned { selectors, times }) = scanned {
            let records = promql::incomplete_within(&self.queries, &caller, selectors, times);
            warnings.extend(records.await?.iter().map(incomplete::warning));
        }
        Ok(SqlResponse {
            columns: result.columns,
            rows: result.rows,
            events_truncated: false,
            unanswered: unanswered.into_values().collect(),
            warnings,
        })
    }
}

fn all_events() -> StoredEventsQuery {
    StoredEventsQuery {
        from: Some(Timestamp(0)),
        limit: Some(EVENTS_MAX),
        ..StoredEventsQuery::default()
    }
}

/// Reads samples and events on behalf of one statement's thread.
struct Reader {
    scope: Scope,
    runtime: Handle,
    deadline: Instant,
    cancelled: CancellationToken,
    unanswered: Mutex<BTreeMap<String, UnansweredNode>>,
    gap: Mutex<Option<HistoryGap>>,
    scanned: Mutex<Option<Scanned>>,
}

/// Covers all scans of a statement.
struct Scanned {
    selectors: Vec<Selector>,
    times: Range<Timestamp>,
}

impl Reader {
    /// Starts a scan, which stops on all nodes when the result is dropped.
    fn scan(self: &Arc<Self>, request: sql::Scan) -> SeriesIter {
        let scope = match &request.node {
            Some(node) => self.scope.only(node),
            None => Some(self.scope.clone()),
        };
        let Some(scope) = scope else {
            return Box::new(std::iter::empty());
        };

        let _runtime = self.runtime.enter();
        let range = request.range.start..request.range.end.min(timestamp(SECONDS_MAX));
        self.note_scan(&request.selector, &range);
        match Scan::start(&scope, vec![request.selector], Some(Window::raw(range))) {
            Ok(scan) => Box::new(Parts {
                reader: Arc::clone(self),
                scan,
            }),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn events(&self, scan: EventScan) -> Result<StoredEvents, Error> {
        let range = scan.range.start..scan.range.end.min(timestamp(SECONDS_MAX));
        // The table has no summaries of jobs, which a read by kind would return.
        let has_summaries = scan.kind.starts_with(JOB_EVENTS);
        if range.is_empty() || has_summaries {
            return Ok(StoredEvents::default());
        }
        let request = StoredEventsQuery {
            kind: scan.kind,
            from: Some(range.start),
            to: Some(range.end),
            ..all_events()
        };
        let mut stored = self.wait_for(events::read(&self.scope, request))?;
        self.record(std::mem::take(&mut stored.unanswered));
        Ok(stored)
    }

    /// Blocks the statement's thread until a read ends, or the statement must.
    fn wait_for<T>(&self, read: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let read = async { timeout_at(self.deadline, read).await };
        let _runtime = self.runtime.enter();
        match peermon_platform::thread::block_on(self.cancelled.run_until_cancelled(read)) {
            Some(Ok(result)) => result,
            Some(Err(_)) | None => Err(Error::Unavailable(
                "reading the history was interrupted".into(),
            )),
        }
    }

    fn note_scan(&self, selector: &Selector, range: &Range<Timestamp>) {
        let mut scanned = self.scanned.lock();
        let Scanned { selectors, times } = scanned.get_or_insert_with(|| Scanned {
            selectors: Vec::new(),
            times: range.clone(),
        });
        *times = times.start.min(range.start)..times.end.max(range.end);
        if selectors.len() >= SELECTORS_MAX {
            *selectors = vec![Selector::all()];
        } else if !selectors.contains(selector) {
            selectors.push(selector.clone());
        }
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

/// The samples of a scan, for the statement's thread.
struct Parts {
    reader: Arc<Reader>,
    scan: Scan,
}

impl Iterator for Parts {
    type Item = Result<SeriesData, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let reader = &self.reader;
        match reader.wait_for(self.scan.next()) {
            Ok(Some(part)) => Some(Ok(SeriesData {
                buckets: part.buckets().map(|(_, bucket)| bucket).collect(),
                series: part.series,
            })),
            Ok(None) => {
                reader.record(std::mem::take(&mut self.scan.unanswered));
                let mut gap = reader.gap.lock();
                *gap = HistoryGap::either(*gap, self.scan.gap);
                None
            }
            Err(error) => Some(Err(error)),
        }
    }
}
