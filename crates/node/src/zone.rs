//! Selects the data that a relay exports to other zones: a summary and, in large clusters, the best
//! nodes.

use peermon_gossip::Engine;
use peermon_model::{Instant, NodeEntry, NodeId, Snapshot, ZoneName, ZoneSummary};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Number of nodes, besides relays, that each zone exports in a large cluster.
const EXPORTS: usize = 16;
/// Number of exports reserved for GPU nodes, if the zone has any.
const GPU_EXPORTS: usize = 4;
/// Interval between selections. Each change sends a record and the zone's exported rows across the
/// cluster.
const SELECTION_INTERVAL: Duration = Duration::from_secs(10);
/// Weight of the newest sample in the moving average of a node's score.
const SMOOTHING: f64 = 1.0 / 3.0;
/// An exported node is kept until it is this many steps (a factor of two) below the last of the
/// best nodes.
const HYSTERESIS_STEPS: i32 = 2;

/// A node's spare capacity: idle CPUs weighted by free memory, and idle GPUs.
#[derive(Clone, Copy, Debug)]
struct CapacityScore {
    cpus: f64,
    gpus: f64,
}

/// A relay's state for selecting the nodes to export.
#[derive(Debug, Default)]
pub(crate) struct ZoneExporter {
    scores: BTreeMap<NodeId, CapacityScore>,
    /// Index of the interval in which the last selection ran.
    epoch: Option<u64>,
    selections: u32,
}

impl ZoneExporter {
    /// Updates the zone summary and exports. Called before each row is published. `absent` has
    /// the members that gossip has lost.
    pub(crate) fn update(&mut self, engine: &mut Engine, absent: &[NodeEntry], now: Instant) {
        let partial = engine.is_relay() && engine.is_partial();
        if !partial {
            *self = ZoneExporter::default();
            if engine.exports().is_some() {
                engine.set_exports(now, None);
            }
        }

        // All relays select at the same cluster time from the same rows, so they agree without
        // coordination.
        let epoch = engine.cluster_time(now).0 / SELECTION_INTERVAL.as_micros() as u64;
        let selection_due = partial && self.epoch != Some(epoch);
        if !selection_due && !engine.wants_summary() {
            return;
        }

        let snapshot = engine.snapshot(now);
        let members = members(&snapshot, absent, &engine.record().zone);
        if engine.wants_summary() {
            engine.set_summary(ZoneSummary::from_nodes(&members));
        }

        if selection_due {
            self.epoch = Some(epoch);
            self.selections = self.selections.saturating_add(1);
            // The first selection is provisional. Start again at the next epoch, together with the
            // other relays.
            let warming_up = self.selections <= 2;
            if warming_up {
                self.scores.clear();
            }

            let up = members
                .iter()
                .filter(|node| node.state.is_live())
                .map(|node| (node.record.id, capacity_score(node)));
            self.scores = up
                .map(|(id, new)| {
                    (
                        id,
                        self.scores.get(&id).map_or(new, |old| old.smoothed(new)),
                    )
                })
                .collect();
            let exported = engine
                .exports()
                .into_iter()
                .flatten()
                .filter(|_| !warming_up)
                .collect();
            engine.set_exports(now, Some(&select_exports(&self.scores, &exported)));
        }
    }
}

/// Returns the members of a zone: those in gossip's table, and the `absent` ones that are not.
pub(crate) fn members<'a>(
    table: &'a Snapshot,
    absent: &'a [NodeEntry],
    zone: &ZoneName,
) -> Vec<&'a NodeEntry> {
    let absent = absent
        .iter()
        .filter(|node| table.node(&node.record.id).is_none());
    let all = table.nodes.iter().chain(absent);
    all.filter(|node| node.record.zone == *zone && !node.record.listen_only)
        .collect()
}

impl CapacityScore {
    fn smoothed(self, new: CapacityScore) -> CapacityScore {
        let blend = |old: f64, new: f64| old + (new - old) * SMOOTHING;
        CapacityScore {
            cpus: blend(self.cpus, new.cpus),
            gpus: blend(self.gpus, new.gpus),
        }
    }
}

fn fact(node: &NodeEntry, name: &str) -> f64 {
    node.record
        .facts
        .number(name)
        .filter(|v| v.is_finite())
        .unwrap_or(0.0)
}

fn vital(node: &NodeEntry, name: &str) -> Option<f64> {
    node.record
        .vital(&node.vitals, name)
        .filter(|v| v.is_finite())
}

fn capacity_score(node: &NodeEntry) -> CapacityScore {
    let idle = (1.0 - vital(node, "cpu.busy").unwrap_or(1.0)) * fact(node, "cpu.threads").max(1.0);
    let total = fact(node, "mem.total");
    let free = vital(node, "mem.available").map_or(0.0, |a| {
        if total > 0.0 {
            (a / total).min(1.0)
        } else {
            0.0
        }
    });
    let health = vital(node, "health").unwrap_or(1.0);
    CapacityScore {
        cpus: idle * (0.25 + 0.75 * free) * health,
        gpus: fact(node, "gpu.free") * health,
    }
}

