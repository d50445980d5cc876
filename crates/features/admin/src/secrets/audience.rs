//! Chooses the audience of a secret, and tells which members are in it.

use crate::api::ConfigOverride;
use crate::config::CONFIG;
use crate::work::Work;
use crate::{State, sync};
use peermon_model::{NodeEntry, NodeId, Snapshot, duty};
use peermon_runtime::{NodeSelector, Readers, SettingsMap, is_live};
use peermon_settings::secrets::{Audience, FirstReaders};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The nodes that get a key with the setting itself. They are as many as a receiver has senders.
const FIRST_READERS: usize = 3;

/// Which members stay on, according to the settings and the table.
pub(crate) struct Audiences<'a> {
    state: &'a State,
    table: &'a Snapshot,
    /// The members that were ephemeral when they joined. They do not stay on by dropping the label.
    joined_ephemeral: BTreeSet<NodeId>,
    /// Whether a member is ephemeral, where `peermon config set labels.ephemeral` says so.
    configured: BTreeMap<NodeId, bool>,
}

impl<'a> Audiences<'a> {
    pub(crate) fn new(state: &'a State, table: &'a Snapshot) -> Audiences<'a> {
        let recorded = state.members.recorded.iter();
        let recorded = recorded.filter(|(_, entry)| entry.joined_ephemeral);
        let mut joined_ephemeral = BTreeSet::from_iter(recorded.map(|(id, _)| *id));
        for (id, labels) in state.invited_labels() {
            match labels.get("ephemeral").map(String::as_str) {
                Some("true") => drop(joined_ephemeral.insert(id)),
                Some(_) => drop(joined_ephemeral.remove(&id)),
                None => {}
            }
        }

