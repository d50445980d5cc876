//! Recent values of every node, for sparklines and charts.
//!
//! There is one point per second. Points are numbered from startup, so a sparkline cell always
//! averages the same seconds and does not flicker as it scrolls. Each value is a level from 0 to 1
//! quantised to one byte, which is finer than both the display and the gossiped vitals.

use crate::table::{Id, Node, Scales};
use crate::trace::{Levels, STEPS, Trace, UNKNOWN, levels};
use peermon_model::Instant;
use std::collections::BTreeMap;

/// Points retained per trace: two minutes, enough for the widest chart.
pub(crate) const POINTS: usize = 120;
/// Longest interval between updates, in points, that is filled by repeating a value. Longer
/// intervals appear as gaps.
pub(crate) const HOLD_MAX: u64 = 5;

/// Samples of one metric on one node, oldest first.
#[derive(Clone, Debug)]
pub struct HistorySeries {
    /// Node ID.
    pub node: String,
    /// Metric name.
    pub metric: String,
    /// Values in base units. Gaps are `None`.
    pub values: Vec<Option<f64>>,
}

/// History as returned by the daemon.
#[derive(Clone, Debug, Default)]
pub struct RawHistory {
    /// Seconds between samples.
    pub step: f64,
    /// Age of the newest samples, in seconds.
    pub age: f64,
    /// One series per node and metric.
    pub series: Vec<HistorySeries>,
}

/// The metrics that sparklines are computed from.
pub const METRICS: &[&str] = &[
    "cpu.busy",
    "mem.available",
    "net.rx.rate",
    "net.tx.rate",
    "pressure.cpu",
    "pressure.memory",
    "pressure.io",
    "load.1",
    "disk.busy",
    "gpu.busy",
];

/// History converted to levels. Like [`crate::PreparedTable`], it is built on the polling thread.
#[derive(Clone, Debug, Default)]
pub struct Backfill {
    step: f64,
    age: f64,
    /// Levels per node, oldest first.
    nodes: Vec<(Id, Vec<Levels>)>,
}

impl Backfill {
    /// Converts `history` to levels, skipping nodes that are missing from `scales`.
    pub fn new(history: &RawHistory, scales: &Scales) -> Backfill {
        let mut by_node: BTreeMap<Id, Vec<&HistorySeries>> = BTreeMap::new();
        history
            .series
            .iter()
            .for_each(|s| by_node.entry(Id::new(&s.node)).or_default().push(s));

        let node = |(id, series): (Id, Vec<&HistorySeries>)| {
            // Series can differ in length, so align them at the newest sample.
            let longest = series.iter().map(|s| s.values.len()).max().unwrap_or(0);
            let levels_at = |back: usize| {
                let vital = |name: &str| {
                    let values = &series.iter().find(|s| s.metric == name)?.values;
                    values
                        .get(values.len().checked_sub(1 + back)?)
                        .copied()
                        .flatten()
                };
                levels(&vital, &|fact| scales.number(id, fact))
            };
            (id, (0..longest).rev().map(levels_at).collect())
        };

        let nodes = by_node
            .into_iter()
            .filter(|(id, _)| scales.contains(*id))
            .map(node)
            .collect();
        Backfill {
            step: history.step,
            age: history.age,
            nodes,
        }
    }
}

type Rings = [[u8; POINTS]; Trace::ALL.len()];

/// A ring buffer of levels for each node and trace.
#[derive(Debug, Default)]
pub(crate) struct History {
    rings: BTreeMap<Id, Box<Rings>>,
    /// Number of the newest point, or `None` before the first update.
    newest: Option<u64>,
}

impl History {
    /// Records the current levels and drops the history of nodes that are no longer listed.
    pub(crate) fn record(&mut self, nodes: &[Node], now: Instant) {
        let point = point(now);
        let previous = self.newest.unwrap_or(point);

        // Clear the slots since the last update. Short gaps are refilled below.
        let missed = point.saturating_sub(previous).min(POINTS as u64);
        let held = if missed <= HOLD_MAX { missed } else { 0 };
        for rings in self.rings.values_mut() {
            for ring in rings.iter_mut() {
                for p in (point + 1 - missed)..=point {
                    ring[slot(p)] = UNKNOWN;
                }
            }
        }

        self.newest = Some(point);
        for n in nodes {
            let rings = self
                .rings
                .entry(n.id)
                .or_insert_with(|| Box::new([[UNKNOWN; POINTS]; Trace::ALL.len()]));
            if !n.is_fresh() {
                continue;
            }
            for (ring, code) in rings
                .iter_mut()
                .zip(n.levels)
                .filter(|(_, code)| *code != UNKNOWN)
            {
                for p in (point + 1).saturating_sub(held.max(1))..=point {
                    ring[slot(p)] = code;
                }
            }
        }

        if self.rings.len() > nodes.len() {
            let present: std::collections::BTreeSet<Id> = nodes.iter().map(|n| n.id).collect();
            self.rings.retain(|id, _| present.contains(id));
        }
    }

    /// Fills gaps with history from the daemon. Unknown nodes are ignored.
    pub(crate) fn backfill(&mut self, backfill: &Backfill) {
        let Some(newest) = self.newest else { return };
        if !(backfill.step > 0.0 && backfill.step.is_finite() && backfill.age.is_finite()) {
            return;
        }

        for (id, samples) in &backfill.nodes {
            let Some(rings) = self.rings.get_mut(id) else {
                continue;
            };
            for back in 1..(POINTS as u64).min(newest + 1) {
                let steps_back = ((back as f64 - backfill.age).max(0.0) / backfill.step) as usize;
                let Some(i) = samples.len().checked_sub(1 + steps_back) else {
                    break;
                };
                for (ring, level) in rings.iter_mut().zip(samples[i]) {
                    let cell = &mut ring[slot(newest - back)];
                    if *cell == UNKNOWN {
                        *cell = level;
                    }
                }
            }
        }
    }

    /// Returns the last `cells` averages of `per_cell` points each, oldest first. The newest cell
    /// may cover fewer points.
    pub(crate) fn cells(
        &self,
        id: Id,
        trace: Trace,
        cells: usize,
        per_cell: usize,
    ) -> impl Iterator<Item = Option<f64>> {
        let ring = self
            .rings
            .get(&id)
            .and_then(|r| r.get(Trace::ALL.iter().position(|t| *t == trace)?));
        let per = per_cell.max(1) as u64;
        let newest = self.newest.unwrap_or(0);
        let last = newest / per;

        (0..cells as u64).rev().map(move |back| {
            let ring = ring?;
            let cell = last.checked_sub(back)?;
            let mut sum = 0.0;
            let mut count = 0_u32;
            for p in (cell * per)..=(cell * per + per - 1).min(newest) {
                if p + POINTS as u64 > newest && ring[slot(p)] != UNKNOWN {
                    sum += f64::from(ring[slot(p)]) / STEPS;
                    count += 1;
                }
            }
            (count > 0).then(|| sum / f64::from(count))
        })
    }

    /// Returns whether any trace has more than one point.
    pub(crate) fn has_data(&self) -> bool {
        self.rings.values().any(|r| {
            r.iter()
                .any(|ring| ring.iter().filter(|c| **c != UNKNOWN).count() > 1)
        })
    }
}

/// Returns the point number for `now`, offset to leave space for history from before startup.
fn point(now: Instant) -> u64 {
    now.as_nanos() / 1_000_000_000 + POINTS as u64
}

fn slot(point: u64) -> usize {
    (point % POINTS as u64) as usize
}
