//! Incremental updates of the node table, for user interfaces that refresh continuously.

use crate::{NodeView, NodesQuery, Route, Subscribe, select_nodes};
use peermon_model::{Instant, MemberState, NodeEntry, NodeId, PeerFault, Record, Snapshot, Vitals};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Streams the node table and then its changes.
///
/// The server-sent events are named `live`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LiveQuery {
    /// Seconds between updates, from 0.25 to 60.
    pub seconds: f64,
    /// Conditions to evaluate. Nodes that meet all of them are listed in `matches`; the other nodes
    /// are still sent.
    #[serde(rename = "where", skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<String>,
}

impl Subscribe for LiveQuery {
    type Item = LiveUpdate;
    const ROUTE: Route = Route::query("live").table_stream();

    fn event_name(_: &[u8]) -> Option<&'static str> {
        Some("live")
    }
}

impl LiveQuery {
    /// Allowed update intervals in seconds. The table does not change faster than the minimum, and
    /// clients treat a silence longer than the maximum as a failure.
    pub const INTERVAL_RANGE: std::ops::RangeInclusive<f64> = 0.25..=60.0;
}

impl Default for LiveQuery {
    fn default() -> Self {
        LiveQuery {
            seconds: 1.0,
            conditions: Vec::new(),
        }
    }
}

/// The changes since the previous update.
///
/// Each node has a small index, which may be reused once it has appeared in `removed`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LiveUpdate {
    /// Metric names, in the order of the values in `rows`. Omitted if unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<Vec<String>>,
    /// Indices of nodes that are no longer in the table.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<usize>,
    /// Nodes that are new or changed, ignoring vitals and age. Their vitals are in `rows`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<LiveNode>,
    /// Vitals that changed.
    pub rows: Vec<LiveRow>,
    /// Age of each node's vitals in seconds, by index, rounded to 0.01. Null if unknown or the
    /// index is unused.
    pub ages: Vec<Option<f64>>,
    /// Indices of the nodes that match `where`. Omitted if there are no conditions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub matches: Option<Vec<usize>>,
}

/// A node and its index in the stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LiveNode {
    /// Index that identifies the node in later updates.
    pub index: usize,
    /// The node, without vitals.
    pub node: NodeView,
}

/// A node index followed by one value for each entry in `metrics`.
///
/// Values have four significant digits. Unknown values are null, and trailing nulls are omitted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LiveRow(pub usize, pub Vec<Option<f64>>);

/// Tracks the state last sent to one subscriber, in order to compute incremental updates.
#[derive(Debug, Default)]
pub struct LiveReader {
    indices: BTreeMap<NodeId, usize>,
    sent: Vec<Option<SentNode>>,
    metrics: Vec<String>,
    columns: BTreeMap<String, usize>,
}

#[derive(Debug)]
struct SentNode {
    id: NodeId,
    record: Arc<Record>,
    state: MemberState,
    avoided: Option<PeerFault>,
    period: Duration,
    vitals: Vitals,
    /// Whether the node is in the current snapshot. Reset at the start of each update.
    present: bool,
}