/// Returns the nodes to export, given those that are currently exported.
fn select_exports(
    scores: &BTreeMap<NodeId, CapacityScore>,
    exported: &BTreeSet<NodeId>,
) -> Vec<NodeId> {
    let with_gpus: Vec<(NodeId, f64)> = scores
        .iter()
        .map(|(id, w)| (*id, w.gpus))
        .filter(|w| w.1 > 0.0)
        .collect();
    let mut chosen = top_with_hysteresis(with_gpus, exported, GPU_EXPORTS);
    let others: Vec<(NodeId, f64)> = scores
        .iter()
        .filter(|w| !chosen.contains(w.0))
        .map(|(id, w)| (*id, w.cpus))
        .collect();
    chosen.extend(top_with_hysteresis(
        others,
        exported,
        EXPORTS - chosen.len(),
    ));
    chosen
}

/// Returns up to `limit` of the best nodes, preferring those already exported.
///
/// Scores are compared in steps of √2, and ties go to the lowest ID.
fn top_with_hysteresis(
    nodes: Vec<(NodeId, f64)>,
    exported: &BTreeSet<NodeId>,
    limit: usize,
) -> Vec<NodeId> {
    let step = |score: f64| (score.max(1e-9).log2() * 2.0).floor() as i32;
    let mut ranked: Vec<(i32, NodeId)> = nodes
        .into_iter()
        .map(|(id, score)| (-step(score), id))
        .collect();
    ranked.sort_unstable();

    let cutoff = ranked
        .get(limit.saturating_sub(1))
        .map_or(i32::MAX, |r| r.0.saturating_add(HYSTERESIS_STEPS));
    let (retained, others): (Vec<_>, Vec<_>) = ranked
        .into_iter()
        .partition(|(step, id)| *step <= cutoff && exported.contains(id));
    retained
        .into_iter()
        .chain(others)
        .map(|r| r.1)
        .take(limit)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(i: u8) -> NodeId {
        NodeId([i; 32])
    }

    fn zone(cpus: impl Fn(u8) -> f64, gpus: impl Fn(u8) -> f64) -> BTreeMap<NodeId, CapacityScore> {
        (0..100)
            .map(|i| {
                (
                    id(i),
                    CapacityScore {
                        cpus: cpus(i),
                        gpus: gpus(i),
                    },
                )
            })
            .collect()
    }

    #[test]
    fn small_score_changes_keep_exports() {
        let first = select_exports(
            &zone(|i| 8.0 - f64::from(i % 7) * 0.05, |_| 0.0),
            &BTreeSet::new(),
        );
        assert_eq!(first.len(), EXPORTS);
        let exported: BTreeSet<NodeId> = first.iter().copied().collect();
        let later = select_exports(
            &zone(|i| 8.0 - f64::from((i + 3) % 5) * 0.4, |_| 0.0),
            &exported,
        );
        assert_eq!(later.into_iter().collect::<BTreeSet<_>>(), exported);
    }

    #[test]
    fn only_busy_node_is_replaced() {
        let exported: BTreeSet<NodeId> = select_exports(&zone(|_| 8.0, |_| 0.0), &BTreeSet::new())
            .into_iter()
            .collect();
        let busy = *exported.first().expect("exports are not empty");
        let later: BTreeSet<NodeId> = select_exports(
            &zone(|i| if id(i) == busy { 2.0 } else { 8.0 }, |_| 0.0),
            &exported,
        )
        .into_iter()
        .collect();
        assert_eq!(later.len(), EXPORTS);
        assert_eq!(exported.difference(&later).collect::<Vec<_>>(), [&busy]);
    }

    #[test]
    fn gpu_nodes_are_exported_despite_fewer_cpus() {
        let chosen = select_exports(
            &zone(f64::from, |i| if i < 3 { 2.0 } else { 0.0 }),
            &BTreeSet::new(),
        );
        assert_eq!(chosen.len(), EXPORTS);
        assert!((0..3).all(|i| chosen.contains(&id(i))) && chosen.contains(&id(99)));
    }

    #[test]
    fn smoothing_damps_brief_load() {
        let idle = CapacityScore {
            cpus: 8.0,
            gpus: 0.0,
        };
        let busy = CapacityScore {
            cpus: 0.0,
            gpus: 0.0,
        };
        let smoothed = idle.smoothed(busy);
        assert!(
            smoothed.cpus > 5.0 && smoothed.smoothed(busy).smoothed(busy).smoothed(busy).cpus < 2.0
        );
    }
}
