//! Gives each name in the table to one node.
//!
//! A node chooses the name in its record, so two can ask for the same. The name belongs to the one
//! that the roster has under it. The other is listed under its previous name, or with a part of its
//! ID appended, so that nothing which finds nodes by name can take it for the holder.
//!
//! A reinstalled machine has a new ID, and joins under its old name. It may share the name for a
//! moment, until its former installation is found to be gone, and then replaces that.

use peermon_model::{Instant, Members, NodeEntry, NodeId, NodeName, Record, Snapshot, limits};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

/// If the holder of a name stays up for this long beside a new node, that node is not its replacement.
/// A death is detected well within this time.
const SHARING_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Names {
    /// The positions of the nodes that ask for the same name, and the generation of that table.
    groups: (u64, Vec<Vec<usize>>),
    /// Since when each new node has been up beside the holder of its name.
    sharing: BTreeMap<NodeId, Instant>,
    /// The new nodes that did so for too long.
    second_claimants: BTreeSet<NodeId>,
}

impl Names {
    /// Renames the nodes whose names belong to others, and returns those that have been replaced.
    pub(crate) fn apply(&mut self, members: &Members, table: &mut Snapshot) -> BTreeSet<NodeId> {
        if self.groups.0 != table.generation || table.generation == 0 {
            self.groups = (table.generation, find_groups(table));
        }
        let groups = self.groups.1.clone();
        let grouped = groups.iter().flatten().map(|at| table.nodes[*at].record.id);
        let grouped = BTreeSet::from_iter(grouped);
        self.sharing.retain(|id, _| grouped.contains(id));
        self.second_claimants.retain(|id| grouped.contains(id));

        let mut replaced = BTreeSet::new();
        let mut renamed = Vec::new();
        for mut group in groups {
            group.sort_by_key(|at| precedence(members, &table.nodes[*at]));
            let holder = &table.nodes[group[0]];
            self.sharing.remove(&holder.record.id);
            let (mut sharing, others): (Vec<_>, Vec<_>) = group[1..]
                .iter()
                .partition(|at| self.may_share(members, holder, &table.nodes[**at], table.taken));
            renamed.extend(others);

            sharing.push(group[0]);
            let sharing = sharing.iter().map(|at| &table.nodes[*at]);
            let latest = sharing.clone().map(downtime).min();
            let former = sharing.filter(|node| Some(downtime(node)) != latest);
            replaced.extend(former.map(|node| node.record.id));
        }

        for &at in &renamed {
            rename(members, table, at);
        }
        if !renamed.is_empty() {
            // A different generation invalidates the frontends' caches, and makes the node restore
            // the original records when it reuses this snapshot.
            let mut hasher = DefaultHasher::new();
            table.generation.hash(&mut hasher);
            for at in renamed {
                (at, table.nodes[at].record.name.as_str()).hash(&mut hasher);
            }
            table.generation = hasher.finish();
        }
        replaced
    }

    /// Returns whether `other` may be a former or a new installation of the machine `holder`.
    fn may_share(
        &mut self,
        members: &Members,
        holder: &NodeEntry,
        other: &NodeEntry,
        now: Instant,
    ) -> bool {
        let id = other.record.id;
        if let Some(entry) = members.recorded.get(&id) {
            return !other.state.is_live() && entry.name == other.record.name.as_str();
        }
        // Without invitations, every member has the root secret.
        let is_entitled = members.admitted.is_empty() || was_admitted_as(members, other);
        if !is_entitled
            || !other.record.may_replace(&holder.record)
            || self.second_claimants.contains(&id)
        {
            return false;
        }

        if holder.state.is_live() && other.state.is_live() {
            if now.since(*self.sharing.entry(id).or_insert(now)) > SHARING_MAX {
                self.second_claimants.insert(id);
                return false;
            }
        } else {
            self.sharing.remove(&id);
        }
        true
    }
}

fn find_groups(table: &Snapshot) -> Vec<Vec<usize>> {
    let name = |at: &usize| table.nodes[*at].record.name.as_str();
    let mut positions = Vec::from_iter(0..table.nodes.len());
    positions.sort_by_key(name);
    let groups = positions.chunk_by(|a, b| name(a) == name(b));
    groups
        .filter(|group| group.len() > 1)
        .map(Vec::from)
        .collect()
}

