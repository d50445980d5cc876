//! Decides which members may have a data key.
//!
//! Only signed settings can entitle a node. What it reports about itself can only exclude it.

use crate::State;
use crate::api::ConfigOverride;
use crate::config::CONFIG;
use peermon_api::statement::FORGOTTEN;
use peermon_model::{Labels, NodeEntry, NodeId, RosterEntry, Snapshot, duty};
use peermon_runtime::{NodeSelector, is_live};
use peermon_settings::secrets::Envelope;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The running nodes that get a key with the setting itself. They include a receiver's senders.
const FIRST_READERS: usize = 3;
/// The listed nodes that get it in that way, which keeps the setting small.
const NAMED_READERS_MAX: usize = 16;

/// The members, as the settings describe them.
pub(crate) struct Entitlement<'a> {
    table: &'a Snapshot,
    /// The names and labels that the members have not been able to change since they joined.
    signed: Snapshot,
    /// The members that are ephemeral, or have been.
    ephemeral: BTreeSet<NodeId>,
    /// Those of them that were so when they joined.
    ephemeral_at_first: BTreeSet<NodeId>,
    /// The nodes without an admission. They hold the root secret, or a member has invented them.
    uninvited: BTreeSet<NodeId>,
    /// Whether any member is not ephemeral, even in a zone that the table only summarises.
    has_servers: bool,
}

impl<'a> Entitlement<'a> {
    pub(crate) fn new(state: &State, table: &'a Snapshot) -> Entitlement<'a> {
        let members = &state.members;
        let mut invited = state.invited_labels();
        let overrides = state.replica.values(CONFIG.as_str());
        let mut overrides: Vec<ConfigOverride> = overrides
            .filter_map(|(_, text)| serde_json::from_str(text).ok())
            .collect();
        overrides.sort_by_key(|rule| rule.nodes.is_some());

        let mut signed = Snapshot::empty(table.me);
        let mut ephemeral = BTreeSet::new();
        let mut ephemeral_at_first = BTreeSet::new();
        for node in table.nodes.iter().filter(|node| !node.record.listen_only) {
            let id = node.record.id;
            let mut entry = RosterEntry::of(&node.record);
            match (members.recorded.get(&id), members.admitted.get(&id)) {
                (Some(recorded), _) if recorded.replaced_by.is_some() => continue,
                (Some(recorded), _) => entry = recorded.as_first_recorded(),
                _ if state.replica.value(&format!("{FORGOTTEN}{id}")).is_some() => continue,
                (None, Some(name)) => (entry.name, entry.labels) = (name.clone(), Labels::new()),
                (None, None) if id == table.me => {}
                (None, None) => continue,
            }

            let mut given = invited.remove(&id).unwrap_or_default();
            let at_first = given.get("ephemeral").or(entry.labels.get("ephemeral"));
            ephemeral_at_first.extend(at_first.filter(|value| *value == "true").map(|_| id));
            given.extend(configured_labels(&overrides, id));
            let was_ephemeral = entry.was_ephemeral && !given.contains_key("ephemeral");
            entry.labels.extend(given);
            if let Some(record) = entry.to_record(id) {
                if was_ephemeral || record.is_ephemeral() || node.record.is_ephemeral() {
                    ephemeral.insert(id);
                }
                signed
                    .nodes
                    .push(NodeEntry::new(Arc::new(record), Default::default()));
            }
        }
        let ids = table.nodes.iter().map(|node| node.record.id);
        let uninvited = ids
            .filter(|id| !members.admitted.contains_key(id))
            .collect();
        let mut unlisted = members
            .recorded
            .iter()
            .filter(|(id, _)| table.node(id).is_none());
        Entitlement {
            has_servers: ephemeral.len() < signed.nodes.len()
                || unlisted.any(|(_, entry)| !entry.was_ephemeral && entry.replaced_by.is_none()),
            table,
            signed,
            ephemeral,
            ephemeral_at_first,
            uninvited,
        }
    }

    /// Returns the members that may be given the key of a setting for `nodes`.
    pub(crate) fn readers(&self, nodes: Option<&str>) -> BTreeSet<NodeId> {
        let reported = BTreeSet::from_iter(
            selected(nodes, self.table)
                .iter()
                .map(|node| node.record.id),
        );
        let named = self.named(nodes);

        let mut readers = self.selected_by_settings(nodes);
        readers.retain(|id| reported.contains(id) && !self.uninvited.contains(id));
        // A machine chooses its name when it joins, so a workstation could take that of a dead server.
        readers.retain(|id| {
            let is_in_group = nodes.is_some() && !named.contains(id);
            is_in_group || !self.has_servers || !self.ephemeral.contains(id)
        });
        readers
    }

    /// Returns the nodes to which a new setting for `nodes` is encrypted.
    pub(crate) fn first_readers(&self, nodes: Option<&str>) -> BTreeSet<NodeId> {
        let readers = self.readers(nodes);
        let all = self
            .table
            .nodes
            .iter()
            .filter(|node| readers.contains(&node.record.id));
        let (live, gone): (Vec<_>, Vec<_>) = all.partition(|node| is_live(node));
        let senders = duty::assign(duty::Duty::Alert, FIRST_READERS, live, |node| {
            duty::Candidate::of(node)
        });

        let first = senders.into_iter().chain(gone).take(FIRST_READERS);
        let mut first = BTreeSet::from_iter(first.map(|node| node.record.id));
        first.extend(readers.get(&self.table.me));

        let by_first_name = self.selected_by_settings(nodes);
        let mut named = &self.named(nodes) - &readers;
        named.retain(|id| by_first_name.contains(id) || !self.ephemeral.contains(id));
        first.extend(named.into_iter().take(NAMED_READERS_MAX));
        &first - &self.uninvited
    }

    /// Returns whether `node` can have been given the key of `envelope`, whatever it reports now.
    pub(crate) fn may_have_read(&self, node: NodeId, envelope: &Envelope) -> bool {
        let Some(signed) = self.signed.nodes.iter().find(|one| one.record.id == node) else {
            return true;
        };
        let mut recipients = envelope.recipients.keys();
        envelope.recipients.contains_key(&node)
            || self.uninvited.contains(&node)
            || match envelope.lock.nodes.as_deref() {
                None if signed.record.is_ephemeral() && self.ephemeral_at_first.contains(&node) => {
                    recipients.any(|id| self.ephemeral.contains(id))
                        || self.readers(None).contains(&node)
                }
                nodes => self.selected_by_settings(nodes).contains(&node),
            }
    }

    /// Clones of a disk image have joined under one name, and a selector finds one node per name, so
    /// they are put in separate tables.
    fn selected_by_settings(&self, nodes: Option<&str>) -> BTreeSet<NodeId> {
        let mut seen = BTreeMap::<&str, usize>::new();
        let mut tables = BTreeMap::new();
        for node in &self.signed.nodes {
            let count = seen.entry(node.record.name.as_str()).or_default();
            let table = tables
                .entry(*count)
                .or_insert_with(|| Snapshot::empty(self.table.me));
            table.nodes.push(node.clone());
            *count += 1;
        }
        let found = tables.values().flat_map(|table| selected(nodes, table));
        found.map(|node| node.record.id).collect()
    }

    /// Returns the nodes that `nodes` lists by name.
    fn named(&self, nodes: Option<&str>) -> BTreeSet<NodeId> {
        let selector = nodes.and_then(|text| text.parse::<NodeSelector>().ok());
        let names = selector.map(|selector| selector.names(&Snapshot::empty(self.table.me)));
        let names = names.unwrap_or_default();
        let found = selected(nodes, self.table).into_iter();
        let found = found.filter(|node| names.contains(node.record.name.as_str()));
        found.map(|node| node.record.id).collect()
    }
}

/// Returns the nodes that a setting for `nodes` applies to.
pub(super) fn selected<'a>(nodes: Option<&str>, table: &'a Snapshot) -> Vec<&'a NodeEntry> {
    match nodes.map(str::parse::<NodeSelector>) {
        Some(Ok(selector)) => selector.select(table),
        Some(Err(_)) => Vec::new(),
        None => table
            .nodes
            .iter()
            .filter(|node| !node.record.listen_only)
            .collect(),
    }
}

