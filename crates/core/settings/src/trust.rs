//! Derives members and administrators from statements.
//!
//! Only the root key can add or revoke an administrator. The result therefore depends on neither
//! the order of statements nor their timestamps, which a revoked administrator could backdate.

use crate::entry::{Body, Invitation, Revocation, Statement};
use peermon_model::{NodeId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// Who belongs to a cluster, apart from the holders of its root secret.
#[derive(Clone, Debug)]
pub struct Trust {
    cluster: NodeId,
    invitations: BTreeMap<NodeId, InvitationState>,
    administrators: BTreeSet<NodeId>,
    revoked: BTreeMap<NodeId, String>,
    key_shares: BTreeSet<[u8; 32]>,
}

/// An invitation and its use.
#[derive(Clone, Debug)]
pub struct InvitationState {
    /// The signed terms.
    pub terms: Invitation,
    /// Who created it.
    pub author: String,
    /// Whether it was revoked, directly or by a key rotation.
    pub closed: bool,
    /// The names of the members that it admitted.
    pub members: BTreeMap<NodeId, String>,
}

impl InvitationState {
    /// Returns why a new node cannot use the invitation: `used`, `expired` or `revoked`.
    pub fn refusal(&self, now: Timestamp) -> Option<&'static str> {
        if !self.terms.reusable && !self.members.is_empty() {
            Some("used")
        } else if now > self.terms.expires {
            Some("expired")
        } else {
            self.closed.then_some("revoked")
        }
    }
}

impl Trust {
    /// Evaluates statements, assuming that their signatures are valid.
    pub(crate) fn new(cluster: NodeId, entries: &[(NodeId, &Body)]) -> Trust {
        let by_root = Trust::evaluate(cluster, BTreeSet::new(), entries);
        let administrators = by_root
            .invitations()
            .filter(|invitation| invitation.terms.admin)
            .flat_map(|invitation| invitation.members.keys().copied());
        Trust::evaluate(cluster, administrators.collect(), entries)
    }

    /// Returns whether `key` is the root key or the key of an invited administrator.
    pub fn is_administrator(&self, key: NodeId) -> bool {
        key == self.cluster || self.administrators.contains(&key)
    }

    /// Returns whether `node` was admitted by an invitation and has not been revoked.
    pub fn is_admitted(&self, node: NodeId) -> bool {
        self.invitations()
            .any(|invitation| invitation.members.contains_key(&node))
    }

    /// Returns the revoked nodes and their names.
    pub fn revoked(&self) -> &BTreeMap<NodeId, String> {
        &self.revoked
    }

    /// Iterates over all invitations, including those that can no longer be used.
    pub fn invitations(&self) -> impl Iterator<Item = &InvitationState> {
        self.invitations.values()
    }

    /// Looks up an invitation.
    pub fn invitation(&self, id: NodeId) -> Option<&InvitationState> {
        self.invitations.get(&id)
    }

    /// Returns a statement that revokes `nodes`, closes invitations and changes the gossip key.
    ///
    /// Other nodes that used the same single-use invitation lose that admission, because a member
    /// can sign further admissions with its token.
    pub fn rotation(&self, nodes: BTreeMap<NodeId, String>, key_share: [u8; 32]) -> Revocation {
        let mut invitations = BTreeMap::new();
        for InvitationState {
            terms,
            closed,
            members,
            ..
        } in self.invitations()
        {
            if !terms.reusable && members.keys().any(|id| nodes.contains_key(id)) {
                invitations.insert(terms.id, BTreeSet::new());
            } else if !closed {
                invitations.insert(terms.id, members.keys().copied().collect());
            }
        }
        Revocation {
            nodes,
            invitations,
            key_share: Some(key_share),
        }
    }

    pub(crate) fn key_shares(&self) -> &BTreeSet<[u8; 32]> {
        &self.key_shares
    }

    /// Orders keys so that each one's authority comes from keys with a lower depth.
    pub(crate) fn depth(&self, key: NodeId) -> u8 {
        if key == self.cluster {
            0
        } else if self
            .invitation(key)
            .is_some_and(|invitation| invitation.terms.admin)
        {
            1
        } else if self.is_administrator(key) {
            2
        } else {
            3
        }
    }

    /// Returns whether `signer` may make `statement`.
    pub(crate) fn authorises(&self, signer: NodeId, statement: &Statement) -> bool {
        match statement {
            Statement::Admit(node) => self
                .invitation(signer)
                .is_some_and(|invitation| invitation.members.contains_key(node)),
            Statement::Invite(terms) if terms.admin => signer == self.cluster,
            _ => self.is_administrator(signer),
        }
    }

    fn evaluate(
        cluster: NodeId,
        administrators: BTreeSet<NodeId>,
        entries: &[(NodeId, &Body)],
    ) -> Trust {
        let mut trust = Trust {
            cluster,
            administrators,
            invitations: BTreeMap::new(),
            revoked: BTreeMap::new(),
            key_shares: BTreeSet::new(),
        };

        for &(signer, body) in entries {
            if let Statement::Invite(terms) = &body.statement
                && trust.authorises(signer, &body.statement)
                && (signer == cluster || trust.invitation(terms.id).is_none())
            {
                let invitation = InvitationState {
                    terms: terms.clone(),
                    author: body.author.clone(),
                    closed: false,
                    members: BTreeMap::new(),
                };
                trust.invitations.insert(terms.id, invitation);
            }
        }

        for (signer, body) in entries {
            if let Statement::Admit(node) = body.statement
                && let Some(invitation) = trust.invitations.get_mut(signer)
            {
                invitation.members.insert(node, body.author.clone());
            }
        }

        for &(signer, body) in entries {
            if let Statement::Revoke(revocation) = &body.statement
                && trust.is_administrator(signer)
            {
                trust.revoke(revocation, signer == cluster);
            }
        }
        for invitation in trust.invitations.values_mut() {
            invitation
                .members
                .retain(|id, _| !trust.revoked.contains_key(id));
        }
        trust
    }

    fn revoke(&mut self, revocation: &Revocation, by_root: bool) {
        self.key_shares.extend(revocation.key_share);

        for (id, name) in &revocation.nodes {
            if by_root || !self.administrators.contains(id) {
                self.revoked.insert(*id, name.clone());
            }
        }

        for (id, kept) in &revocation.invitations {
            if let Some(invitation) = self.invitations.get_mut(id)
                && (by_root || !invitation.terms.admin)
            {
                invitation.closed = true;
                invitation.members.retain(|id, _| kept.contains(id));
            }
        }
    }
}