        Audiences {
            state,
            table,
            joined_ephemeral,
            configured: configured_as_ephemeral(state, table),
        }
    }

    /// Returns the audience of a new setting, and the nodes to which its key is encrypted.
    pub(crate) fn first_readers(&self, key: &str, value: &Value) -> FirstReaders {
        let audience = self.choose(key, value);
        let is_admitted =
            |node: &NodeEntry| self.state.members.admitted.contains_key(&node.record.id);
        let mut members = Vec::from_iter(self.members());
        members.retain(|node| self.is_in(audience, node) && is_admitted(node));

        let is_local = |node: &&NodeEntry| node.record.id == self.table.me;
        let local = members.iter().copied().find(is_local);
        let (live, gone): (Vec<_>, Vec<_>) = members.into_iter().partition(|node| is_live(node));
        let senders = duty::assign(duty::Duty::Alert, FIRST_READERS, live, |node| {
            duty::Candidate::of(node)
        });
        let first = senders.into_iter().chain(gone).take(FIRST_READERS);
        FirstReaders {
            audience,
            nodes: first.chain(local).map(|node| node.record.id).collect(),
        }
    }

    /// Returns the fingerprints of the keys whose settings would get a wider audience if they were written now.
    pub(crate) fn outdated_keys(&self, settings: &SettingsMap) -> BTreeSet<String> {
        let outdated = settings.envelopes().filter(|(key, envelope)| {
            envelope.lock.audience == Audience::StayOn
                && self.choose(key, &settings.0[*key].value) == Audience::All
        });
        outdated.map(|(_, one)| one.lock.key.clone()).collect()
    }

    /// Returns whether `node` may be given a key.
    pub(crate) fn includes(&self, readers: &Readers, node: &NodeEntry) -> bool {
        self.is_in(readers.lock.audience, node)
    }

    /// Returns whether `node` has a key. Of a node that is off or behind, it returns whether it may have.
    pub(crate) fn has_key(&self, node: &NodeEntry, readers: &Readers) -> bool {
        let id = node.record.id;
        let is_current = id == self.table.me
            || (is_live(node) && sync::advertised_digest(node) == self.state.replica.digest());
        let was_entitled = readers.lock.audience == Audience::All
            || !self.joined_ephemeral.contains(&id)
            || self.configured.get(&id) == Some(&false)
            || !self.state.members.admitted.contains_key(&id);
        readers.includes(node, self.table.me) && (is_current || was_entitled)
    }

    /// Returns the members that [have](Audiences::has_key) a key.
    pub(crate) fn holders(&self, readers: &Readers) -> Vec<&'a NodeEntry> {
        let holders = self.members().filter(|node| self.has_key(node, readers));
        holders.collect()
    }

    /// Implements [`peermon_runtime::Settings::only_reader`].
    pub(crate) fn only_reader(&self) -> Option<&'a NodeEntry> {
        // A node without an admission has the root secret.
        let admitted = &self.state.members.admitted;
        let can_read =
            |node: &&NodeEntry| self.stays_on(node) || !admitted.contains_key(&node.record.id);
        let [node] = Vec::from_iter(self.members().filter(can_read))[..] else {
            return None;
        };
        let is_alone = self.stays_on(node) && !self.has_server_in_another_zone();
        (is_alone && self.members().count() > 1).then_some(node)
    }

    /// A secret is for all members only if its setting asks for all nodes, for each node, or for an ephemeral one by
    /// its name. Members choose their own labels, so what a label or group selects decides nothing.
    fn choose(&self, key: &str, value: &Value) -> Audience {
        if !self.members().any(|node| self.stays_on(node)) && !self.has_server_in_another_zone() {
            return Audience::All;
        }
        let Some((_, work)) = Work::of(key, value) else {
            return Audience::StayOn;
        };
        let needs_all = match work.nodes.as_deref().map(str::parse::<NodeSelector>) {
            Some(Ok(nodes)) => {
                let names = nodes.literal_names().unwrap_or_default();
                let mut named = work.select(self.table);
                named.retain(|node| names.iter().any(|name| work.names(name, node, self.table)));
                let may_select_others = names.is_empty() || names.len() != named.len();
                nodes == NodeSelector::all()
                    || nodes.to_string() == "all"
                    || named.iter().any(|node| !self.stays_on(node))
                    || (work.is_on_each && may_select_others)
            }
            _ => work.is_on_each,
        };
        if needs_all {
            Audience::All
        } else {
            Audience::StayOn
        }
    }

    fn is_in(&self, audience: Audience, node: &NodeEntry) -> bool {
        !node.record.listen_only && (audience == Audience::All || self.stays_on(node))
    }

    fn stays_on(&self, node: &NodeEntry) -> bool {
        let id = &node.record.id;
        let configured = self.configured.get(id).copied();
        !node.record.is_ephemeral() && !configured.unwrap_or(self.joined_ephemeral.contains(id))
    }

    /// A large cluster's table only summarises the other zones.
    fn has_server_in_another_zone(&self) -> bool {
        self.state.members.recorded.iter().any(|(id, entry)| {
            self.table.node(id).is_none()
                && entry.replaced_by.is_none()
                && !self.joined_ephemeral.contains(id)
        })
    }

    fn members(&self) -> impl Iterator<Item = &'a NodeEntry> + use<'a> {
        let nodes = self.table.nodes.iter();
        nodes.filter(|node| !node.record.listen_only && !node.hidden)
    }
}

