//! Serves this node's log to exports, one batch of numbers at a time.

use crate::seconds;
use crate::store::worker::Worker;
use peermon_api::Error;
use peermon_api::archive::{LogPage, ReadLog};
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

pub(crate) fn register(cx: &Context, worker: &Worker) {
    let reads = Slots::new(READS_MAX, READS_PER_NODE_MAX);
    cx.router.peer_call(&(worker.clone(), reads), serve);
}

async fn serve(
    (worker, reads): (Worker, Slots),
    reader: NodeId,
    request: ReadLog,
) -> Result<LogPage, Error> {
    if request.done.len() > RANGES_MAX {
        return Err(Error::BadRequest("the position has too many ranges".into()));
    }
    // A batch counts as done, even if some of its pages were still on their way back from a holder.
    if timeout(RESTORE_WAIT, worker.restored()).await.is_err() {
        return Ok(LogPage::default());
    }
    let _slot = reads.acquire(&Principal::Peer(reader)).await;
    let start = worker.run(|store| Ok(store.start_export(request, seconds(now()))));
    let mut cursor: ExportCursor = start.await?;
    while !cursor.is_done() {
        let slice = worker.resume(cursor, |_, cursor, deadline| cursor.advance(deadline));
        ((), cursor) = slice.await?;
    }
    Ok(cursor.finish())
}
