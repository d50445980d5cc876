//! Streams a node's main metrics, events and top processes to the nodes that keep a copy.

use crate::recording::holdings::Held;
use crate::recording::recorder::{HEARTBEAT, MEMORY_TOTAL, USER_CPUS, USER_MEMORY};
use crate::recording::renames::CopyNames;
use crate::replication::handover::{self, Handover};
use crate::replication::{minutes, polled, ring};
use crate::store::steps::ClockSteps;
use crate::store::worker::{Append, Worker};
use crate::{bucket_time, host_selector, seconds, timestamp, timestamps};
use futures_util::{StreamExt, stream};
use peermon_api::{Error, JournalEvent, Route, Stream, Subscribe};
use peermon_model::{
    Backoff, NodeId, Point, Principal, Selector, Series, SeriesId, SeriesKey, Timestamp, vitals,
};
use peermon_runtime::{Context, Slots, now};
use peermon_storage::{
    self as storage, LOCAL, ProcessList, RangeQuery, SeriesData, SeriesFilter, Store,
};
use peermon_targets::Holdings;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Replicated in addition to the vitals and the recorder's series.
const METRICS: [&str; 3] = [
    MEMORY_TOTAL,
    "peermon_filesystem_used_ratio",
    "peermon_health_score_ratio",
];
/// Seconds of history that a new replica receives.
pub(crate) const BACKFILL: i64 = 86_400;
/// Samples per update during a backfill.
const PAGE_POINTS: usize = 20_000;
/// Streams that a node serves, each with a page in memory. Two peers need three each, and those of a
/// broken connection stay open until it times out.
const STREAMS_MAX: usize = 32;
const STREAMS_PER_PEER_MAX: usize = 8;
/// The pause between those updates, which keeps a backfill from competing with jobs.
pub(crate) const BACKFILL_PAUSE: Duration = Duration::from_millis(100);
/// Seconds that each update reads again, to find samples that were published late.
pub(crate) const OVERLAP: i64 = 5;
/// Series per stream. The stream restarts at this limit, which forgets those that have ended.
const SERIES_MAX: usize = 4096;
/// A stream that is silent for this long is reopened.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The delays before reopening a stream. They start again after it has lasted for the longest.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), RETRY_MAX);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Limits how often the ring is sorted while membership changes.
const REASSIGN_PAUSE: Duration = Duration::from_secs(1);

/// Subscribes to a node's data from a time on its clock, in Unix seconds.
#[derive(Serialize, Deserialize)]
struct Replicate {
    from: i64,
}

impl Subscribe for Replicate {
    type Item = Update;
    const ROUTE: Route = Route::peer_binary("history/replicate");
}

#[derive(Default, Serialize, Deserialize)]
struct Update {
    /// The series that appear for the first time in this stream.
    series: Vec<Arc<Series>>,
    samples: Vec<(SeriesId, Vec<(Timestamp, f64)>)>,
    /// A JSON array, because postcard cannot represent the data of events.
    events: String,
    processes: Vec<ProcessList>,
}

pub(crate) fn start(cx: &Context, worker: &Worker, held: &Held, ticks: watch::Receiver<()>) {
    let streams = Slots::new(STREAMS_MAX, STREAMS_PER_PEER_MAX);
    cx.router
        .peer_subscribe(&(worker.clone(), ticks, streams.clone()), serve);
    minutes::start(cx, worker, streams.clone());
    polled::start(cx, streams);
    handover::start(cx, worker);
    let state = (cx.clone(), worker.clone(), held.clone());
    cx.supervise("history replicas", &state, |(cx, worker, held)| {
        assign(cx, worker, held)
    });
}

/// Returns the metrics that are replicated.
pub(crate) fn selectors() -> Vec<Selector> {
    let vitals = vitals::VITALS.iter().map(|vital| vital.name);
    let recorded = [&HEARTBEAT, &USER_CPUS, &USER_MEMORY].map(|metric| &*metric.name);
    let names = vitals.chain(METRICS).chain(recorded);
    names.map(host_selector).collect()
}

/// Returns the time of the newest sample of each series.
pub(crate) fn newest_times(found: &[SeriesData]) -> HashMap<SeriesKey, Timestamp> {
    let mut newest = HashMap::new();
    for data in found {
        let time = data.buckets.last().map(bucket_time).unwrap_or_default();
        let last = newest.entry(data.series.key.clone()).or_insert(time);
        *last = time.max(*last);
    }
    newest
}

/// Parses the events of another node, which are sent as a JSON array.
pub(crate) fn parse_events(json: &str) -> Result<Vec<JournalEvent>, Error> {
    serde_json::from_str(json)
        .map_err(|error| Error::Unavailable(format!("invalid events: {error}")))
}

