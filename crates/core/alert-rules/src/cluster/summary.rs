//! What a node gossips about its alerts.

use super::snapshot::{NodeSnapshot, is_live};
use peermon_model::{Extension, NodeEntry, Timestamp};
use serde::{Deserialize, Serialize};

/// Nodes per zone that publish their clock. The median of five tolerates two wrong clocks.
const REFERENCE_CLOCKS: usize = 5;
/// The drift after which a reference clock is published again.
const CLOCK_TOLERANCE_MS: u64 = 500;

/// A node's gossiped alert state, in [`Extension::ALERTS`]. A node without this extension has not loaded its alerts
/// yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// A number that changes with the node's episodes, or 0 if it has none.
    pub digest: u32,
    /// Whether the node has a firing alert. Alerts of rules over the cluster table do not count.
    pub firing: bool,
    /// Whether an alert was pending recently. Pending alerts change too often to be gossiped.
    pub pending: bool,
    /// Counts the imports of history since the node started, after which rules read their windows again.
    pub imports: u16,
    /// Whether an alert's action has drained the node, or is waiting to do so.
    pub drain: DrainState,
    /// Wall-clock time minus cluster time in milliseconds, if the node is a reference clock.
    pub clock: Option<i64>,
}

/// The progress of a drain that an alert's action asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainState {
    /// No alert asks for a drain.
    #[default]
    None,
    /// An alert asks for a drain, which has not begun yet.
    Requested,
    /// An alert has taken the node out of placement.
    Drained,
}

impl Summary {
    /// Decodes the summary in the record of `node`. Returns `None` if the summary is missing or malformed.
    pub fn of(node: &NodeEntry) -> Option<Summary> {
        postcard::from_bytes(node.record.extensions.get(&Extension::ALERTS)?).ok()
    }

    /// Encodes the summary as the value of [`Extension::ALERTS`].
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("a summary has only numbers")
    }
}

/// Returns how many seconds a clock with this [`clock_offset`] is ahead of the median of the reference clocks.
pub fn clock_skew(snapshot: &NodeSnapshot<'_>, offset: i64) -> Option<f64> {
    let mut offsets: Vec<_> = references(snapshot)
        .filter_map(|node| Summary::of(node)?.clock)
        .collect();
    offsets.sort_unstable();
    let median = offsets.get(offsets.len() / 2)?;
    Some(offset.saturating_sub(*median) as f64 / 1e3)
}

/// Returns the present time by each of the zone's reference clocks, other than this node's.
pub(crate) fn reference_times(snapshot: &NodeSnapshot<'_>) -> Vec<Timestamp> {
    let Some(own) = clock_offset(snapshot) else {
        return Vec::new();
    };
    // A former installation of this machine seems alive for a moment, and had the same clock.
    let others = references(snapshot).filter(|node| {
        node.record.id != snapshot.table.me && node.record.name.as_str() != snapshot.name
    });
    let offsets = others.filter_map(|node| Summary::of(node)?.clock);
    let leads = offsets.map(|offset| offset.saturating_sub(own));
    leads
        .map(|lead| Timestamp::from_millis(snapshot.wall.as_millis().saturating_add(lead)))
        .collect()
}

/// Returns the next value of [`Summary::clock`].
pub fn reference_clock(
    snapshot: &NodeSnapshot<'_>,
    offset: i64,
    published: Option<i64>,
) -> Option<i64> {
    references(snapshot).find(|node| node.record.id == snapshot.table.me)?;
    published
        .filter(|old| old.abs_diff(offset) < CLOCK_TOLERANCE_MS)
        .or(Some(offset))
}

fn references<'a>(snapshot: &NodeSnapshot<'a>) -> impl Iterator<Item = &'a NodeEntry> {
    let zone = snapshot
        .table
        .node(&snapshot.table.me)
        .map(|me| &me.record.zone);
    snapshot
        .members()
        .filter(move |node| is_live(node) && Some(&node.record.zone) == zone)
        .take(REFERENCE_CLOCKS)
}

/// Returns the wall-clock time minus the cluster time, in milliseconds.
pub fn clock_offset(snapshot: &NodeSnapshot<'_>) -> Option<i64> {
    let cluster_time = snapshot.table.clock + (snapshot.now - snapshot.table.taken);
    (!snapshot.table.clock.is_zero()).then(|| (snapshot.wall - cluster_time).0 / 1000)
}