/// Returns the labels that `peermon config set` has given to a node.
fn configured_labels(
    overrides: &[ConfigOverride],
    node: NodeId,
) -> impl Iterator<Item = (String, String)> {
    let own = overrides
        .iter()
        .filter(move |rule| rule.nodes.is_none() || rule.ids.contains(node));
    own.filter_map(|rule| Some((rule.key.strip_prefix("labels.")?.into(), rule.value.clone())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Members, Record, Value};
    use peermon_settings::RootSecret;

    /// Each member is the list of what it has reported, as `NAME LABEL..., NAME LABEL...`.
    fn check(histories: &[&str], nodes: Option<&str>, expected: &[u8]) {
        let mut members = Members::default();
        let mut table = Snapshot::empty(NodeId([0; 32]));
        for (number, history) in (0..).zip(histories) {
            let id = NodeId([number; 32]);
            let mut last = None;
            for report in history.split(", ") {
                let words = Vec::from_iter(report.split(' '));
                let mut record = Record::new(id, words[0].parse().expect("a name"));
                for label in &words[1..] {
                    record
                        .facts
                        .put("label.{}", Some(label), Value::text("true"));
                }
                let mut entry = RosterEntry::of(&record);
                members.recorded.get(&id).inspect(|old| entry.remember(old));
                members.recorded.insert(id, entry);
                last = Some(NodeEntry::new(Arc::new(record), Default::default()));
            }
            members.admitted.insert(id, String::new());
            table.nodes.extend(last);
        }

        let mut state = State::new(RootSecret::new(&[0; 32]));
        state.members = Arc::new(members);
        let readers = Entitlement::new(&state, &table).readers(nodes);
        assert_eq!(
            Vec::from_iter(readers.iter().map(|id| id.0[0])),
            expected,
            "{histories:?} {nodes:?}"
        );
    }

    #[test]
    fn ephemeral_nodes_read_only_if_asked_for_or_alone() {
        check(&["a", "b ephemeral"], None, &[0]);
        check(&["a", "b ephemeral"], Some("@all"), &[0, 1]);
        check(&["a ephemeral", "b ephemeral"], None, &[0, 1]);
        check(&["a", "b", "c"], Some("b"), &[1]);
    }

    #[test]
    fn node_gains_nothing_by_changing_what_it_reports() {
        check(&["a", "b ephemeral, b", "c, c ephemeral, c"], None, &[0]);
        check(&["a", "b, c", "d ephemeral"], Some("a,c,d"), &[0]);
        check(
            &["a mail", "b, b mail", "c mail, c"],
            Some("mail=true"),
            &[0],
        );
        check(
            &["image mail, a mail", "image, b mail"],
            Some("mail=true"),
            &[0],
        );
    }
}
