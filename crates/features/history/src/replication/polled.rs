//! Copies the series of polled targets to the nodes that hold the poller's replicas, so that the
//! history of a switch survives a failover.
//!
//! The samples come from the bus. A node can poll far more series than it has vitals, so reading
//! them back from the store would be slow. A new replica therefore starts without a backfill.

use peermon_model::names::{JOB, NODE_JOB};
use crate::recording::holdings::Held;
use crate::store::worker::{Append, Worker};
use futures_util::{StreamExt, stream};
use peermon_api::{Error, Route, Stream, Subscribe};
use peermon_model::{NodeId, Point, Principal, Series, SeriesId, SeriesKey, Timestamp};
use peermon_runtime::{Batch, BatchReceiver, Context, Slots};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::sleep;

/// Series per stream. Others are not copied, so that they cannot fill the replica's store.
const SERIES_MAX: usize = 20_000;
/// Samples per update.
const UPDATE_POINTS_MAX: usize = 500;
/// A stream is reopened after this long, which forgets the series that have ended.
const STREAM_DURATION: Duration = Duration::from_hours(1);
/// The delay before reopening a stream.
const RETRY: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct ReplicatePolled {}

impl Subscribe for ReplicatePolled {
    type Item = Update;
    const ROUTE: Route = Route::peer_binary("history/replicate-polled");
}

#[derive(Default, Serialize, Deserialize)]
struct Update {
    /// The series that appear for the first time in this stream.
    series: Vec<Arc<Series>>,
    samples: Vec<(SeriesId, Timestamp, f64)>,
}

pub(crate) fn start(cx: &Context, streams: Slots) {
    cx.router.peer_subscribe(&(cx.clone(), streams), serve);
}

async fn serve(
    (cx, streams): (Context, Slots),
    peer: NodeId,
    _: ReplicatePolled,
) -> Result<Stream<Update>, Error> {
    let slot = streams.acquire(&Principal::Peer(peer)).await;
    let name = cx.host.name();
    let sender = Sender {
        batches: cx.bus.subscribe(),
        pending: Some(cx.bus.latest(|series| series.key.target != name).into()),
        sent: HashSet::new(),
        name,
        cx,
    };
    let updates = stream::unfold(sender, |mut sender| async move {
        let updates = sender.next().await?;
        Some((stream::iter(updates), sender))
    });
    let updates = updates.flatten().map(Ok);
    Ok(slot.hold_for(updates.take_until(sleep(STREAM_DURATION))))
}

struct Sender {
    cx: Context,
    name: String,
    batches: BatchReceiver,
    /// The latest samples at the start of the stream.
    pending: Option<Batch>,
    sent: HashSet<SeriesId>,
}

impl Sender {
    /// Returns the updates for the next batch, which may be none.
    async fn next(&mut self) -> Option<Vec<Update>> {
        let batch = match self.pending.take() {
            Some(batch) => batch,
            None => match self.batches.recv().await {
                Ok(batch) => batch,
                Err(RecvError::Lagged(count)) => {
                    self.cx.count("history.replica.dropped.lagged", count);
                    Batch::default()
                }
                Err(RecvError::Closed) => return None,
            },
        };
        let updates = batch.chunks(UPDATE_POINTS_MAX).map(|c| self.encode(c));
        Some(updates.filter(|u| !u.samples.is_empty()).collect())
    }

    fn encode(&mut self, points: &[Point]) -> Update {
        let mut update = Update::default();
        let mut dropped = 0;
        for point in points.iter().filter(|p| p.series.key.target != self.name) {
            let id = point.series.id;
            if self.sent.len() < SERIES_MAX && self.sent.insert(id) {
                update.series.push(Arc::clone(&point.series));
            }
            if self.sent.contains(&id) {
                update.samples.push((id, point.time, point.value));
            } else {
                dropped += 1;
            }
        }
        if dropped > 0 {
            self.cx.count("history.replica.dropped.series", dropped);
        }
        update
    }
}

/// Stores what the node `id` polls, until the future is dropped.
pub(crate) async fn copy(cx: &Context, worker: &Worker, held: &Held, id: NodeId, name: &str) {
    loop {
        let mut copied = Copied {
            held,
            series: HashMap::new(),
        };
        match receive(cx, worker, id, name, &mut copied.series).await {
            Ok(()) => copied.series.clear(),
            Err(error) => {
                tracing::debug!(node = name, %error, "replication of polled series interrupted");
            }
        }
        drop(copied);
        sleep(RETRY).await;
    }
}

/// The series of a stream. If it is interrupted or dropped, their poller may have crashed and lost
/// its last samples, so queries must then read this copy too.
struct Copied<'a> {
    held: &'a Held,
    series: HashMap<SeriesId, Arc<Series>>,
}

impl Drop for Copied<'_> {
    fn drop(&mut self) {
        let keys = self.series.values().map(|series| &series.key);
        self.held.note_interrupted(keys);
    }
}

async fn receive(
    cx: &Context,
    worker: &Worker,
    id: NodeId,
    name: &str,
    known: &mut HashMap<SeriesId, Arc<Series>>,
) -> Result<(), Error> {
    let mut updates = cx.peer_subscribe(id, &ReplicatePolled {}).await?;
    while let Some(Update { series, samples }) = updates.next().await.transpose()? {
        if !series.is_empty() {
            // A member must not be able to write the host metrics of another node.
            let table = cx.host.table();
            let names = table.nodes.iter().map(|node| node.record.name.as_str());
            let members: HashSet<_> = names.collect();
            let is_of_host =
                |key: &SeriesKey| key.label(JOB) == NODE_JOB && members.contains(&*key.target);
            let polled = series
                .into_iter()
                .filter(|s| !is_of_host(&s.key) && crate::is_storable(&s.key));
            let room = SERIES_MAX - known.len();
            known.extend(polled.take(room).map(|series| (series.id, series)));
        }

        let points = samples.into_iter().filter_map(|(id, time, value)| {
            let series = Arc::clone(known.get(&id)?);
            Some(Point {
                series,
                time,
                value,
            })
        });
        let data = Append {
            origin: peermon_storage::origin::received(name, id),
            points: points.collect(),
            ..Append::default()
        };
        worker.append_received(data).await?;
    }
    Ok(())
}
