//! References from settings to nodes.

use crate::{NodeId, Snapshot};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The nodes that had certain names when a setting was written.
///
/// The setting follows each node through a rename, and does not pass to the next node that takes its
/// old name. Once the node is no longer listed, as after a reinstall, the setting applies to the
/// holder of the name.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(value_type = BTreeMap<String, String>)]
pub struct NodeRefs(BTreeMap<String, NodeId>);

impl NodeRefs {
    /// Returns whether no name refers to a node.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the present name of the node that the setting calls `name`.
    pub fn current_name<'a>(&self, name: &'a str, table: &'a Snapshot) -> &'a str {
        let node = self.id(name).and_then(|id| table.node(&id));
        node.map_or(name, |node| node.record.name.as_str())
    }

    /// Returns the same nodes under their present names.
    pub fn renamed(&self, table: &Snapshot) -> NodeRefs {
        let nodes = self.0.iter();
        nodes
            .map(|(name, id)| (self.current_name(name, table).into(), *id))
            .collect()
    }

    /// Returns the node that had `name`, if it was known.
    pub fn id(&self, name: &str) -> Option<NodeId> {
        self.0.get(name).copied()
    }

    /// Returns whether one of the names refers to `node`.
    pub fn contains(&self, node: NodeId) -> bool {
        self.0.values().any(|id| *id == node)
    }

    /// Keeps the names that `keep` accepts.
    pub fn retain(&mut self, mut keep: impl FnMut(&str) -> bool) {
        self.0.retain(|name, _| keep(name));
    }
}

impl FromIterator<(String, NodeId)> for NodeRefs {
    fn from_iter<I: IntoIterator<Item = (String, NodeId)>>(nodes: I) -> Self {
        NodeRefs(nodes.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeEntry, Record};
    use std::sync::Arc;

    fn table(nodes: &[(u8, &str)]) -> Snapshot {
        let entry = |&(id, name): &(u8, &str)| {
            let record = Record::new(NodeId([id; 32]), name.parse().expect("a valid name"));
            NodeEntry::new(Arc::new(record), Default::default())
        };
        Snapshot {
            nodes: nodes.iter().map(entry).collect(),
            ..Snapshot::empty(NodeId([0; 32]))
        }
    }

    #[test]
    fn reference_follows_a_rename_and_passes_to_a_replacement() {
        let refs = NodeRefs::from_iter([("old".to_string(), NodeId([1; 32]))]);
        let renamed = table(&[(1, "new"), (2, "old")]);
        assert_eq!(refs.current_name("old", &renamed), "new");
        assert_eq!(refs.current_name("old", &table(&[(2, "old")])), "old");
    }
}