async fn serve(
    (worker, ticks, streams): (Worker, watch::Receiver<()>, Slots),
    peer: NodeId,
    request: Replicate,
) -> Result<Stream<Update>, Error> {
    let slot = streams.acquire(&Principal::Peer(peer)).await;
    let state = (worker, ticks, Cursor::new(request.from));
    let updates = stream::try_unfold(state, |(worker, mut ticks, mut cursor)| async move {
        if cursor.behind {
            sleep(BACKFILL_PAUSE).await;
        } else if ticks.changed().await.is_err() {
            return Ok(None);
        }
        let (update, cursor) = worker
            .run(move |store| Ok((cursor.advance(store)?, cursor)))
            .await?;
        Ok(Some((update, (worker, ticks, cursor))))
    });
    Ok(slot.hold_for(updates))
}

/// What the sender of a stream has sent.
struct Cursor {
    filter: SeriesFilter,
    /// The start of the next read, in Unix seconds.
    from: i64,
    behind: bool,
    sample_times: HashMap<SeriesId, Timestamp>,
    processes_time: i64,
    events_from: i64,
    event_id: i64,
}

impl Cursor {
    fn new(from: i64) -> Cursor {
        let time = seconds(now());
        let from = from.clamp(time - BACKFILL, time);
        Cursor {
            filter: SeriesFilter {
                selectors: selectors(),
                ..SeriesFilter::default()
            },
            from,
            behind: true,
            sample_times: HashMap::new(),
            processes_time: 0,
            events_from: from - OVERLAP,
            event_id: 0,
        }
    }

    fn advance(&mut self, store: &mut Store) -> Result<Update, storage::Error> {
        let present = seconds(now()) + 1;
        if present < self.from || present > self.from + 2 * BACKFILL {
            // The clock has stepped.
            *self = Cursor::new(present);
        }
        // Counting the series costs as much as reading a few seconds of them.
        let to = if present - self.from <= 2 * OVERLAP {
            present
        } else {
            let page_end = store.page_end(&self.filter, timestamp(self.from), PAGE_POINTS)?;
            seconds(page_end).min(present)
        };
        let query = RangeQuery {
            filter: self.filter.clone(),
            range: timestamps(self.from..to),
            step: Duration::ZERO,
            totals: true,
        };

        let mut update = Update::default();
        for data in store.read_own(&query, usize::MAX)? {
            let sent = self.sample_times.entry(data.series.id).or_insert_with(|| {
                update.series.push(Arc::clone(&data.series));
                Timestamp(i64::MIN)
            });
            let new: Vec<_> = data.samples().filter(|(time, _)| *time > *sent).collect();
            *sent = new.last().map_or(*sent, |(time, _)| *time);
            update.samples.push((data.series.id, new));
        }

        update.processes = store.processes(LOCAL, self.from.max(self.processes_time + 1)..to)?;
        self.processes_time = update
            .processes
            .last()
            .map_or(self.processes_time, |list| list.time);

        let page = store.events_after(self.event_id, timestamp(self.events_from))?;
        self.event_id = page.events.last().map_or(self.event_id, |event| event.id);
        let events: Vec<_> = page.events.iter().map(|stored| &stored.event).collect();
        update.events = serde_json::to_string(&events)?;

        self.behind = to < present || page.truncated;
        self.from = if to < present {
            to
        } else {
            self.from.max(to - OVERLAP)
        };
        Ok(update)
    }
}

/// The data that a task copies from a node.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Content {
    Main,
    Minutes,
    Polled,
}

