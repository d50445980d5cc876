//! The cluster that a node belongs to, and its stored form.

use crate::agent::Policy;
use peermon_api::statement::FORGOTTEN;
use peermon_model::{Incarnation, NodeId};
use peermon_runtime::{Setting, SettingsMap};
use peermon_settings::{Body, NodeSetting, Replica, RootSecret, SignedEntry, Statement, Summary};
use peermon_trust::{ClusterKey, NodeKey};
use serde::{Deserialize, Serialize};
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
}

/// The file format. A new version is a new variant.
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
        State {
            replica: Replica::new(root.cluster(), root.initial_key()),
            overlap_end: Instant::now(),
            key_file: Some(root),
        }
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
        Some(State {
            replica,
            overlap_end: Instant::now(),
            key_file: root,
        })
    }

    /// Returns the gossip key and the nodes that gossip must refuse.
    pub fn policy(&self) -> Policy {
        let forgotten = self.settings().list(FORGOTTEN).into_iter();
        let revoked = self.replica.trust().revoked().keys();
        Policy {
            cluster: self.replica.cluster(),
            key: self.replica.gossip_key(),
            overlap: self.overlap(),
            admitted: self
                .replica
                .trust()
                .invitations()
                .flat_map(|i| i.members.keys().copied())
                .collect(),
            blocked: forgotten
                .filter_map(|(id, last)| {
                    Some((id.parse().ok()?, Incarnation(last.min(u32::MAX - 1))))
                })
                .chain(revoked.map(|id| (*id, Incarnation(u32::MAX))))
                .collect(),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let stored = Stored::V1 {
            cluster: self.replica.cluster(),
            key_file: self.key_file.as_ref().map(RootSecret::cluster),
            initial_key: *self.replica.initial_key().secret(),
            entries: self.replica.missing_from(&Summary::default()),
        };
        postcard::to_stdvec(&stored).expect("all lengths are known")
    }

    pub(crate) fn overlap(&self) -> Duration {
        self.overlap_end.saturating_duration_since(Instant::now())
    }

    pub(crate) fn settings(&self) -> SettingsMap {
        let mut settings = SettingsMap::default();
        for (signer, body) in self.replica.signed_bodies() {
            if let Statement::Set {
                key,
                value: Some(value),
                ..
            } = &body.statement
                && let Ok(value) = value.parse()
            {
                let setting = Setting {
                    value,
                    author: self.author(signer, body),
                    time: body.time,
                };
                settings.0.insert(key.clone(), setting);
            }
        }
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
            None => (self.replica.trust().is_administrator(node_key.id())).then_some(node_key),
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