impl LiveReader {
    /// Returns the changes since the previous call. Nodes accepted by `filter` are listed in
    /// `matches`.
    pub fn next(
        &mut self,
        snapshot: &Snapshot,
        now: Instant,
        filter: Option<&dyn Fn(&NodeEntry) -> bool>,
    ) -> LiveUpdate {
        let visible = select_nodes(snapshot, &NodesQuery::default());
        let mut update = LiveUpdate {
            matches: filter.map(|_| Vec::new()),
            ..LiveUpdate::default()
        };
        for sent in self.sent.iter_mut().flatten() {
            sent.present = false;
        }

        // Compare known nodes with the state last sent.
        let metrics_before = self.metrics.len();
        let mut added = Vec::new();
        for node in &visible {
            match self
                .indices
                .get(&node.record.id)
                .and_then(|p| Some((*p, self.sent[*p].as_mut()?)))
            {
                Some((index, sent)) => {
                    sent.present = true;
                    let record_unchanged = Arc::ptr_eq(&sent.record, &node.record)
                        || same_record(&sent.record, &node.record);
                    if !record_unchanged
                        || (sent.state, sent.avoided, sent.period)
                            != (node.state, node.avoided, node.period)
                    {
                        update.nodes.push(LiveNode {
                            index,
                            node: without_vitals(node, snapshot, now),
                        });
                    }
                    let row_changed = !record_unchanged || sent.vitals != node.vitals;
                    sent.record = node.record.clone();
                    sent.state = node.state;
                    sent.avoided = node.avoided;
                    sent.period = node.period;
                    sent.vitals = node.vitals;
                    if row_changed {
                        update.rows.push(self.build_row(index, node));
                    }
                }
                None => added.push(*node),
            }
        }

        // Free the indices of removed nodes, then assign the lowest free indices to new ones.
        for (index, sent) in self.sent.iter_mut().enumerate() {
            if let Some(t) = sent.take_if(|t| !t.present) {
                self.indices.remove(&t.id);
                update.removed.push(index);
            }
        }
        let mut free = (0..)
            .filter(|p| self.sent.get(*p).is_none_or(Option::is_none))
            .take(added.len())
            .collect::<Vec<_>>()
            .into_iter();
        for node in added {
            let index = free.next().expect("one free index per new node");
            let id = node.record.id;
            let record = node.record.clone();
            let vitals = node.vitals;
            let sent = SentNode {
                id,
                record,
                state: node.state,
                avoided: node.avoided,
                period: node.period,
                vitals,
                present: true,
            };
            if index >= self.sent.len() {
                self.sent.resize_with(index + 1, || None);
            }
            self.sent[index] = Some(sent);
            self.indices.insert(node.record.id, index);
            update.nodes.push(LiveNode {
                index,
                node: without_vitals(node, snapshot, now),
            });
            update.rows.push(self.build_row(index, node));
        }

        update.ages = vec![None; self.sent.len()];
        for node in &visible {
            let index = self.indices[&node.record.id];
            update.ages[index] = snapshot
                .age(node, now)
                .map(|a| (a.as_secs_f64() * 100.0).round() / 100.0);
            if let (Some(filter), Some(matches)) = (filter, update.matches.as_mut())
                && filter(node)
            {
                matches.push(index);
            }
        }

        if self.metrics.len() != metrics_before {
            update.metrics = Some(self.metrics.clone());
        }
        update
    }

    fn build_row(&mut self, index: usize, node: &NodeEntry) -> LiveRow {
        let mut values = Vec::with_capacity(self.metrics.len());
        for (name, _, value) in node.record.vitals(&node.vitals).filter(|v| v.2.is_finite()) {
            let column = match self.columns.get(name) {
                Some(i) => *i,
                None => {
                    self.metrics.push(name.to_string());
                    self.columns
                        .insert(name.to_string(), self.metrics.len() - 1);
                    self.metrics.len() - 1
                }
            };
            if values.len() <= column {
                values.resize(column + 1, None);
            }
            values[column] = Some(round_significant(value));
        }
        LiveRow(index, values)
    }
}

fn same_record(a: &Record, b: &Record) -> bool {
    (
        a.incarnation,
        a.sequence,
        &a.notices,
        &a.addresses,
        a.period,
    ) == (
        b.incarnation,
        b.sequence,
        &b.notices,
        &b.addresses,
        b.period,
    )
}

fn without_vitals(node: &NodeEntry, snapshot: &Snapshot, now: Instant) -> NodeView {
    NodeView {
        vitals: BTreeMap::new(),
        ..NodeView::from_entry(node, snapshot, now)
    }
}

