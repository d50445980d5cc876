//! Passes the copy of a dead node on to the nodes that replace its holders.
//!
//! A new holder lists what the other holders have, and fetches what it lacks. It cannot verify
//! that data, so it asks only about nodes that it sees as dead, and keeps the answers apart from
//! what a node has sent itself. Their origin names the dead node and every node that passed them
//! on. They are deleted when any of those is revoked, or when the node returns.

use crate::replication::replica::{self, BACKFILL, BACKFILL_PAUSE};
use crate::replication::segments;
use crate::store::worker::{Append, POINTS_MAX, READ_TIMEOUT, Worker};
use crate::{bucket_time, seconds, timestamp, timestamps};
use peermon_api::{Call, Error, Route};
use peermon_model::{Backoff, NodeId, Timestamp};
use peermon_runtime::{Context, now};
use peermon_storage::{
    self as storage, Cursor, ProcessList, RangeQuery, Resolution, Segment, SeriesFilter, Span,
    Store, origin,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::sleep;

/// The delays before each round.
const DELAYS: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(10));
/// Later rounds find what the holders saved only when they saw the node die. More follow after errors.
const ROUNDS_MIN: usize = 3;
/// Spans that are fetched from one holder in a round. A day has about 140.
const SPANS_MAX: usize = 512;
/// Nodes that can have passed on one copy.
const RELAYS_MAX: usize = 16;
/// The size of the process lists of one hour. They normally take less than half of this.
const PROCESS_BYTES_MAX: usize = 2 << 20;
/// Seconds of process lists that are loaded at once.
const PROCESS_BATCH: i64 = 60;

/// Lists what a holder has of a node.
#[derive(Serialize, Deserialize)]
struct ListCopy {
    name: String,
}

impl Call for ListCopy {
    type Response = Vec<Span>;
    const ROUTE: Route = Route::peer_binary("history/list-copy").timeout(READ_TIMEOUT);
}

/// Reads one of the spans of [`ListCopy`].
#[derive(Serialize, Deserialize)]
struct ReadCopy {
    name: String,
    span: Span,
}

impl Call for ReadCopy {
    type Response = Part;
    const ROUTE: Route = Route::peer_binary("history/read-copy").timeout(READ_TIMEOUT);
}

#[derive(Serialize, Deserialize)]
struct Part {
    /// The nodes from which the holder has data under this name.
    suppliers: BTreeSet<NodeId>,
    /// The data of a segment.
    data: Vec<u8>,
    /// A JSON array. Events and process lists come with [`Resolution::Samples`].
    events: String,
    processes: Vec<ProcessList>,
}

pub(crate) fn start(cx: &Context, worker: &Worker) {
    cx.router.peer_call(worker, serve_list);
    cx.router
        .peer_call(&(cx.clone(), worker.clone()), serve_part);
}

async fn serve_list(worker: Worker, peer: NodeId, request: ListCopy) -> Result<Vec<Span>, Error> {
    let _turn = worker.turn(peer).await;
    spans(&worker, &request.name).await
}

async fn serve_part(
    (cx, worker): (Context, Worker),
    peer: NodeId,
    ReadCopy { name, span }: ReadCopy,
) -> Result<Part, Error> {
    // An empty name would select this node's own events and process lists.
    if name == origin::LOCAL || !segments::is_valid_span(&span) {
        return Err(Error::BadRequest("the name or span is not valid".into()));
    }
    let _turn = worker.turn(peer).await;

    let mut stored = worker.run(|store| store.segments()).await?;
    stored.retain(|segment| origin::name(&segment.origin) == name);
    let id = stored.iter().find(|s| s.span == span).map(|s| s.id);
    let data = match (id, span.resolution) {
        (Some(id), _) => worker.run(move |store| store.segment_data(id)).await?,
        (None, Resolution::Samples) => {
            let query = main_query(&name, timestamps(span.range.clone()), 0);
            segments::encode(&cx, &worker, Cursor::new(query), |data| data).await?
        }
        (None, Resolution::Minutes) => return Err(Error::NotFound("no such segment".into())),
    };

    let job = move |store: &mut Store| {
        let mut part = Part {
            suppliers: store.suppliers(&name, &replica::selectors(), span.period())?,
            data,
            events: "[]".into(),
            processes: Vec::new(),
        };
        let is_complete = span.resolution == Resolution::Minutes
            || part.add_records(store, &name, span.period())?;
        Ok((part, is_complete))
    };
    let (part, is_complete) = worker.run(job).await?;
    if !is_complete {
        cx.count("history.handover.truncated", 1);
    }
    Ok(part)
}

impl Part {
    /// Adds the events and process lists in `range`, and returns whether all of them fit.
    fn add_records(
        &mut self,
        store: &Store,
        name: &str,
        range: Range<i64>,
    ) -> Result<bool, storage::Error> {
        let page = store.events_of(name, timestamps(range.clone()))?;
        let events: Vec<_> = page.events.iter().map(|stored| &stored.event).collect();
        self.events = serde_json::to_string(&events)?;

        let mut bytes = 0;
        for start in range.step_by(PROCESS_BATCH as usize) {
            for list in store.processes(name, start..start + PROCESS_BATCH)? {
                bytes += list.size();
                if bytes > PROCESS_BYTES_MAX {
                    return Ok(false);
                }
                self.processes.push(list);
            }
        }
        Ok(!page.truncated)
    }
}