fn configured_as_ephemeral(state: &State, table: &Snapshot) -> BTreeMap<NodeId, bool> {
    let stored = state.replica.values(CONFIG.as_str());
    let stored = stored.filter_map(|(_, text)| serde_json::from_str::<ConfigOverride>(text).ok());
    let mut rules = Vec::from_iter(stored.filter(|rule| rule.key == "labels.ephemeral"));
    // A rule for some nodes takes precedence over one for all.
    rules.sort_by_key(|rule| rule.nodes.is_some());

    let mut configured = BTreeMap::new();
    for rule in rules {
        let ids = table.nodes.iter().map(|node| node.record.id);
        let ids = ids.filter(|id| rule.nodes.is_none() || rule.ids.contains(*id));
        configured.extend(ids.map(|id| (id, rule.value == "true")));
    }
    configured
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use peermon_model::{Extension, MemberState, Members, Record, RosterEntry};
    use peermon_settings::RootSecret;
    use peermon_settings::secrets::Lock;
    use serde_json::json;
    use std::sync::Arc;

    /// Returns a key for the members that stay on, which the local node lacks.
    pub(crate) fn key() -> Readers {
        let lock = Lock {
            audience: Audience::StayOn,
            key: "1".into(),
        };
        Readers {
            lock,
            includes_local: false,
        }
    }

    /// Returns admitted members. Each is a name followed by any of `ephemeral`, `joined-ephemeral`, `down`, `off`
    /// and `has-key`. The local node is not among them.
    pub(crate) fn cluster(nodes: &[&str]) -> (State, Snapshot) {
        let mut members = Members::default();
        let mut table = Snapshot::empty(NodeId([255; 32]));
        for (number, node) in (0..).zip(nodes) {
            let id = NodeId([number; 32]);
            let words = Vec::from_iter(node.split(' '));
            let mut record = Record::new(id, words[0].parse().expect("a name"));
            if words.contains(&"ephemeral") {
                let value = peermon_model::Value::text("true");
                record.facts.put("label.{}", Some("ephemeral"), value);
            }
            if !words.contains(&"has-key") {
                let missing = Readers::advertisement(&[key()]).expect("a key is missing");
                record.extensions.insert(Extension::MISSING_KEYS, missing);
            }

            let mut entry = RosterEntry::of(&record);
            entry.joined_ephemeral |= words.contains(&"joined-ephemeral");
            members.recorded.insert(id, entry);
            members.admitted.insert(id, words[0].into());

            let mut node = NodeEntry::new(Arc::new(record), Default::default());
            if words.contains(&"down") {
                node.state = MemberState::Down;
            } else if words.contains(&"off") {
                node.state = MemberState::Off;
            }
            table.nodes.push(node);
        }
        let mut state = State::new(RootSecret::new(&[0; 32]));
        state.members = Arc::new(members);
        (state, table)
    }

    #[test]
    fn secret_is_for_all_only_if_an_ephemeral_node_may_have_to_use_it() {
        use Audience::{All, StayOn};
        let lab = ["server", "ws1 ephemeral"];
        for (nodes, source, expected) in [
            (&lab[..], json!({}), StayOn),
            (&lab, json!({"nodes": "server"}), StayOn),
            (&lab, json!({"nodes": "server,ws2"}), StayOn),
            (&lab, json!({"nodes": "server,ws1"}), All),
            (&lab, json!({"nodes": "ephemeral=true"}), StayOn),
            (&lab, json!({"nodes": "@ephemeral"}), StayOn),
            (&lab, json!({"each": true}), All),
            (&lab, json!({"each": true, "nodes": "server"}), StayOn),
            (&lab, json!({"each": true, "nodes": "server,ws2"}), All),
            (&lab, json!({"each": true, "nodes": "role=web"}), All),
            (&["server"], json!({"nodes": "@all"}), All),
            (&["ws1 ephemeral", "ws2 ephemeral"], json!({}), All),
        ] {
            let (state, table) = cluster(nodes);
            let audience = Audiences::new(&state, &table).choose("source/a", &source);
            assert_eq!(audience, expected, "{nodes:?} {source}");
        }
    }

    #[test]
    fn workstation_gets_no_key_by_dropping_its_label() {
        let (state, table) = cluster(&["server", "ws1 ephemeral", "ws2 joined-ephemeral"]);
        let audiences = Audiences::new(&state, &table);
        let included = table
            .nodes
            .iter()
            .map(|one| audiences.includes(&key(), one));
        assert_eq!(Vec::from_iter(included), [true, false, false]);
        let only_reader = audiences.only_reader().map(|node| node.record.id);
        assert_eq!(only_reader, Some(table.nodes[0].record.id));
    }
}
