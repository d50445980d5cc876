//! Serves this node's log to exports, one batch of numbers at a time.

use crate::seconds;
use crate::store::worker::Worker;
use futures_util::{StreamExt, stream};
use peermon_api::archive::{LogPage, ReadLog};
use peermon_api::{Error, Stream};
use peermon_model::{NodeId, Principal};
use peermon_runtime::{Context, Slots, now};
use peermon_storage::ExportCursor;
use std::time::Duration;
use tokio::time::timeout;

/// Batches that are read at the same time, and those of one node.
const READS_MAX: usize = 4;
const READS_PER_NODE_MAX: usize = 1;
/// The ranges of numbers that a reader can name. It has one for each recent start of this node.
const RANGES_MAX: usize = 4096;
/// How long a request waits for a node that has just started, before it gets an empty batch.
const RESTORE_WAIT: Duration = Duration::from_secs(2);

/// A piece of a batch ends with the series that reaches this size.
const PIECE_BYTES: usize = 256 << 10;

pub(crate) fn register(cx: &Context, worker: &Worker) {
    let reads = Slots::new(READS_MAX, READS_PER_NODE_MAX);
    cx.router.peer_subscribe(&(worker.clone(), reads), serve);
}

async fn serve(
    (worker, reads): (Worker, Slots),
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
    let slot = reads.acquire(&Principal::Peer(reader)).await;
    let start = worker.run(|store| Ok(store.start_export(request, seconds(now()))));
    let mut cursor: ExportCursor = start.await?;
    while !cursor.is_done() {
        let slice = worker.resume(cursor, |_, cursor, deadline| cursor.advance(deadline));
        ((), cursor) = slice.await?;
    }
    let items = pieces(cursor.finish()).into_iter().map(move |piece| {
        // The slot bounds the batches that are in memory.
        let _slot = &slot;
        Ok(piece)
    });
    Ok(stream::iter(items).boxed())
}

fn pieces(mut batch: LogPage) -> Vec<LogPage> {
    let mut pieces = Vec::new();
    let mut bytes = PIECE_BYTES;
    for series in std::mem::take(&mut batch.series) {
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
    pieces.push(batch);
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::archive::RawSeries;
    use peermon_model::{Kind, SeriesKey, Timestamp, Unit};

    #[test]
    fn one_scrape_with_many_series_is_sent_in_small_messages() {
        let series = Vec::from_iter((0..20_000).map(|number| RawSeries {
            key: SeriesKey::new("web", format!("metric_{number}")),
            unit: Unit::None,
            kind: Kind::Gauge,
            points: vec![(Timestamp(0), 1.0)],
        }));
        let rest = LogPage {
            numbers: 7..8,
            ..LogPage::default()
        };
        let mut pieces = pieces(LogPage {
            series: series.clone(),
            ..rest.clone()
        });

        assert_eq!(pieces.pop(), Some(rest));
        for piece in &pieces {
            assert!(serde_json::to_vec(piece).expect("JSON").len() < 2 * PIECE_BYTES);
        }
        assert!(pieces.into_iter().flat_map(|piece| piece.series).eq(series));
    }
}
