//! Ranks nodes by user-defined expressions.

use crate::rng::Rng;
use crate::{ExclusionReason, NodeFilter, PlacementView, Tier};
use peermon_expr::{Dimension, Error, Expression, Measure, NodeKey, NodeSchema};
use peermon_model::Snapshot;
use peermon_model::units;
use std::cmp::Ordering;
use std::time::Duration;

/// A list of compiled sort keys, each sorted highest first.
///
/// Each key breaks ties in the previous one. Remaining ties are broken randomly.
#[derive(Clone, Debug)]
pub struct Order {
    keys: Vec<Measure<NodeKey>>,
    sources: Vec<String>,
    delta: f64,
}

impl Order {
    /// Default relative tolerance for ties: roughly the effect of one process on most metrics.
    pub const DEFAULT_DELTA: f64 = 0.05;

    /// Compiles `keys` for the nodes in `snapshot`.
    ///
    /// A value ties with the best value of its group if it is within `delta * abs(best)` of it. For
    /// unitless values the tolerance is at least `delta`, so that loads near zero tie. A negative
    /// or NaN `delta` is treated as 0.
    ///
    /// # Errors
    ///
    /// Returns an error if a key is not numeric or refers to an unknown metric.
    pub fn new(keys: &[Expression], delta: f64, snapshot: &Snapshot) -> Result<Order, Error> {
        let schema = NodeSchema::from_snapshot(snapshot);
        let sources = keys.iter().map(ToString::to_string).collect();
        let keys = keys
            .iter()
            .map(|k| k.measure(&schema))
            .collect::<Result<_, _>>()?;
        // `max` also maps NaN to 0.
        Ok(Order {
            keys,
            sources,
            delta: delta.max(0.0),
        })
    }

    /// Returns a human-readable explanation of a node's rank.
    pub fn reasons(&self, view: &PlacementView<'_>, ranked: &OrderedNode) -> Vec<String> {
        let node = &view.snapshot.nodes[ranked.index];
        let row = view.row(node);
        let mut reasons: Vec<String> = self
            .keys
            .iter()
            .zip(&self.sources)
            .zip(&ranked.keys)
            .map(|((key, text), value)| {
                let Some(value) = value else {
                    return format!("{text} is unknown");
                };
                let mut reason = format!("{text} = {}", format_value(*value, key.dimension()));
                let inputs: Vec<String> = key
                    .values(&row)
                    .into_iter()
                    .filter(|(name, _)| *name != text)
                    .map(|(name, v)| format!("{name} is {}", v.as_deref().unwrap_or("unknown")))
                    .collect();
                if !inputs.is_empty() {
                    reason += &format!(" ({})", inputs.join(", "));
                }
                reason
            })
            .collect();

        let claimed = view.claimed(node);
        if !claimed.is_negligible() {
            reasons.push(format!("reserved by claims: {claimed}"));
        }

        reasons.push(crate::rank::describe_better(ranked.better));
        if ranked.tied > 1 {
            let percent = self.delta * 100.0;
            reasons.push(format!(
                "one of {} tied nodes (within {percent:.0} %), ordered randomly",
                ranked.tied
            ));
        }
        reasons
    }
}

/// A node selected by [`PlacementView::rank_by`].
#[derive(Clone, Debug, PartialEq)]
pub struct OrderedNode {
    /// Index into [`Snapshot::nodes`].
    pub index: usize,
    /// Takes precedence over the keys.
    pub tier: Tier,
    /// The value of each sort key, in base units. Unknown values sort last.
    pub keys: Vec<Option<f64>>,
    /// Age of the node's metrics.
    pub age: Duration,
    /// One-based rank.
    pub rank: usize,
    /// Size of the node's tie group, including the node itself.
    pub tied: usize,
    /// Number of nodes in higher-ranked groups.
    pub better: usize,
}

/// The result of [`PlacementView::rank_by`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OrderedNodes {
    /// The selected nodes, best first.
    pub best: Vec<OrderedNode>,
    /// The snapshot index of every other node, with the reason it was not selected.
    pub excluded: Vec<(usize, ExclusionReason)>,
}

