//! Fetches what this node's store has lost from the nodes that keep a copy.
//!
//! A crash loses the samples since the last save, which are the ones that explain it. Queries ask
//! replicas only while a node is down, so those samples would disappear when it returns.

use crate::recording::recorder::HEARTBEAT;
use crate::replication::replica::{self, BACKFILL, BACKFILL_PAUSE, OVERLAP};
use crate::replication::ring;
use crate::store::worker::{Append, POINTS_MAX, READ_TIMEOUT, Worker};
use crate::{bucket_time, seconds, timestamps};
use futures_util::{StreamExt, TryStreamExt, stream};
use peermon_api::{Error, Route, Stream, Subscribe};
use peermon_model::{NodeId, Point, SeriesKey, Timestamp};
use peermon_runtime::{Context, requester};
use peermon_storage::{Cursor, RangeQuery, SeriesData, SeriesFilter, origin};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Seconds of history per request.
const PAGE: i64 = 3600;
/// Time for the rest of the table to arrive after the first peer.
const TABLE_WAIT: Duration = Duration::from_secs(2);
/// How often to look for holders that failed or were still booting, and the time between that.
const ROUNDS: usize = 30;
const RETRY: Duration = Duration::from_secs(10);
/// Seconds by which the first samples of a run can precede the start of the history feature.
const STARTUP_MAX: i64 = 300;
/// Seconds by which the last samples of a run can follow its last heartbeat.
const HEARTBEAT_LAG_MAX: i64 = 2;
/// Points per message.
const MESSAGE_POINTS: usize = 4096;

/// Reads a node's store, as fast as the caller takes it. A series can be split into several items.
#[derive(Serialize, Deserialize)]
struct ReadCopy(RangeQuery);

impl Subscribe for ReadCopy {
    type Item = SeriesData;
    const ROUTE: Route = Route::peer_binary("history/restore")
        .costly()
        .timeout(READ_TIMEOUT);
}

pub(crate) fn register(cx: &Context, worker: &Worker) {
    cx.router
        .peer_subscribe(&(cx.clone(), worker.clone()), serve);
}

/// Reads the next page only when `peer` has received the previous one.
async fn serve(
    (cx, worker): (Context, Worker),
    peer: NodeId,
    ReadCopy(query): ReadCopy,
) -> Result<Stream<SeriesData>, Error> {
    let pages = worker.read_pages(peer, Cursor::new(query));
    Ok(pages
        .map(move |page| split(&cx, peer, page?))
        .try_flatten()
        .boxed())
}

/// Divides a page into messages. It counts against `peer` until they have been sent.
fn split(cx: &Context, peer: NodeId, page: Vec<SeriesData>) -> Result<Stream<SeriesData>, Error> {
    let mut memory = cx.memory.for_request(&requester(peer));
    memory.grow(page.iter().map(SeriesData::memory_bytes).sum())?;

    let items = page.into_iter().flat_map(|data| {
        let length = data.buckets.len();
        let starts = (0..length).step_by(MESSAGE_POINTS);
        starts.map(move |start| SeriesData {
            series: Arc::clone(&data.series),
            buckets: data.buckets[start..length.min(start + MESSAGE_POINTS)].to_vec(),
        })
    });
    let items = items.map(move |item| {
        let _memory = &memory;
        Ok(item)
    });
    Ok(stream::iter(items).boxed())
}

/// Restores the samples between the end of the local store and `started`, in Unix seconds.
pub(crate) async fn run(cx: Context, worker: Worker, started: i64) {
    let mut changes = cx.host.table_changes();
    while holders(&cx).is_empty() {
        if changes.changed().await.is_err() {
            return;
        }
    }
    sleep(TABLE_WAIT).await;

    let mut done = BTreeSet::new();
    for _ in 0..ROUNDS {
        for holder in holders(&cx) {
            if done.contains(&holder) {
                continue;
            }
            match attempt(&cx, &worker, holder, started).await {
                Ok(()) => done.extend([holder]),
                Err(error) => tracing::debug!(%error, "cannot restore history from a replica"),
            }
        }
        sleep(RETRY).await;
    }
}

fn holders(cx: &Context) -> Vec<NodeId> {
    let mut holders = ring::holders(&cx.host.table(), &[cx.host.name()]);
    holders.retain(|id| *id != cx.host.id());
    holders
}