/// Sorts the holder of a name first.
fn precedence(members: &Members, node: &NodeEntry) -> impl Ord + use<> {
    let entry = members.recorded.get(&node.record.id);
    let is_replaced = entry.is_some_and(|entry| entry.replaced_by.is_some());
    let is_recorded = entry.is_some_and(|entry| entry.name == node.record.name.as_str());
    let is_admitted = was_admitted_as(members, node);
    (
        is_replaced,
        !is_recorded,
        !is_admitted,
        downtime(node),
        node.record.id,
    )
}

fn was_admitted_as(members: &Members, node: &NodeEntry) -> bool {
    members
        .admitted
        .get(&node.record.id)
        .is_some_and(|name| name == node.record.name.as_str())
}

/// Returns `None` for a node that is up.
fn downtime(node: &NodeEntry) -> Option<Duration> {
    (!node.state.is_live()).then_some(node.in_state)
}

fn rename(members: &Members, table: &mut Snapshot, at: usize) {
    let record = Arc::clone(&table.nodes[at].record);
    let id = record.id.to_string();
    let with_digits = |count: usize| {
        let name = record.name.as_str();
        let end = name.floor_char_boundary(limits::NAME_BYTES_MAX - 1 - count);
        format!("{}-{}", &name[..end], &id[..count])
    };
    let previous = members.name(record.id).map(String::from);
    let candidates = previous.into_iter().chain([8, 16, 32, 60].map(with_digits));
    let mut candidates = candidates.filter_map(|name| name.parse::<NodeName>().ok());
    let is_free = |name: &NodeName| table.nodes.iter().all(|node| node.record.name != *name);

    if let Some(name) = candidates.find(is_free) {
        let node = &mut table.nodes[at];
        node.claimed = Some(record.name.clone());
        node.record = Arc::new(Record {
            name,
            ..Record::clone(&record)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{MemberState, RosterEntry};

    /// Each node is `ID NAME STATE`. Node 1 is in the roster as `a` and node 2 as `b`. Node 3 has just
    /// joined as `a`, and node 4 has no admission.
    fn check(names: &mut Names, seconds: u64, nodes: &[&str], expected: &str) {
        let id = |number: u8| NodeId([number; 32]);
        let record = |number, name: &str| Record::new(id(number), name.parse().expect("a name"));
        let members = Members {
            recorded: [(1, "a"), (2, "b")]
                .map(|(number, name)| (id(number), RosterEntry::of(&record(number, name))))
                .into(),
            admitted: [(id(2), "b".into()), (id(3), "a".into())].into(),
        };
        let mut table = Snapshot::empty(id(1));
        table.taken = Instant::ZERO + Duration::from_secs(seconds);
        for node in nodes {
            let words = Vec::from_iter(node.split(' '));
            let record = record(words[0].parse().expect("a number"), words[1]);
            let mut entry = NodeEntry::new(Arc::new(record), Default::default());
            if words[2] == "down" {
                entry.state = MemberState::Down;
            }
            table.nodes.push(entry);
        }

        let replaced = names.apply(&members, &mut table);
        let listed = table
            .nodes
            .iter()
            .map(|node| match replaced.contains(&node.record.id) {
                true => "replaced",
                false => node.record.name.as_str(),
            });
        assert_eq!(Vec::from_iter(listed).join(" "), expected, "{nodes:?}");
    }

    #[test]
    fn name_stays_with_its_holder() {
        for (nodes, expected) in [
            (["1 a up", "2 a up"], "a b"),
            (["1 a down", "2 a up"], "a b"),
            (["1 a up", "2 a down"], "a b"),
            (["1 a down", "4 a up"], "a a-04040404"),
            (["1 b up", "2 a up"], "b a"),
            (["1 a down", "3 a up"], "replaced a"),
        ] {
            check(&mut Names::default(), 0, &nodes, expected);
        }
    }

    #[test]
    fn new_node_beside_a_running_holder_never_replaces_it() {
        let mut names = Names::default();
        check(&mut names, 0, &["1 a up", "3 a up"], "a a");
        check(&mut names, 31, &["1 a up", "3 a up"], "a a-03030303");
        check(&mut names, 99, &["1 a down", "3 a up"], "a a-03030303");
    }
}
