//! Keeps the encoded table between updates.

use crate::row::{Row, Words};
use peermon_model::{Instant, MemberState, NodeEntry, Snapshot, Vitals};

/// The rows of the listed nodes, sorted by name.
///
/// While the members stay the same, an update encodes only the ages and the vitals that have changed.
#[derive(Debug, Default)]
pub struct Rows {
    pub(crate) words: Vec<Words>,
    /// The generation of the snapshot that the rows were built from.
    generation: u64,
    /// One for each node of that snapshot, in its order.
    sources: Vec<Source>,
}

/// What a row was encoded from.
#[derive(Debug)]
struct Source {
    state: MemberState,
    hidden: bool,
    vitals: Vitals,
    /// The position of the node's row, or `None` if it is not listed.
    position: Option<usize>,
}

impl Rows {
    /// Makes the rows show `table`, with the ages at `now`. Hidden and listen-only nodes are left out.
    pub fn update(&mut self, table: &Snapshot, now: Instant) {
        if !self.has_members_of(table) {
            self.rebuild(table);
        }
        for (source, node) in self.sources.iter_mut().zip(&table.nodes) {
            if let Some(position) = source.position {
                let age = table.age(node, now);
                Row::update(&mut self.words[position], node, &source.vitals, age);
                source.vitals = node.vitals;
            }
        }
    }

    /// Returns the size of the rows in the file.
    pub fn bytes(&self) -> usize {
        size_of_val(self.words.as_slice())
    }

    fn has_members_of(&self, table: &Snapshot) -> bool {
        let mut pairs = self.sources.iter().zip(&table.nodes);
        table.generation != 0
            && table.generation == self.generation
            && table.nodes.len() == self.sources.len()
            && pairs.all(|(old, new)| old.state == new.state && old.hidden == new.hidden)
    }

    fn rebuild(&mut self, table: &Snapshot) {
        let source = |node: &NodeEntry| Source {
            state: node.state,
            hidden: node.hidden,
            vitals: Vitals::default(),
            position: None,
        };
        self.generation = table.generation;
        self.sources = table.nodes.iter().map(source).collect();

        let nodes = table.nodes.iter().enumerate();
        let mut listed = Vec::from_iter(nodes.filter(|(_, n)| !n.hidden && !n.record.listen_only));
        listed.sort_by_key(|(_, node)| (node.record.name.as_str(), node.state));
        self.words.clear();
        self.words.reserve_exact(listed.len());
        for (index, node) in listed {
            self.sources[index].position = Some(self.words.len());
            self.words.push(Row::new(node).0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{NodeId, Record, vitals};
    use std::sync::Arc;
    use std::time::Duration;

    fn entry(id: u8, name: &str) -> NodeEntry {
        let record = Record::new(NodeId([id; 32]), name.parse().unwrap());
        NodeEntry::new(Arc::new(record), Vitals::default())
    }

    fn set_busy(table: &mut Snapshot, code: u8) {
        let slot = vitals::find("cpu.busy").unwrap().slot;
        table.nodes[0].vitals.put(slot, code);
    }

    #[test]
    fn updated_rows_equal_new_ones() {
        let mut table = Snapshot::empty(NodeId([1; 32]));
        table.generation = 1;
        table.nodes = vec![entry(1, "c"), entry(2, "a"), entry(3, "b")];
        let changes: [fn(&mut Snapshot); 7] = [
            |_| {},
            |table| set_busy(table, 100),
            |table| set_busy(table, peermon_model::quantity::ABSENT),
            |table| table.nodes[1].state = MemberState::Down,
            |table| table.nodes[1].hidden = true,
            |table| set_busy(table, 100),
            |table| {
                table.nodes[2] = entry(3, "d");
                table.generation += 1;
            },
        ];

        let mut rows = Rows::default();
        for (second, change) in (0..).zip(changes) {
            let now = Instant::ZERO + Duration::from_secs(second);
            change(&mut table);
            rows.update(&table, now);
            let mut fresh = Rows::default();
            fresh.update(&table, now);
            assert_eq!(rows.words, fresh.words, "change {second}");
        }

        let rows = Vec::from_iter(rows.words.into_iter().map(Row));
        assert_eq!(Vec::from_iter(rows.iter().map(Row::name)), ["c", "d"]);
        assert_eq!(rows[0].vital("cpu.busy"), Some(0.5));
        assert_eq!(rows[1].vital("cpu.busy"), None);
        assert_eq!(rows[1].age(), Some(Duration::from_secs(6)));
    }
}
