//! Resolves the value of `--nodes` against the cluster table.

use peermon_api::Error;
use peermon_expr::{Expression, NodeRow, NodeSchema, nodeset};
use peermon_model::{NodeEntry, NodeRefs, Snapshot};
use peermon_placement::group;
use peermon_settings::Draft;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

/// A name, a node set such as `n[1-8]!@down`, a group such as `idle` or `rack=r1`, or `all`.
///
/// A node's name takes precedence over a group of the same name. Groups omit listen-only nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeSelector(String);

impl NodeSelector {
    /// Selects every node.
    pub fn all() -> NodeSelector {
        NodeSelector("@all".into())
    }

    /// Returns the selected names, including literal names that are not in the table.
    pub fn names(&self, table: &Snapshot) -> BTreeSet<String> {
        let is_node = table
            .nodes
            .iter()
            .any(|node| node.record.name.as_str() == self.0);
        if !is_node && let Some(names) = group_members(table, &self.0) {
            return names.into_iter().collect();
        }
        let resolve = |name: &str| Some(group_members(table, name).unwrap_or_default());
        nodeset::unfold_with(&self.0, resolve)
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns the selected nodes in any state, sorted by name. If nodes share a name, as after a
    /// reinstallation, only the most recently live one is returned.
    pub fn select<'a>(&self, table: &'a Snapshot) -> Vec<&'a NodeEntry> {
        NodeSelector::holders(&self.names(table), table)
    }

    /// Returns the nodes that a request about the present leaves out: those that are off, unless it names them.
    pub fn skipped<'a>(&self, table: &'a Snapshot) -> Vec<&'a NodeEntry> {
        if !table.nodes.iter().any(NodeEntry::is_off) {
            return Vec::new();
        }
        let named = self.literal_names().unwrap_or_default();
        let mut nodes = self.select(table);
        nodes.retain(|node| node.is_off() && !named.contains(node.record.name.as_str()));
        nodes
    }

    /// Like [`NodeSelector::select`], for a selector that a setting has stored with `refs`.
    pub fn select_through<'a>(&self, refs: &NodeRefs, table: &'a Snapshot) -> Vec<&'a NodeEntry> {
        let names = self.names(table);
        let current = names
            .iter()
            .map(|name| refs.current_name(name, table).into());
        NodeSelector::holders(&current.collect(), table)
    }

    fn holders<'a>(names: &BTreeSet<String>, table: &'a Snapshot) -> Vec<&'a NodeEntry> {
        let mut selected = BTreeMap::new();
        for node in &table.nodes {
            let name = node.record.name.as_str();
            if names.contains(name) {
                let best = selected.entry(name).or_insert(node);
                *best = std::cmp::min_by_key(*best, node, |n| (!is_live(n), n.in_state));
            }
        }
        selected.into_values().collect()
    }

    /// Like [`NodeSelector::select`], for input from a user.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotFound`] if no node matches.
    pub fn require<'a>(&self, table: &'a Snapshot) -> Result<Vec<&'a NodeEntry>, Error> {
        let nodes = self.select(table);
        if nodes.is_empty() {
            return Err(Error::NotFound(format!(
                "no node matches {:?}; see `peermon nodes` and `peermon nodes groups`",
                self.0
            )));
        }
        Ok(nodes)
    }

    /// Returns a warning if it lists names that no node has. They may be misspelt, or join later.
    pub fn describe_unknown(&self, table: &Snapshot) -> Option<String> {
        let mut names = self.names(table);
        for node in &table.nodes {
            names.remove(node.record.name.as_str());
        }
        let folded = nodeset::fold(names.iter().map(String::as_str)).text;
        (!names.is_empty()).then(|| format!("no node is named {folded:.200}; check --nodes"))
    }

    /// Returns the names that it lists, or `None` if it has a group, whose members can change.
    ///
    /// A word without `@` is a name, unless it is a built-in group.
    pub fn literal_names(&self) -> Option<BTreeSet<String>> {
        let is_builtin = group::BUILTIN_GROUPS.iter().any(|group| group.0 == self.0);
        if self.0.contains('@') || self.0 == "all" || is_builtin {
            return None;
        }
        Some(BTreeSet::from_iter(
            nodeset::unfold_with(&self.0, |_| None).ok()?,
        ))
    }

    /// Returns what it selects in `table`, for [`NodeSelector::confirm`].
    pub fn selection(&self, table: &Snapshot) -> Selection {
        Selection::of(self.names(table), table)
    }

    /// Returns the nodes that a change applies to. A client takes only the members of groups from
    /// the node's `selection`, and looks up all IDs in the signed roster.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadRequest`] if a client cannot tell that the selector is a group.
    pub fn confirm(&self, selection: &Selection, draft: &Draft<'_>) -> Result<Selection, Error> {
        let names = selection.names.clone();
        if draft.is_remote() && self.literal_names().is_some_and(|literal| literal != names) {
            return Err(Error::BadRequest(format!(
                "no node is named {self}; to select the nodes with that label, write @{self}"
            )));
        }
        Ok(Selection {
            refs: draft.refs(&names, &selection.refs),
            names,
        })
    }

    /// Returns whether the local node is selected.
    pub fn includes_local(&self, table: &Snapshot) -> bool {
        table
            .node(&table.me)
            .is_some_and(|me| self.names(table).contains(me.record.name.as_str()))
    }
}

