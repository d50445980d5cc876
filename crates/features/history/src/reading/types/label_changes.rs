//! Reads from the cluster settings when members got other labels or were removed.

use peermon_api::statement::{FORMER_LABELS, LABELS_KNOWN_SINCE, PACKED_LABELS};
use peermon_model::{FormerLabels, LabelChange, NodeEntry, PackedLabels, Snapshot, Timestamp};
use peermon_runtime::Context;
use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};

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

/// Returns the names and times of the members that were removed from `start` on, unless a member has the name again.
pub(crate) fn removals(
    cx: &Context,
    table: &Snapshot,
    start: Timestamp,
) -> BTreeMap<String, Timestamp> {
    // The last change of a node that is not in the table is its removal.
    let mut last = HashMap::new();
    visit(cx, table, start, |change, node| {
        if node.is_none() {
            last.insert(change.node, (change.until, change.name.to_string()));
        }
    });

    let mut removals = Vec::from_iter(last.into_values());
    removals.sort();
    let mut by_name = BTreeMap::from_iter(removals.into_iter().map(|(time, name)| (name, time)));
    for node in &table.nodes {
        by_name.remove(node.record.name.as_str());
    }
    by_name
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
