//! Serves this node's log to exports, one batch of numbers at a time.

use crate::seconds;
use crate::store::worker::Worker;
use futures_util::{StreamExt, TryStreamExt, stream};
use peermon_api::archive::{LogPage, RawSeries, ReadLog};
use peermon_api::{Error, Stream};
use peermon_model::{NodeId, Principal};
use peermon_runtime::{Context, Slots, now};
use peermon_storage::ExportCursor;
use std::time::Duration;
use tokio::time::timeout;

/// Batches that are read at the same time, and those of one node.
const READS_MAX: usize = 4;
const READS_PER_NODE_MAX: usize = 1;
/// The same for streamed batches, which take little memory, but can last for minutes.
const STREAMS_MAX: usize = 8;
const STREAMS_PER_NODE_MAX: usize = 4;
/// The ranges of numbers that a reader can name. It has one for each recent start of this node.
const RANGES_MAX: usize = 4096;
/// How long a request waits for a node that has just started, before it gets an empty batch.
const RESTORE_WAIT: Duration = Duration::from_secs(2);

/// A piece of a batch ends with the series that reaches this size.
const PIECE_BYTES: usize = 256 << 10;

pub(crate) fn register(cx: &Context, worker: &Worker) {
    let reads = Slots::new(READS_MAX, READS_PER_NODE_MAX);
    let streams = Slots::new(STREAMS_MAX, STREAMS_PER_NODE_MAX);
    cx.router
        .peer_subscribe(&(worker.clone(), reads, streams), serve);
}

async fn serve(
    (worker, reads, streams): (Worker, Slots, Slots),
    reader: NodeId,
    request: ReadLog,
) -> Result<Stream<LogPage>, Error> {
    if request.done.len() > RANGES_MAX {
        return Err(Error::BadRequest("the position has too many ranges".into()));
    }
    // A batch counts as done, even if some of its pages were still on their way back from a holder.
    if timeout(RESTORE_WAIT, worker.restored()).await.is_err() {
        return Ok(stream::iter([Ok(LogPage::default())]).boxed());
    }
    let slots = if request.is_streamed { streams } else { reads };
    let slot = slots.acquire(&Principal::Peer(reader)).await;
    let start = worker.run(|store| Ok(store.start_export(request, seconds(now()))));
    let cursor = Some(start.await?);
    let slices = stream::try_unfold(cursor, move |cursor| read_slice(worker.clone(), cursor));
    let items = slices.map_ok(move |pieces| {
        // The slot bounds the batches that are in memory.
        let _slot = &slot;
        stream::iter(pieces).map(Ok)
    });
    Ok(items.try_flatten().boxed())
}

/// Reads for a few milliseconds. Returns the pieces that are ready, and the cursor unless they are the last.
async fn read_slice(
    worker: Worker,
    cursor: Option<ExportCursor>,
) -> Result<Option<(Vec<LogPage>, Option<ExportCursor>)>, Error> {
    let Some(cursor) = cursor else {
        return Ok(None);
    };
    let slice = worker.resume(cursor, |_, cursor, deadline| cursor.advance(deadline));
    let ((), mut cursor) = slice.await?;
    let mut ready = pieces(cursor.take_series());
    if !cursor.is_done() {
        return Ok(Some((ready, Some(cursor))));
    }
    ready.push(cursor.finish());
    Ok(Some((ready, None)))
}

fn pieces(all: Vec<RawSeries>) -> Vec<LogPage> {
    let mut pieces = Vec::new();
    let mut bytes = PIECE_BYTES;
    for series in all {
        if bytes >= PIECE_BYTES {
            pieces.push(LogPage::default());
            bytes = 0;
        }
        bytes += series.memory_bytes();
        pieces
            .last_mut()
            .expect("one was added")
            .series
            .push(series);
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, SeriesKey, Timestamp, Unit};

    #[test]
    fn one_scrape_with_many_series_is_sent_in_small_messages() {
        let series = Vec::from_iter((0..20_000).map(|number| RawSeries {
            key: SeriesKey::new("web", format!("metric_{number}")),
            unit: Unit::None,
            kind: Kind::Gauge,
            points: vec![(Timestamp(0), 1.0)],
            recorder: peermon_api::archive::RecorderId::default(),
        }));
        let pieces = pieces(series.clone());

        for piece in &pieces {
            assert!(serde_json::to_vec(piece).expect("JSON").len() < 2 * PIECE_BYTES);
        }
        assert!(pieces.into_iter().flat_map(|piece| piece.series).eq(series));
    }
}