impl PlacementView<'_> {
    /// Selects up to `n` eligible nodes that match `filter`, sorted by `order`.
    ///
    /// The result is deterministic; `seed` controls how ties are broken.
    pub fn rank_by(&self, n: usize, order: &Order, filter: &NodeFilter, seed: u64) -> OrderedNodes {
        let mut result = OrderedNodes::default();
        let mut rows = Vec::new();
        for (index, node) in self.snapshot.nodes.iter().enumerate() {
            let age = match self.check_eligible(node).and_then(|age| {
                self.check(filter, node)
                    .map(|()| age)
                    .map_err(ExclusionReason::Unmet)
            }) {
                Ok(age) => age,
                Err(reason) => {
                    result.excluded.push((index, reason));
                    continue;
                }
            };

            let row = self.row(node);
            let keys: Vec<_> = order.keys.iter().map(|k| k.value(&row)).collect();
            if !keys.is_empty() && keys.iter().all(Option::is_none) {
                result.excluded.push((index, ExclusionReason::NoSortKey));
                continue;
            }
            rows.push(OrderedNode {
                index,
                tier: Tier::new(node, false),
                keys,
                age,
                rank: 0,
                tied: 0,
                better: 0,
            });
        }

        // Make the result independent of the snapshot's order.
        rows.sort_by_key(|r| (r.tier, self.snapshot.nodes[r.index].record.id));
        let tie_break = |r: &OrderedNode| {
            Rng::for_node(seed, &self.snapshot.nodes[r.index].record.id).next_u64()
        };
        let mut better = 0;
        for tier in rows.chunk_by_mut(|a, b| a.tier == b.tier) {
            sort_and_group(tier, 0, order, &tie_break, better);
            better += tier.len();
        }

        let total = rows.len();
        let outranked = rows.split_off(n.min(total));
        result.best = rows;
        let outranked = outranked.into_iter().map(|r| {
            (
                r.index,
                ExclusionReason::Outranked {
                    rank: r.rank,
                    total,
                    n,
                },
            )
        });
        result.excluded.splice(0..0, outranked);
        result
    }
}

/// Recursively sorts `rows`, which tie on all keys before `key`, and assigns their ranks. `better`
/// is the number of rows ranked ahead of them.
fn sort_and_group(
    rows: &mut [OrderedNode],
    key: usize,
    order: &Order,
    tie_break: &dyn Fn(&OrderedNode) -> u64,
    mut better: usize,
) {
    if key == order.keys.len() {
        rows.sort_by_cached_key(tie_break);
        let tied = rows.len();
        for (i, r) in rows.iter_mut().enumerate() {
            r.rank = better + i + 1;
            r.tied = tied;
            r.better = better;
        }
        return;
    }

    rows.sort_by(|a, b| highest_first(a.keys[key], b.keys[key]));
    let min_scale = if order.keys[key].dimension() == Dimension::PLAIN {
        1.0
    } else {
        0.0
    };
    let mut rest = rows;
    while let Some(leader) = rest.first().map(|r| r.keys[key]) {
        let is_tied = |r: &OrderedNode| match (leader, r.keys[key]) {
            (Some(best), Some(v)) => best - v <= order.delta * best.abs().max(min_scale),
            (a, b) => a.is_none() && b.is_none(),
        };
        let size = rest.partition_point(is_tied);
        let (group, tail) = rest.split_at_mut(size);
        sort_and_group(group, key + 1, order, tie_break, better);
        better += size;
        rest = tail;
    }
}

/// Formats a sort key for display.
fn format_value(value: f64, dimension: Dimension) -> String {
    match dimension {
        Dimension::BYTES => units::bytes(value),
        Dimension::BYTES_PER_SECOND => units::rate(value),
        Dimension::SECONDS => units::seconds(value),
        _ if value.abs() >= 1e6 => format!("{value:.3e}"),
        _ => format!("{value:.2}"),
    }
}

fn highest_first(a: Option<f64>, b: Option<f64>) -> Ordering {
    match (a, b) {
        (Some(a), Some(b)) => b.total_cmp(&a),
        (a, b) => b.is_some().cmp(&a.is_some()),
    }
}
