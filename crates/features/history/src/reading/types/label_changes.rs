//! Reads from the cluster settings when members got other labels or were removed.

use peermon_api::statement::{FORMER_LABELS, LABELS_KNOWN_SINCE, PACKED_LABELS};
use peermon_model::{FormerLabels, LabelChange, NodeEntry, PackedLabels, Snapshot, Timestamp};
use peermon_runtime::Context;
use std::cell::LazyCell;
use std::collections::HashMap;

/// Visits the changes from `start` on, oldest first, each with its node unless `table` no longer has that.
pub(crate) fn visit(
    cx: &Context,
    table: &Snapshot,
    start: Timestamp,
    mut visit: impl FnMut(LabelChange<'_>, Option<&NodeEntry>),
) {
    let first = FormerLabels::first_key(start);
    let watch = cx.settings.watch();
    let settings = watch.borrow();
    let packs = settings.list_from(PACKED_LABELS, &first);
    let singles = settings.list_from(FORMER_LABELS, &first);
    drop(settings);

    let packed = packs.values().flat_map(PackedLabels::changes);
    let all = packed.chain(singles.values().map(FormerLabels::as_change));
    let mut changes = Vec::from_iter(all.filter(|one| one.until.as_millis() >= start.as_millis()));
    changes.sort_by_key(|change| (change.until.as_millis(), change.node));
    // A change is in two settings while it is being packed.
    changes.dedup_by_key(|change| (change.until.as_millis(), change.node));

    let nodes = LazyCell::new(|| {
        let all = table.nodes.iter().map(|node| (node.record.id.nid(), node));
        all.collect::<HashMap<_, _>>()
    });
    for change in changes {
        visit(change, nodes.get(&change.node).copied());
    }
}

/// Returns a warning if changes after the `start` of a query have been dropped.
pub(crate) fn warning(cx: &Context, start: impl FnOnce() -> Option<Timestamp>) -> Option<String> {
    let since = cx.settings.watch().borrow().get(LABELS_KNOWN_SINCE, "")?;
    let utc = since.to_utc()?;
    (start()? < since).then(|| {
        format!(
            "samples from before {} can have later node labels than their own, because the cluster settings had no \
             room for older changes of labels",
            utc.strftime("%F %R UTC")
        )
    })
}