async fn attempt(cx: &Context, worker: &Worker, holder: NodeId, started: i64) -> Result<(), Error> {
    let read_own = async |range, step| {
        let mut own = query(cx, range, step);
        own.filter.replicas = false;
        worker.read_all(Cursor::new(own), POINTS_MAX).await
    };
    let stored = read_own(started - BACKFILL..started, BACKFILL).await?;
    let mut newest = replica::newest_times(&stored);

    // Collectors start before history. Their first samples must not count as the end of the last
    // run, or nothing would seem to be missing.
    let last_run = last_heartbeat(&newest).map_or(0, |time| time + HEARTBEAT_LAG_MAX);
    let from = last_run.clamp(started - STARTUP_MAX, started);
    let mut end = started;
    if newest.values().any(|time| seconds(*time) >= from) {
        let early = read_own(from..started, 0).await?;
        let firsts = early.iter().filter_map(|data| data.buckets.first());
        end = firsts.map(bucket_time).min().map_or(started, seconds);
        newest = replica::newest_times(&read_own(started - BACKFILL..end, BACKFILL).await?);
    }
    copy(cx, worker, holder, end, &mut newest).await
}

/// Returns the time of the heartbeat in `newest`, in Unix seconds.
fn last_heartbeat(newest: &HashMap<SeriesKey, Timestamp>) -> Option<i64> {
    let heartbeat = newest.iter().find(|(key, _)| key.metric == HEARTBEAT.name);
    heartbeat.map(|(_, time)| seconds(*time))
}

/// Appends the samples of `holder` that follow `newest`, the time of each series' last sample.
async fn copy(
    cx: &Context,
    worker: &Worker,
    holder: NodeId,
    started: i64,
    newest: &mut HashMap<SeriesKey, Timestamp>,
) -> Result<(), Error> {
    let from = last_heartbeat(newest).map_or(started - BACKFILL, |time| time - OVERLAP);

    let mut pages = BTreeSet::new();
    for data in read(cx, holder, from..started, PAGE).await? {
        let last = newest.get(&data.series.key).copied();
        let times = data.buckets.iter().map(bucket_time);
        pages.extend(
            times
                .filter(|time| Some(*time) > last)
                .map(|time| seconds(time) / PAGE * PAGE),
        );
    }

    for page in pages {
        let mut points = Vec::new();
        for data in read(cx, holder, page.max(from)..started.min(page + PAGE), 0).await? {
            let last = newest.entry(data.series.key.clone()).or_default();
            for bucket in data.buckets.iter().filter(|bucket| bucket.count == 1) {
                let time = bucket_time(bucket);
                if time > *last {
                    *last = time;
                    points.push(Point {
                        series: Arc::clone(&data.series),
                        time,
                        value: bucket.sum,
                    });
                }
            }
        }

        cx.count("history.restored", points.len() as u64);
        worker.append(Append {
            origin: origin::received(origin::LOCAL, holder),
            points: points.into(),
            ..Append::default()
        });
        worker.run(|_| Ok(())).await?;
        sleep(BACKFILL_PAUSE).await;
    }
    Ok(())
}

/// Reads a holder's copy of this node, and drops anything that was not asked for.
async fn read(
    cx: &Context,
    holder: NodeId,
    range: Range<i64>,
    step: i64,
) -> Result<Vec<SeriesData>, Error> {
    let request = ReadCopy(query(cx, range, step));
    let answer = timeout(READ_TIMEOUT, async {
        let mut items = cx.peer_subscribe(holder, &request).await?;
        let mut found = Vec::new();
        let mut points = 0;
        while points < POINTS_MAX
            && let Some(data) = items.try_next().await?
        {
            points += data.buckets.len().max(1);
            found.push(data);
        }
        Ok::<_, Error>(found)
    });
    let mut found = answer
        .await
        .map_err(|_| Error::Unavailable("timed out".into()))??;

    let RangeQuery { filter, range, .. } = &request.0;
    found.retain_mut(|data| {
        data.buckets
            .retain(|bucket| range.contains(&bucket_time(bucket)));
        crate::is_storable(&data.series.key) && filter.matches(&data.series.key)
    });
    Ok(found)
}

/// Returns the query for this node's replicated series. Both numbers are in seconds.
fn query(cx: &Context, range: Range<i64>, step: i64) -> RangeQuery {
    RangeQuery {
        filter: SeriesFilter {
            selectors: replica::selectors(),
            targets: Some(vec![cx.host.name()]),
            replicas: true,
        },
        range: timestamps(range),
        step: Duration::from_secs(step as u64),
        totals: true,
    }
}
