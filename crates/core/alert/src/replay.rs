//! Replays a rule over history, with the same code that evaluates it live.

use crate::moment::Moment;
use crate::rule::CompiledRule;
use peermon_api::Alert;
use peermon_api::history::HistorySeries;
use peermon_model::{
    MemberState, Point, Series, SeriesId, SeriesKey, Slot, Snapshot, Timestamp, Vitals, names,
    vitals,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Episodes in one result.
pub const EPISODES_MAX: usize = 1_000;
/// The least time for which a stored sample counts as current.
const STALE_AFTER: Duration = Duration::from_mins(5);
/// Evaluations in the range besides those caused by data, for conditions that depend on time.
const TICKS: u32 = 500;

/// A period in which a rule would have been firing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AlertEpisode {
    /// When it would have fired, in Unix seconds.
    pub fired: Timestamp,
    /// When it would have been resolved, or null if it would still be firing.
    pub resolved: Option<Timestamp>,
    /// The alert when it fired.
    pub alert: Alert,
}

/// Replays a rule over the series of one target. Facts and labels come from `table`.
pub fn over_series(
    rule: CompiledRule,
    table: &Snapshot,
    target: &str,
    stored: &[HistorySeries],
    range: &Range<Timestamp>,
) -> Vec<AlertEpisode> {
    let mut own = Snapshot::empty(table.me);
    if let Ok(node) = peermon_api::find_node(table, target) {
        own.me = node.record.id;
        own.nodes.push(peermon_model::NodeEntry {
            vitals: Vitals::default(),
            ..node.clone()
        });
    }

    let mut points = Vec::new();
    for (stored, id) in stored.iter().zip(0..) {
        let key = SeriesKey {
            target: target.into(),
            metric: stored.metric.clone(),
            labels: (&stored.labels).into(),
        };
        let series = Arc::new(Series {
            id: SeriesId(id),
            key,
            unit: stored.unit,
            kind: stored.kind,
            producer: None,
        });
        points.extend(stored.points.iter().map(|&(time, value)| Point {
            series: Arc::clone(&series),
            time,
            value,
        }));
    }
    points.sort_by_key(|point| point.time);

    let stale_after = STALE_AFTER.max(range.end.since(range.start) / TICKS * 2);
    let mut replay = Replay::new(rule);
    let mut updated = BTreeMap::new();
    let mut remaining = points.iter().peekable();
    // The time before the first sample is not missing data: history may not reach back that far.
    let start = points.first().map_or(range.end, |point| point.time);
    for time in times(range, points.iter().map(|point| point.time)).split_off(&start) {
        while let Some(point) = remaining.next_if(|point| point.time <= time) {
            updated.insert(point.series.id, point.time);
            replay.rule.push(point);
        }
        if updated
            .extract_if(.., |_, last| time.since(*last) > stale_after)
            .count()
            > 0
        {
            replay.rule.retain(time, &|id| updated.contains_key(&id));
        }
        replay.evaluate(time, target, &own);
    }
    replay.episodes
}

/// Replays a rule over changes of membership, given oldest first as time, node name and new state,
/// and over the history of the vitals that it reads.
pub fn over_membership(
    rule: CompiledRule,
    table: &Snapshot,
    changes: &[(Timestamp, String, MemberState)],
    vitals: &[HistorySeries],
    range: &Range<Timestamp>,
) -> Vec<AlertEpisode> {
    let mut table = table.clone();
    let changed: BTreeSet<_> = changes.iter().map(|change| change.1.as_str()).collect();
    for node in &mut table.nodes {
        node.vitals = Vitals::default();
        if changed.contains(node.record.name.as_str()) {
            node.state = MemberState::Alive;
        }
    }

    let hold = rule.rule().hold.get();
    let mut replay = Replay::new(rule);
    let mut states = BTreeMap::new();
    let mut remaining = changes.iter().peekable();
    let codes = vital_codes(&table, vitals);
    let mut unread = codes.iter().peekable();
    let data = (changes.iter())
        .flat_map(|change| [change.0, change.0 + hold])
        .chain(codes.iter().map(|code| code.0));
    let start = codes.first().map_or(range.start, |code| code.0);
    for time in times(range, data).split_off(&start) {
        while let Some(&(_, node, slot, code)) = unread.next_if(|code| code.0 <= time) {
            table.nodes[node].vitals.put(slot, code);
        }
        while let Some((since, name, state)) = remaining.next_if(|change| change.0 <= time) {
            states.insert(name.as_str(), (*state, *since));
        }
        for node in &mut table.nodes {
            let (state, since) = states
                .get(node.record.name.as_str())
                .copied()
                .unwrap_or((node.state, range.start));
            (node.state, node.in_state) = (state, time.since(since));
            node.age = Some(if state == MemberState::Alive {
                Duration::ZERO
            } else {
                node.in_state
            });
        }
        replay.evaluate(time, "", &table);
    }
    replay.episodes
}

/// Returns each sample's time, its node's position in `table`, its slot and its code, oldest first.
fn vital_codes(table: &Snapshot, stored: &[HistorySeries]) -> Vec<(Timestamp, usize, Slot, u8)> {
    let mut codes = Vec::new();
    for series in stored {
        // A series with labels only has the name of a vital, as when a source scrapes peermon.
        let vital = vitals::find(names::short_name(&series.metric));
        let Some(vital) = vital.filter(|_| series.labels.is_empty()) else {
            continue;
        };
        for (position, node) in table.nodes.iter().enumerate() {
            if node.record.name.as_str() == series.node {
                let scale = node.record.scale(&vital.quantiser);
                codes.extend(series.points.iter().map(|&(time, value)| {
                    let code = vital.quantiser.encode(value, scale);
                    (time, position, vital.slot, code)
                }));
            }
        }
    }
    codes.sort_unstable();
    codes
}

fn times(range: &Range<Timestamp>, data: impl Iterator<Item = Timestamp>) -> BTreeSet<Timestamp> {
    let ticks = (0..=TICKS).map(|tick| range.start + range.end.since(range.start) / TICKS * tick);
    data.chain(ticks)
        .filter(|time| *time <= range.end)
        .collect()
}

struct Replay {
    rule: CompiledRule,
    episodes: Vec<AlertEpisode>,
}

impl Replay {
    fn new(rule: CompiledRule) -> Replay {
        Replay {
            rule,
            episodes: Vec::new(),
        }
    }

    fn evaluate(&mut self, wall: Timestamp, name: &str, table: &Snapshot) {
        let moment = Moment {
            now: table.taken,
            wall,
            name,
            table,
            usage: None,
        };
        for alert in self.rule.evaluate(&moment, &BTreeSet::new(), &[]) {
            let has_room = self.episodes.len() <= EPISODES_MAX;
            let open = self
                .episodes
                .iter_mut()
                .rfind(|episode| episode.resolved.is_none() && episode.alert.id == alert.id);
            match (open, alert.state.is_firing()) {
                (Some(episode), false) => episode.resolved = Some(wall),
                (None, true) if has_room => {
                    let alert = Arc::unwrap_or_clone(alert);
                    self.episodes.push(AlertEpisode {
                        fired: wall,
                        resolved: None,
                        alert,
                    });
                }
                _ => {}
            }
        }
    }
}