impl FromStr for NodeSelector {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        // A file of hosts has one on each line.
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let text = match Vec::from_iter(lines).join(",").as_str() {
            "*" => "@all".into(),
            label if label.contains('=') && !label.contains('@') => format!("@{label}"),
            text => text.into(),
        };
        nodeset::unfold_with(&text, |_| Some(Vec::new()))
            .map_err(|error| Error::BadRequest(format!("invalid node set: {error}")))?;
        Ok(NodeSelector(text))
    }
}

impl std::fmt::Display for NodeSelector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(&self.0)
    }
}

impl<'de> serde::Deserialize<'de> for NodeSelector {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

/// The nodes that a selector has in one node's table. It is a fact of an [`Edit`](crate::Edit).
#[derive(Clone, Default, Debug, serde::Serialize, serde::Deserialize)]
pub struct Selection {
    /// Their names, including literal ones that are not in the table.
    pub names: BTreeSet<String>,
    /// The members among them.
    pub refs: NodeRefs,
}

impl Selection {
    /// Looks up `names`. While a reinstalled machine shares its name with its former installation,
    /// it chooses the live one.
    pub fn of(names: BTreeSet<String>, table: &Snapshot) -> Selection {
        let nodes = NodeSelector::holders(&names, table).into_iter();
        let refs = nodes.map(|node| (node.record.name.to_string(), node.record.id));
        Selection {
            refs: refs.collect(),
            names,
        }
    }
}

/// Returns the members, in any state, that a stored setting allows to do its work.
///
/// `nodes` is its `--nodes`, and `home` the only machine on which its address has the intended meaning.
/// Both follow renames through `refs`. Members that gossip over loopback, as in a demo, are one machine.
pub fn allowed_nodes<'a>(
    nodes: Option<&str>,
    home: Option<&str>,
    refs: &NodeRefs,
    table: &'a Snapshot,
) -> Vec<&'a NodeEntry> {
    let select = |text: &str| {
        let selector = text.parse::<NodeSelector>();
        selector.map_or(Vec::new(), |nodes| nodes.select_through(refs, table))
    };
    let mut nodes = nodes.map_or_else(|| table.nodes.iter().collect(), select);
    nodes.retain(|node| !node.record.listen_only && !node.hidden);
    if let Some(home) = home.map(select) {
        let is_one_machine = table
            .node(&table.me)
            .is_some_and(|me| me.record.is_on_loopback());
        nodes.retain(|node| {
            (is_one_machine && node.record.is_on_loopback())
                || home.iter().any(|home| home.record.id == node.record.id)
        });
    }
    nodes
}

/// Returns whether a node is alive or merely suspected.
pub fn is_live(node: &NodeEntry) -> bool {
    node.state.is_live()
}

/// Returns the live nodes other than the local one.
pub fn live_peers(table: &Snapshot) -> impl Iterator<Item = &NodeEntry> {
    let nodes = table.nodes.iter();
    nodes.filter(|node| is_live(node) && node.record.id != table.me)
}

/// Returns the members of a group, or `None` if there is no such group.
fn group_members(snapshot: &Snapshot, name: &str) -> Option<Vec<String>> {
    let text = if name == "all" {
        "!hidden".into()
    } else {
        group::condition(name)
    };
    let condition = text
        .parse::<Expression>()
        .ok()?
        .condition(&NodeSchema::new())
        .ok()?;
    let now = snapshot.taken;
    let names: Vec<_> = snapshot
        .nodes
        .iter()
        .filter(|node| !node.record.listen_only)
        .filter(|node| {
            condition.evaluate(&NodeRow {
                snapshot,
                node,
                now,
            }) == Some(true)
        })
        .map(|node| node.record.name.to_string())
        .collect();

    let is_builtin = name == "all" || group::BUILTIN_GROUPS.iter().any(|group| group.0 == name);
    (is_builtin || !names.is_empty()).then_some(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;
    use peermon_model::Value;

    #[tokio::test]
    async fn names_sets_and_groups_select_nodes() -> Result<(), Error> {
        let cluster = Cluster::new(3, &[]);
        cluster.edit_record(1, |record| {
            record
                .facts
                .put("label.{}", Some("rack"), Value::text("r1"));
        });
        cluster.crash(2);
        let table = cluster.node(0).host.table();

        for (text, expected) in [
            ("all", "n0 n1 n2"),
            ("n[1-9]", "n1 n2"),
            ("n0\r\nn2\n", "n0 n2"),
            ("up", "n0 n1"),
            ("rack", "n1"),
            ("rack=r1", "n1"),
            ("@all!@down!n0", "n1"),
            ("absent", ""),
        ] {
            let nodes = text.parse::<NodeSelector>()?.select(&table);
            let names: Vec<_> = nodes.iter().map(|node| node.record.name.as_str()).collect();
            assert_eq!(names.join(" "), expected, "{text}");
        }
        assert!("n[1-".parse::<NodeSelector>().is_err());
        Ok(())
    }
}