/// Keeps tasks running for each node that this node should copy.
async fn assign(cx: Context, worker: Worker, held: Held) {
    let mut changes = cx.host.table_changes();
    let mut replicas = HashMap::new();
    let mut handovers = HashMap::new();
    let mut names = CopyNames::default();
    let turn = Arc::new(Mutex::new(()));
    loop {
        let table = cx.host.table();
        let sources = ring::sources(&table);
        let dead_sources = ring::dead_sources(&table);

        // The tasks of a renamed node save their data as they end, and it moves with the rest.
        replicas.retain(|(id, _, name, _): &(NodeId, _, String, _), _| {
            (table.node(id)).is_some_and(|node| node.record.name.as_str() == name)
        });
        tokio::task::yield_now().await;
        let copied = [sources.as_slice(), &dead_sources].concat();
        if let Err(error) = names.update(&worker, &table, &copied).await {
            tracing::debug!(%error, "cannot check the names of history copies");
            changes.mark_changed();
        }

        let mut previous = std::mem::take(&mut replicas);
        for source in sources {
            let replica = Replica {
                cx: cx.clone(),
                worker: worker.clone(),
                held: held.clone(),
                id: source.record.id,
                name: source.record.name.to_string(),
            };
            let has_others = Holdings::of(source).is_some_and(|held| !held.current.is_empty());
            let polled = has_others.then_some(Content::Polled);
            for content in polled.into_iter().chain([Content::Main, Content::Minutes]) {
                let name = replica.name.clone();
                let key = (replica.id, source.record.incarnation, name, content);
                let task = previous.remove(&key).unwrap_or_else(|| {
                    let copy = move |replica: Replica| replica.copy(content);
                    AbortOnDropHandle::new(cx.supervise("history replica", &replica, copy))
                });
                replicas.insert(key, task);
            }
        }
        drop(previous);

        // A handover runs again when the nodes that may have a copy change.
        let mut previous = std::mem::take(&mut handovers);
        for source in dead_sources {
            let name = source.record.name.to_string();
            let mut holders = ring::holders(&table, std::slice::from_ref(&name));
            holders.retain(|id| *id != table.me);
            let key = (source.record.id, source.record.incarnation, holders.clone());
            let task = previous.remove(&key).unwrap_or_else(|| {
                let handover = Handover {
                    cx: cx.clone(),
                    worker: worker.clone(),
                    id: source.record.id,
                    name,
                    holders,
                    turn: Arc::clone(&turn),
                };
                AbortOnDropHandle::new(cx.supervise("history handover", &handover, Handover::run))
            });
            handovers.insert(key, task);
        }
        drop(previous);
        drop(table);

        sleep(REASSIGN_PAUSE).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// The receiver of one node's data.
#[derive(Clone)]
struct Replica {
    cx: Context,
    worker: Worker,
    held: Held,
    id: NodeId,
    name: String,
}

impl Replica {
    async fn copy(self, content: Content) {
        let Replica {
            cx,
            worker,
            held,
            id,
            name,
        } = &self;
        match content {
            Content::Main => self.repeat(|| self.receive()).await,
            Content::Minutes => {
                self.repeat(|| minutes::receive(cx, worker, *id, name))
                    .await;
            }
            Content::Polled => polled::copy(cx, worker, held, *id, name).await,
        }
    }

    /// Reopens a stream whenever it ends.
    async fn repeat<F: Future<Output = Result<(), Error>>>(&self, receive: impl Fn() -> F) {
        let mut backoff = RETRY;
        loop {
            let started = tokio::time::Instant::now();
            if let Err(error) = receive().await {
                tracing::debug!(node = %self.name, %error, "history replication interrupted");
                self.cx.count("history.replica.interruptions", 1);
            }
            if started.elapsed() > RETRY_MAX {
                backoff = RETRY;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn receive(&self) -> Result<(), Error> {
        // The copy is complete up to its newest heartbeat, and may have some later samples.
        let oldest = timestamp(seconds(now()) - 2 * BACKFILL);
        let heartbeats = self
            .newest(vec![host_selector(&HEARTBEAT.name)], oldest)
            .await?;
        let from = heartbeats.into_values().max().unwrap_or(oldest);
        let stored = self.newest(selectors(), from).await?;

        let request = Replicate {
            from: seconds(from),
        };
        let mut updates = self.cx.peer_subscribe(self.id, &request).await?;
        let mut known = HashMap::new();
        let mut steps = ClockSteps::new();
        while known.len() < SERIES_MAX
            && let Ok(Some(update)) = timeout(SILENCE_MAX, updates.next()).await
        {
            // A new stream fetches what was dropped as implausible while this clock was wrong.
            if steps.check(std::time::Instant::now(), now()) {
                break;
            }
            let Update {
                series,
                samples,
                events,
                processes,
            } = update?;
            // A member must not be able to write the history of another node.
            let own = series
                .into_iter()
                .filter(|series| series.key.target == self.name && crate::is_storable(&series.key));
            known.extend(
                own.take(SERIES_MAX - known.len())
                    .map(|series| (series.id, series)),
            );

            let mut points = Vec::new();
            for (id, samples) in samples {
                let Some(series) = known.get(&id) else {
                    continue;
                };
                let newest = stored.get(&series.key);
                let is_stored =
                    |time| newest.is_some_and(|newest| (from..=*newest).contains(&time));
                let new = samples.into_iter().filter(|(time, _)| !is_stored(*time));
                points.extend(new.map(|(time, value)| Point {
                    series: Arc::clone(series),
                    time,
                    value,
                }));
            }

            let data = Append {
                origin: storage::origin::received(&self.name, self.id),
                points: points.into(),
                events: parse_events(&events)?,
                processes,
                ..Append::default()
            };
            self.worker.append_received(data).await?;
        }
        Ok(())
    }

    /// Returns the time of the newest copied sample of each series that has one since `from`.
    async fn newest(
        &self,
        selectors: Vec<Selector>,
        from: Timestamp,
    ) -> Result<HashMap<SeriesKey, Timestamp>, Error> {
        let query = RangeQuery {
            filter: SeriesFilter {
                selectors,
                targets: Some(vec![self.name.clone()]),
                replicas: true,
            },
            range: from..Timestamp(i64::MAX),
            step: Duration::from_secs(BACKFILL as u64),
            totals: true,
        };
        let cursor = storage::Cursor::new(query);
        let found = self.worker.read_all(cursor, usize::MAX).await?;
        Ok(newest_times(&found))
    }
}
