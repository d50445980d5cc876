//! Tells other nodes before which time this node's samples may exist only in the external store.
//!
//! A query reads the external store for the times that the nodes lack. A target's earlier poller may have deleted
//! more than the node that evaluates the query, so that node cannot judge by its own store alone. A poller without
//! replicas may also have lost its disk, so nothing is known about the time before its store begins.

use super::renames::first_heartbeat;
use crate::store::worker::Worker;
use peermon_model::{Extension, Snapshot, Timestamp};
use peermon_promql::Millis;
use peermon_runtime::Context;
use peermon_storage::Store;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// The advertised time is rounded up to a multiple of this and one more, so that it seldom changes and is ahead of
/// what the store deletes before the next check.
const ROUNDING: Millis = 3_600_000;

/// Keeps [`Extension::EVICTED`] up to date while the cluster has an external store.
pub(crate) async fn advertise(cx: Context, worker: Worker) {
    let mut advertised = None;
    let mut start = None;
    loop {
        worker.pause(CHECK_INTERVAL).await;
        if !has_archive(&cx.host.table()) {
            continue;
        }
        // The store's own problem is reported elsewhere, and the last value remains the best guess.
        let needs_start = start.is_none() && lacks_replicas(&cx.host.table());
        let read = move |store: &mut Store| {
            let first = if needs_start {
                first_heartbeat(store)?
            } else {
                None
            };
            Ok((first, store.evicted_until()))
        };
        let Ok((first, evicted)) = worker.run(read).await else {
            continue;
        };
        start = start.or(first.map(Timestamp::as_millis));
        let until = evicted
            .map(|time| (time / ROUNDING + 2) * ROUNDING)
            .max(start);
        if std::mem::replace(&mut advertised, until) != until {
            tracing::debug!(?until, "advertising how much history this node lacks");
            cx.host.advertise(
                Extension::EVICTED,
                until.map(|time| time.to_le_bytes().into()),
            );
        }
    }
}

fn lacks_replicas(table: &Snapshot) -> bool {
    let me = table.node(&table.me);
    me.is_some_and(|me| me.record.extensions.contains_key(&Extension::NO_REPLICAS))
}

/// Returns whether any node can read an external store.
pub(crate) fn has_archive(table: &Snapshot) -> bool {
    let mut nodes = table.nodes.iter();
    nodes.any(|node| node.record.extensions.contains_key(&Extension::ARCHIVE))
}

/// Returns the latest time before which any node that records other instances has deleted or may have lost samples.
pub(crate) fn latest(table: &Snapshot) -> Option<Millis> {
    let all = table.nodes.iter().map(|node| &node.record.extensions);
    all.filter(|extensions| extensions.contains_key(&Extension::HOLDINGS))
        .filter_map(|extensions| extensions.get(&Extension::EVICTED)?.first_chunk())
        .map(|bytes| Millis::from_le_bytes(*bytes))
        .max()
}
