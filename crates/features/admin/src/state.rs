//! The cluster that a node belongs to, and its stored form.

use crate::policy::Policy;
use peermon_api::statement::{FORGOTTEN, ROSTER, is_in_roster};
use peermon_model::{Incarnation, Labels, Members, NodeId};
use peermon_runtime::{Setting, SettingsMap};
use peermon_settings::secrets::{DataKeys, Envelope};
use peermon_settings::{Body, NodeSetting, Replica, RootSecret, SignedEntry, Statement, Summary};
use peermon_trust::{ClusterKey, NodeKey};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A node's replica and credentials.
#[derive(Clone, Debug)]
pub struct State {
    pub(crate) replica: Replica,
    /// When the previous gossip key stops being valid.
    pub(crate) overlap_end: Instant,
    /// The secret in the key file. After a join, it belongs to another cluster.
    key_file: Option<RootSecret>,
    /// What the replica says about the members.
    pub(crate) members: Arc<Members>,
    /// While the node lacks settings that it once had: what it knows about those.
    pub(crate) lost: Option<Receipt>,
}

/// What a node records beside its settings, so that it notices if it loses them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Receipt {
    cluster: NodeId,
    /// The cluster of the root secret in the key file, if there is one.
    key_file: Option<NodeId>,
    /// The nodes and people that had been revoked.
    pub(crate) revoked: BTreeSet<NodeId>,
}

impl Receipt {
    /// Returns the receipt of a node that knows only its root secret.
    pub fn of_root(root: &RootSecret) -> Receipt {
        State::new(root.clone()).receipt()
    }

    /// Returns whether the key file has since been given the secret of another cluster.
    pub fn is_superseded_by(&self, root: &RootSecret) -> bool {
        root.cluster() != self.cluster && Some(root.cluster()) != self.key_file
    }
}

/// The file format, which is positional. A later version can append fields, which this one ignores.
/// Anything else is a new variant, and a new format of the state directory.
#[derive(Serialize, Deserialize)]
enum Stored {
    V1 {
        cluster: NodeId,
        key_file: Option<NodeId>,
        initial_key: [u8; 32],
        entries: Vec<SignedEntry>,
    },
}

impl State {
    /// Returns the state of a node that has only the root secret.
    pub fn new(root: RootSecret) -> State {
        State::with(Replica::new(root.cluster(), root.initial_key()), Some(root))
    }

    /// Returns the state of a node that has lost its settings. It gossips with nobody and changes
    /// nothing until it has fetched them from a member.
    pub fn lost(receipt: Receipt, root: Option<RootSecret>) -> State {
        let replica = Replica::new(receipt.cluster, ClusterKey::new(crate::random()));
        State {
            lost: Some(receipt),
            ..State::with(replica, root)
        }
    }

    fn with(replica: Replica, key_file: Option<RootSecret>) -> State {
        State {
            members: Arc::new(replica.members()),
            replica,
            overlap_end: Instant::now(),
            key_file,
            lost: None,
        }
    }

    /// Returns the state of this node with another replica.
    pub(crate) fn with_replica(&self, replica: Replica) -> State {
        State::with(replica, self.key_file.clone())
    }

    /// Returns whether the node has founded its cluster, and nobody has joined or changed that.
    pub fn is_unused(&self) -> bool {
        let is_automatic = |body: &Body| match &body.statement {
            Statement::Set { key, .. } => is_in_roster(key),
            statement => matches!(statement, Statement::Compact(_)),
        };
        self.lost.is_none()
            && self.members.recorded.len() <= 1
            && self.replica.bodies().all(is_automatic)
    }

    /// Returns whether this node holds the root secret of its cluster.
    pub fn has_root_secret(&self) -> bool {
        self.root().is_some()
    }

    /// Returns what to record beside these settings.
    pub fn receipt(&self) -> Receipt {
        let trust = self.replica.trust();
        let people = trust.people().filter(|person| person.revoked);
        let revoked = trust.revoked().keys().copied();
        Receipt {
            cluster: self.replica.cluster(),
            key_file: self.key_file.as_ref().map(RootSecret::cluster),
            revoked: revoked.chain(people.map(|person| person.key)).collect(),
        }
    }

    /// Returns whether it lacks revocations that `receipt` has, as an old backup does.
    pub fn is_behind(&self, receipt: &Receipt) -> bool {
        let own = self.receipt();
        own.cluster == receipt.cluster && !own.revoked.is_superset(&receipt.revoked)
    }

    /// Returns the replica that a peer's `entries` make, if they can stand for those that `node` lost.
    pub(crate) fn recover(&self, node: NodeId, entries: Vec<SignedEntry>) -> Option<Replica> {
        let mut replica = Replica::new(self.replica.cluster(), ClusterKey::new([0; 32]));
        replica.merge(entries);
        let mut invitations = replica.trust().invitations();
        let admitting = invitations.find(|invitation| invitation.members.contains_key(&node));
        let initial_key = match self.root() {
            Some(root) => root.initial_key(),
            None => ClusterKey::new(admitting?.terms.initial_key),
        };
        drop(invitations);

        let state = self.with_replica(replica.with_initial_key(initial_key));
        let is_complete = state.replica.digest().is_some() && !state.is_behind(self.lost.as_ref()?);
        is_complete.then_some(state.replica)
    }