/// Rounds to four significant digits, which exceeds the precision of quantised vitals.
fn round_significant(v: f64) -> f64 {
    if v == 0.0 {
        return v;
    }
    let digits = 3 - v.abs().log10().floor() as i32;
    // Use only positive powers of ten. Negative powers are inexact in binary and would add digits.
    match 10f64.powi(digits.abs()) {
        scale if digits >= 0 => (v * scale).round() / scale,
        scale => (v / scale).round() * scale,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::State;
    use peermon_model::{Facts, Sequence, Value, vitals};
    use std::time::Duration;

    fn entry(digit: u8, cpu: f64) -> NodeEntry {
        let mut facts = Facts::default();
        facts.put("mem.total", None, Value::Number(64e9));
        let record = Record {
            facts,
            ..Record::new(
                NodeId([digit; 32]),
                format!("n{digit}").parse().expect("a name"),
            )
        };
        let mut row = Vitals::default();
        let v = vitals::find("cpu.busy").expect("built in");
        row.put(v.slot, v.quantiser.encode(cpu, None));
        NodeEntry {
            age: Some(Duration::from_millis(440)),
            in_state: Duration::from_secs(9),
            ..NodeEntry::new(Arc::new(record), row)
        }
    }

    fn table(nodes: &[NodeEntry]) -> Snapshot {
        Snapshot {
            nodes: nodes.to_vec(),
            ..Snapshot::empty(NodeId([1; 32]))
        }
    }

    /// Formats an update's removed indices, changed nodes and rows on one line.
    fn summarise(update: &LiveUpdate) -> String {
        let nodes: Vec<_> = update
            .nodes
            .iter()
            .map(|n| format!("{}={}:{}", n.index, n.node.name, n.node.state.name()))
            .collect();
        let rows: Vec<_> = update
            .rows
            .iter()
            .map(|r| format!("{}:{:?}", r.0, r.1[0].unwrap_or(-1.0)))
            .collect();
        format!(
            "removed {:?} nodes {} rows {}",
            update.removed,
            nodes.join(" "),
            rows.join(" ")
        )
    }

    #[test]
    fn updates_contain_only_changes() {
        let mut reader = LiveReader::default();
        let a = entry(1, 0.5);
        let b = entry(2, 0.25);
        let c = entry(3, 1.0);
        let now = Instant::ZERO;
        let mut next_update = |nodes: &[NodeEntry]| reader.next(&table(nodes), now, None);
        let first = next_update(&[a.clone(), b.clone()]);
        assert_eq!(
            summarise(&first),
            "removed [] nodes 0=n1:alive 1=n2:alive rows 0:0.5 1:0.25"
        );
        assert_eq!(
            first.metrics.as_deref(),
            Some(&["cpu.busy".to_string()][..])
        );
        assert_eq!(
            (first.ages, first.matches),
            (vec![Some(0.44), Some(0.44)], None)
        );
        assert!(
            first
                .nodes
                .iter()
                .all(|n| n.node.vitals.is_empty() && !n.node.facts.is_empty())
        );

        let unchanged = next_update(&[a.clone(), b.clone()]);
        assert_eq!(
            (summarise(&unchanged).as_str(), unchanged.metrics),
            ("removed [] nodes  rows ", None)
        );

        let busy = NodeEntry {
            vitals: entry(2, 0.75).vitals,
            ..b.clone()
        };
        assert_eq!(
            summarise(&next_update(&[a.clone(), busy.clone()])),
            "removed [] nodes  rows 1:0.75"
        );
        let down = NodeEntry {
            state: MemberState::Down,
            ..busy
        };
        assert_eq!(
            summarise(&next_update(&[a.clone(), down.clone()])),
            "removed [] nodes 1=n2:down rows "
        );

        let mut newer = a.clone();
        Arc::make_mut(&mut newer.record).sequence = Sequence(2);
        assert_eq!(
            summarise(&next_update(&[newer.clone(), down.clone()])),
            "removed [] nodes 0=n1:alive rows 0:0.5"
        );
        let avoided = NodeEntry {
            avoided: Some(PeerFault::Loss),
            ..down.clone()
        };
        assert_eq!(
            summarise(&next_update(&[newer.clone(), avoided])),
            "removed [] nodes 1=n2:down rows "
        );
        assert_eq!(
            summarise(&next_update(&[newer.clone(), down.clone()])),
            "removed [] nodes 1=n2:down rows "
        );

        // A hidden node counts as removed, and its index is reused.
        let hidden = NodeEntry {
            hidden: true,
            ..newer
        };
        assert_eq!(
            summarise(&next_update(&[hidden, down.clone(), c.clone()])),
            "removed [0] nodes 0=n3:alive rows 0:1.0"
        );
        let last = next_update(&[c]);
        assert_eq!(
            (summarise(&last).as_str(), last.ages),
            ("removed [1] nodes  rows ", vec![Some(0.44), None])
        );
    }

    #[test]
    fn filter_marks_matches_without_hiding_nodes() {
        let nodes = [entry(1, 0.5), entry(2, 0.25)];
        let busy = |n: &NodeEntry| n.record.name.as_str() == "n2";
        let update = LiveReader::default().next(&table(&nodes), Instant::ZERO, Some(&busy));
        assert_eq!((update.nodes.len(), update.matches), (2, Some(vec![1])));
        assert_eq!(update.nodes[0].node.state, State::Alive);
    }

    #[test]
    fn values_round_to_four_significant_digits() {
        let check = |v: f64, text: &str| {
            assert_eq!(
                serde_json::to_string(&round_significant(v)).expect("a number"),
                text
            );
        };
        check(0.0, "0.0");
        check(1.0 / 3.0, "0.3333");
        check(24_391_836_303.36, "24390000000.0");
        check(0.000_123_456, "0.0001235");
        check(-12.345_6, "-12.35");
        check(9_999.6, "10000.0");
    }

    #[test]
    fn update_round_trips_through_json() {
        let update = LiveReader::default().next(&table(&[entry(1, 0.5)]), Instant::ZERO, None);
        let text = serde_json::to_string(&update).expect("update should serialise");
        assert!(
            text.contains(r#""rows":[[0,[0.5]]],"ages":[0.44]"#),
            "{text}"
        );
        assert_eq!(
            serde_json::from_str::<LiveUpdate>(&text).expect("update should deserialise"),
            update
        );
    }
}
