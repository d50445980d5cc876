//! Tells other nodes how much of its history this node's full store has deleted.
//!
//! A query reads the external store for the times that the nodes lack. A target's earlier poller may have deleted
//! more than the node that evaluates the query, so that node cannot judge by its own store alone.

use crate::store::worker::Worker;
use peermon_model::{Extension, Snapshot};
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
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !has_archive(&cx.host.table()) {
            continue;
        }
        // The store's own problem is reported elsewhere, and the last value remains the best guess.
        let Ok(until) = worker
            .run(|store: &mut Store| Ok(store.evicted_until()))
            .await
        else {
            continue;
        };
        let until = until.map(|time| (time / ROUNDING + 2) * ROUNDING);
        if std::mem::replace(&mut advertised, until) != until {
            tracing::debug!(?until, "advertising how much history was evicted");
            cx.host.advertise(
                Extension::EVICTED,
                until.map(|time| time.to_le_bytes().into()),
            );
        }
    }
}

/// Returns whether any node can read an external store.
pub(crate) fn has_archive(table: &Snapshot) -> bool {
    let mut nodes = table.nodes.iter();
    nodes.any(|node| node.record.extensions.contains_key(&Extension::ARCHIVE))
}

/// Returns the latest time before which any node that records other instances has deleted samples.
pub(crate) fn latest(table: &Snapshot) -> Option<Millis> {
    let all = table.nodes.iter().map(|node| &node.record.extensions);
    all.filter(|extensions| extensions.contains_key(&Extension::HOLDINGS))
        .filter_map(|extensions| extensions.get(&Extension::EVICTED)?.first_chunk())
        .map(|bytes| Millis::from_le_bytes(*bytes))
        .max()
}
