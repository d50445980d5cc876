//! What a node gossips about its alerts.

use super::snapshot::{NodeSnapshot, is_live};
use peermon_model::{Extension, NodeEntry, Timestamp};
use serde::{Deserialize, Serialize};

/// Nodes per zone that publish their clock. The median of five tolerates two wrong clocks.
const REFERENCE_CLOCKS: usize = 5;
/// A node that is a reference clock updates its gossiped [`Summary::clock`] once its actual offset differs from that
/// value by this many milliseconds.
const CLOCK_TOLERANCE_MS: u64 = 500;

/// A node's gossiped alert state, in [`Extension::ALERTS`]. A node without this extension has not loaded its alerts
/// yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// A number that changes with the node's episodes, or 0 if it has none.
    pub digest: u32,
    /// Whether the node has a firing alert. Alerts of rules over the cluster table do not count.
    pub firing: bool,
    /// Whether the node has had a pending alert recently. The flag stays set for some minutes, because pending alerts
    /// come and go too often to gossip each change.
    pub pending: bool,
    /// The number of imports of history into the node since it started. When peers see it grow, they refill their
    /// rules' windows, to include the imported samples.
    pub imports: u16,
    /// Whether an alert's action has drained the node, or is waiting to do so.
    pub drain: DrainState,
    /// If the node is a reference clock: its wall-clock time minus the cluster time (the clock that nodes share by
    /// gossip), in milliseconds.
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
        postcard::to_vec(self).expect("a summary has only numbers")
    }
}

/// Returns how many seconds a wall clock is ahead of the median of the zone's reference clocks. `offset` is that wall
/// clock's [`clock_offset`], in milliseconds. Returns `None` if no reference clock has been published.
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
    // Skip this node, and any member with this node's name. Such a member is a former installation of this machine that
    // briefly still seems alive. It used the same hardware clock, so it is no independent reference.
    let others = references(snapshot).filter(|node| {
        node.record.id != snapshot.table.me && node.record.name.as_str() != snapshot.name
    });
    let offsets = others.filter_map(|node| Summary::of(node)?.clock);
    let leads = offsets.map(|offset| offset.saturating_sub(own));
    leads
        .map(|lead| Timestamp::from_millis(snapshot.wall.as_millis().saturating_add(lead)))
        .collect()
}

/// Returns the value that this node should gossip as [`Summary::clock`], or `None` if it is not a reference clock. To
/// limit gossip, the `published` value is kept while it is close to `offset`, the current [`clock_offset`].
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

/// Returns `snapshot.wall` minus the cluster time (the clock that nodes share by gossip), in milliseconds. Returns
/// `None` if the cluster table has no cluster time yet.
pub fn clock_offset(snapshot: &NodeSnapshot<'_>) -> Option<i64> {
    let cluster_time = snapshot.table.clock + (snapshot.now - snapshot.table.taken);
    (!snapshot.table.clock.is_zero()).then(|| (snapshot.wall - cluster_time).0 / 1000)
}