/// Lists what this node has of the node `name`: its segments, and the last day of its main metrics.
async fn spans(worker: &Worker, name: &str) -> Result<Vec<Span>, Error> {
    let resolution = Resolution::Samples;
    let period = resolution.period();
    let range = timestamp(seconds(now()) - resolution.retention())..Timestamp(i64::MAX);
    let cursor = Cursor::new(main_query(name, range, period));

    // Each hour ends after its newest sample.
    let mut ends = BTreeMap::new();
    for data in worker.read_all(cursor, POINTS_MAX).await? {
        for time in data.buckets.iter().map(|b| seconds(bucket_time(b))) {
            let end = ends.entry(time / period * period).or_default();
            *end = (time + 1).max(*end);
        }
    }
    let oldest = ends.values().max().map_or(0, |end| end - BACKFILL);
    let hours = ends.into_iter().filter(|(_, end)| *end > oldest);
    let hours = hours.map(|(start, end)| Span {
        resolution,
        range: start..end,
    });

    let stored = worker.run(|store| store.segments()).await?.into_iter();
    let stored = stored.filter(|segment| origin::name(&segment.origin) == name);
    Ok(hours.chain(stored.map(|segment| segment.span)).collect())
}

/// Returns the query for the copied main metrics of a node, with a step in seconds.
fn main_query(name: &str, range: Range<Timestamp>, step: i64) -> RangeQuery {
    RangeQuery {
        filter: SeriesFilter {
            selectors: replica::selectors(),
            targets: Some(vec![name.into()]),
            replicas: true,
        },
        range,
        step: Duration::from_secs(step as u64),
        totals: true,
    }
}

/// Fetches the copy of one dead node.
#[derive(Clone)]
pub(crate) struct Handover {
    pub(crate) cx: Context,
    pub(crate) worker: Worker,
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// The other nodes that may have a copy.
    pub(crate) holders: Vec<NodeId>,
    /// Lets one handover run at a time, when many nodes die together.
    pub(crate) turn: Arc<Mutex<()>>,
}

impl Handover {
    pub(crate) async fn run(self) {
        let mut delays = DELAYS;
        for round in 1.. {
            sleep(delays.next_delay()).await;
            let _turn = self.turn.lock().await;
            let mut is_complete = true;
            for holder in &self.holders {
                if let Err(error) = self.fetch_missing(*holder).await {
                    tracing::debug!(node = %self.name, %error, "cannot take over a history copy");
                    self.cx.count("history.handover.interruptions", 1);
                    is_complete = false;
                }
            }
            if is_complete && round >= ROUNDS_MIN {
                return;
            }
        }
    }

    async fn fetch_missing(&self, holder: NodeId) -> Result<(), Error> {
        let request = ListCopy {
            name: self.name.clone(),
        };
        let mut offered = self.cx.peer_call(holder, &request).await?;
        offered.retain(segments::is_valid_span);
        if offered.is_empty() {
            return Ok(());
        }
        // The last minutes before a failure matter most.
        offered.sort_by_key(|span| std::cmp::Reverse(span.range.end));
        offered.truncate(SPANS_MAX);

        let mut held = spans(&self.worker, &self.name).await?;
        for span in offered {
            if !is_covered(&span, &held) {
                self.fetch(holder, span.clone()).await?;
                held.push(span);
                sleep(BACKFILL_PAUSE).await;
            }
        }
        Ok(())
    }

    async fn fetch(&self, holder: NodeId, span: Span) -> Result<(), Error> {
        let request = ReadCopy {
            name: self.name.clone(),
            span,
        };
        let part = self.cx.peer_call(holder, &request).await?;
        let segment = Segment {
            span: request.span,
            data: part.data,
        };
        let mut relays = Vec::from_iter(part.suppliers);
        relays.retain(|id| *id != self.id && *id != holder);
        relays.push(holder);
        if relays.len() > RELAYS_MAX || !segments::is_valid(&segment) {
            return Err(Error::Unavailable("the copy is not valid".into()));
        }

        let period = segment.span.period();
        let mut data = Append {
            origin: origin::relayed(&self.name, self.id, &relays),
            events: replica::parse_events(&part.events)?,
            processes: part.processes,
            segments: vec![segment],
            ..Append::default()
        };
        data.events.retain(|e| period.contains(&seconds(e.time)));
        data.processes.retain(|list| period.contains(&list.time));
        self.worker.append_received(data).await?;
        self.worker.run(|_| Ok(())).await?;
        self.cx.count("history.handover.segments", 1);
        Ok(())
    }
}

/// Returns whether the `held` spans together include all of `span`.
fn is_covered(span: &Span, held: &[Span]) -> bool {
    let mut time = span.range.start;
    while time < span.range.end {
        let includes = |one: &&Span| one.resolution == span.resolution && one.range.contains(&time);
        match held.iter().find(includes) {
            Some(one) => time = one.range.end,
            None => return false,
        }
    }
    true
}