    /// Decodes a stored state, or returns `None` if it is corrupt.
    ///
    /// If the key file has since been given another cluster's secret, the node moves there.
    pub fn decode(bytes: &[u8], root: Option<RootSecret>) -> Option<State> {
        let Stored::V1 {
            cluster,
            key_file,
            initial_key,
            entries,
        } = postcard::from_bytes(bytes).ok()?;
        if let Some(root) = &root
            && root.cluster() != cluster
            && Some(root.cluster()) != key_file
        {
            tracing::warn!("the root secret has changed; discarding the old cluster's settings");
            return Some(State::new(root.clone()));
        }

        let mut replica = Replica::new(cluster, ClusterKey::new(initial_key));
        // Skipping a damaged entry could undo a revocation.
        if replica.merge(entries) > 0 {
            return None;
        }
        Some(State::with(replica, root))
    }

    /// Returns the gossip key, the members and the nodes that gossip must refuse.
    pub fn policy(&self) -> Policy {
        let forgotten = self
            .replica
            .values(FORGOTTEN.as_str())
            .filter_map(|(id, last)| {
                let last = last.parse::<u32>().ok()?.min(u32::MAX - 1);
                Some((id.parse().ok()?, Incarnation(last)))
            });
        let known = self.lost.iter().flat_map(|receipt| &receipt.revoked);
        let revoked = self.replica.trust().revoked().keys().chain(known);
        let revoked = revoked.map(|id| (*id, Incarnation(u32::MAX)));
        Policy {
            cluster: self.replica.cluster(),
            key: self.replica.gossip_key(),
            overlap: self.overlap(),
            members: Arc::clone(&self.members),
            labels: self.invited_labels(),
            blocked: forgotten.chain(revoked).collect(),
        }
    }

    /// If a member has used several invitations, the values of the newest take precedence.
    pub(crate) fn invited_labels(&self) -> BTreeMap<NodeId, Labels> {
        let mut invitations = Vec::from_iter(self.replica.trust().invitations());
        invitations.retain(|invitation| !invitation.terms.labels.is_empty());
        invitations.sort_by_key(|invitation| invitation.created);

        let mut labels = BTreeMap::<_, Labels>::new();
        for invitation in invitations {
            for id in invitation.members.keys() {
                labels
                    .entry(*id)
                    .or_default()
                    .extend(invitation.terms.labels.clone());
            }
        }
        labels
    }

    /// Encodes it for [`State::decode`].
    pub fn encode(&self) -> Vec<u8> {
        let stored = Stored::V1 {
            cluster: self.replica.cluster(),
            key_file: self.key_file.as_ref().map(RootSecret::cluster),
            initial_key: *self.replica.initial_key().secret(),
            entries: self.replica.missing_from(&Summary::default()),
        };
        postcard::to_vec(&stored).expect("all lengths are known")
    }

    pub(crate) fn overlap(&self) -> Duration {
        self.overlap_end.saturating_duration_since(Instant::now())
    }

    /// Returns the settings that features read. Of the roster, they have only the replaced installations.
    ///
    /// `keys` gains those that the settings have for this node, and loses those that none uses.
    pub(crate) fn settings(&self, node_key: &NodeKey, keys: &mut DataKeys) -> SettingsMap {
        let is_replaced = |id: &str| {
            let entry = id
                .parse()
                .ok()
                .and_then(|id: NodeId| self.members.recorded.get(&id));
            entry.is_some_and(|entry| entry.replaced_by.is_some())
        };
        let mut settings = SettingsMap::default();
        for (signer, body) in self.replica.signed_bodies() {
            if let Statement::Set {
                key,
                value: Some(value),
                ..
            } = &body.statement
                && key.strip_prefix(ROSTER.as_str()).is_none_or(is_replaced)
                && let Ok(value) = value.parse()
            {
                if let Some(envelope) = Envelope::of(&value) {
                    keys.learn(&envelope, self.root().map_or(node_key, RootSecret::key));
                }
                let setting = Setting {
                    value,
                    author: self.author(signer, body),
                    time: body.time,
                };
                settings.insert(key.clone(), setting, keys);
            }
        }
        let used = BTreeSet::from_iter(settings.envelopes().map(|(_, one)| one.lock.key.as_str()));
        keys.retain(|key| self.lost.is_some() || used.contains(key));
        settings
    }

    /// Returns the current cluster's root secret, if this node holds it.
    pub(crate) fn root(&self) -> Option<&RootSecret> {
        self.key_file
            .as_ref()
            .filter(|root| root.cluster() == self.replica.cluster())
    }

    /// Returns the key with which this node signs as an administrator, if it is one.
    pub(crate) fn administrator_key(&self, node_key: NodeKey) -> Option<NodeKey> {
        match self.root() {
            Some(root) => Some(root.key().clone()),
            None => self
                .replica
                .trust()
                .is_administrator(node_key.id())
                .then_some(node_key),
        }
    }

    /// Returns the key with which this node countersigns admissions.
    pub(crate) fn admitting_key(&self, node_key: NodeKey) -> NodeKey {
        self.root().map_or(node_key, |root| root.key().clone())
    }

    /// Returns who made a statement. A member's own account of its name is not trusted.
    pub(crate) fn author(&self, signer: NodeId, body: &Body) -> String {
        let trust = self.replica.trust();
        let is_own = match &body.statement {
            Statement::Set { key, .. } => {
                NodeSetting::parse(key).is_some_and(|(_, id)| id == signer)
            }
            _ => false,
        };
        if !is_own {
            return body.author.clone();
        }

        let user = body.author.split('@').next().unwrap_or_default();
        let name = trust.invitations().find_map(|i| i.members.get(&signer));
        format!("{user}@{}", name.cloned().unwrap_or_else(|| signer.short()))
    }
}
