//! Derives members and administrators from statements.
//!
//! Authority flows in one direction: from the root key to people, then to administrator nodes, then
//! to members. The result therefore does not depend on timestamps, which a revoked administrator
//! could backdate. It depends on order in one case: until a single-use invitation is closed, a
//! replica keeps the first use that it saw.

use crate::entry::Entry;
use crate::people::{self, Person, Revocations, names_person};
use crate::{Admission, Invitation, Revocation, Statement};
use peermon_model::{NodeId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Who belongs to a cluster, apart from the holders of its root secret.
#[derive(Clone, Debug)]
pub struct Trust {
    cluster: NodeId,
    people: BTreeMap<NodeId, Person>,
    invitations: BTreeMap<NodeId, InvitationState>,
    members: BTreeSet<NodeId>,
    administrator_nodes: BTreeSet<NodeId>,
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
    /// When it was created, on the clock that set its expiry time.
    pub created: Timestamp,
    /// Whether an administrator has signed the final list of its nodes.
    pub closed: bool,
    /// Whether an administrator has told members to refuse it.
    pub withdrawn: bool,
    /// The names of the current members that it admitted.
    pub members: BTreeMap<NodeId, String>,
    /// Every node that it admitted, including revoked ones.
    pub admitted: BTreeSet<NodeId>,
}

/// The reason why an invitation admits no further node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Spent {
    /// It was for one node, which has joined.
    Used,
    /// Its time has passed.
    Expired,
    /// It was revoked, directly or by a key rotation.
    Revoked,
}

impl Spent {
    /// Returns `used`, `expired` or `revoked`.
    pub fn name(self) -> &'static str {
        match self {
            Spent::Used => "used",
            Spent::Expired => "expired",
            Spent::Revoked => "revoked",
        }
    }
}

impl InvitationState {
    /// Returns why a new node cannot use the invitation.
    pub fn spent(&self, now: Timestamp) -> Option<Spent> {
        if !self.terms.reusable && !self.admitted.is_empty() {
            Some(Spent::Used)
        } else if now > self.terms.expires {
            Some(Spent::Expired)
        } else {
            (self.closed || self.withdrawn).then_some(Spent::Revoked)
        }
    }

    /// Returns a statement that closes the invitation, and keeps the nodes that it has admitted.
    pub fn closure(&self) -> Revocation {
        Revocation {
            invitations: [(self.terms.id, self.admitted.clone())].into(),
            ..Revocation::default()
        }
    }
}

impl Trust {
    /// Evaluates entries, assuming that their signatures are valid. Those that were seen first must
    /// come first.
    ///
    /// Also returns the positions of the authorised entries, each after those that authorise it.
    pub(crate) fn evaluate(cluster: NodeId, entries: &[Arc<Entry>]) -> (Trust, Vec<usize>) {
        let mut by_signer = BTreeMap::<_, Vec<_>>::new();
        for (index, entry) in entries.iter().enumerate() {
            by_signer.entry(entry.signer).or_default().push(index);
        }
        let (people, by_people) = people::evaluate(cluster, entries, &by_signer);

        let mut evaluation = Evaluation {
            entries,
            by_signer: &by_signer,
            trust: Trust {
                cluster,
                people,
                invitations: BTreeMap::new(),
                members: BTreeSet::new(),
                administrator_nodes: BTreeSet::new(),
                revoked: BTreeMap::new(),
                key_shares: BTreeSet::new(),
            },
            authorised: Vec::new(),
            revocations: Revocations::default(),
            closures: BTreeMap::new(),
            withdrawn: BTreeSet::new(),
        };
        evaluation.apply(by_people);
        evaluation.admit_administrators();
        evaluation.apply(evaluation.by_administrator_nodes());
        evaluation.admit_members();
        evaluation.finish()
    }

    /// Returns whether `key` is the root key, or that of a current person or administrator node.
    pub fn is_administrator(&self, key: NodeId) -> bool {
        key == self.cluster || self.administrator_nodes.contains(&key) || self.person(key).is_some()
    }

    /// Returns the person with this key, unless it is revoked.
    pub fn person(&self, key: NodeId) -> Option<&Person> {
        self.people.get(&key).filter(|person| !person.revoked)
    }

    /// Iterates over all people, including revoked ones.
    pub fn people(&self) -> impl Iterator<Item = &Person> {
        self.people.values()
    }

    /// Returns whether `node` was admitted by an invitation and has not been revoked.
    pub fn is_admitted(&self, node: NodeId) -> bool {
        self.members.contains(&node)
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

    /// Returns a statement that withdraws all invitations and changes the gossip key.
    pub fn rotation(&self, key_share: [u8; 32]) -> Revocation {
        let open = self.invitations().filter(|invitation| !invitation.closed);
        Revocation {
            withdrawn: open.map(|invitation| invitation.terms.id).collect(),
            key_share: Some(key_share),
            ..Revocation::default()
        }
    }

    pub(crate) fn key_shares(&self) -> &BTreeSet<[u8; 32]> {
        &self.key_shares
    }
}

/// The state of [`Trust::evaluate`]. Until the end, its sets of nodes include revoked ones.
struct Evaluation<'a> {
    entries: &'a [Arc<Entry>],
    by_signer: &'a BTreeMap<NodeId, Vec<usize>>,
    trust: Trust,
    authorised: Vec<usize>,
    revocations: Revocations<'a>,
    /// For each closed invitation, the nodes that all its closures keep.
    closures: BTreeMap<NodeId, BTreeSet<NodeId>>,
    withdrawn: BTreeSet<NodeId>,
}

impl<'a> Evaluation<'a> {
    /// Applies authorised statements. They cannot affect the administrator nodes that are already
    /// known, or the invitations for such nodes.
    fn apply(&mut self, positions: Vec<usize>) {
        let entries = self.entries;
        let mut sorted: Vec<&'a Entry> = positions.iter().map(|index| &*entries[*index]).collect();
        // This decides between two invitations with one ID.
        sorted.sort_by_key(|entry| (entry.signer != self.trust.cluster, entry.hash));

        let invitations = self.trust.invitations();
        let protected: BTreeSet<_> = invitations
            .filter(|invitation| invitation.terms.admin)
            .map(|invitation| invitation.terms.id)
            .collect();
        for entry in sorted {
            match &entry.body.statement {
                Statement::Invite(terms) => self.invite(entry, terms),
                Statement::Revoke(revocation) => self.revoke(revocation, &protected),
                _ => {}
            }
        }
        self.authorised.extend(positions);
    }

    fn invite(&mut self, entry: &Entry, terms: &Invitation) {
        let invitations = &mut self.trust.invitations;
        invitations.entry(terms.id).or_insert(InvitationState {
            terms: terms.clone(),
            author: entry.body.author.clone(),
            created: entry.body.time,
            closed: false,
            withdrawn: false,
            members: BTreeMap::new(),
            admitted: BTreeSet::new(),
        });
    }

    fn revoke(&mut self, revocation: &'a Revocation, protected: &BTreeSet<NodeId>) {
        self.trust.key_shares.extend(revocation.key_share);

        for (&id, name) in &revocation.nodes {
            if !self.trust.administrator_nodes.contains(&id) {
                self.trust.revoked.insert(id, name.clone());
                self.revocations.add(id, revocation);
            }
        }

        self.withdrawn
            .extend(revocation.withdrawn.difference(protected));
        for (id, kept) in &revocation.invitations {
            if !protected.contains(id) {
                let nodes = self.closures.entry(*id).or_insert_with(|| kept.clone());
                nodes.retain(|node| kept.contains(node));
            }
        }
    }

    /// Admits administrator nodes. Only the root key and the issuer may, so that no other member can
    /// become an administrator by backdating the use of an expired token.
    fn admit_administrators(&mut self) {
        for (index, admission) in self.candidates(true) {
            let signer = self.entries[index].signer;
            let issuer = self.trust.invitations[&admission.invitation].terms.issuer;
            if signer == self.trust.cluster || signer == issuer {
                self.trust.administrator_nodes.insert(admission.node);
                self.admit(index, admission);
            }
        }
    }

    fn by_administrator_nodes(&self) -> Vec<usize> {
        let nodes = self.trust.administrator_nodes.iter();
        let nodes = nodes.filter(|node| !self.trust.people.contains_key(node));
        let signed = nodes.filter_map(|node| self.by_signer.get(node)).flatten();
        let is_authorised = |index: &usize| {
            let entry = &self.entries[*index];
            let is_permitted = match &entry.body.statement {
                Statement::Appoint(_) | Statement::Admit(_) => false,
                Statement::Invite(terms) => !terms.admin,
                Statement::Set { .. } => !entry.is_node_setting(),
                Statement::Audit { .. }
                | Statement::Revoke(_)
                | Statement::Compact(_)
                | Statement::Unknown => true,
            };
            is_permitted && !names_person(entry) && self.revocations.allow(entry)
        };
        signed.copied().filter(is_authorised).collect()
    }

    /// Admits the nodes that the root key or a member countersigned, and then theirs in turn.
    fn admit_members(&mut self) {
        let mut by_admitter = BTreeMap::<_, Vec<_>>::new();
        for (index, admission) in self.candidates(false) {
            let signed = by_admitter.entry(self.entries[index].signer).or_default();
            signed.push((index, admission));
        }

        let mut admitters = vec![self.trust.cluster];
        admitters.extend(&self.trust.administrator_nodes);
        while let Some(admitter) = admitters.pop() {
            for (index, admission) in by_admitter.remove(&admitter).unwrap_or_default() {
                self.admit(index, admission);
                admitters.push(admission.node);
            }
        }
    }

    /// Returns the admissions that their invitations allow, whoever signed them.
    fn candidates(&self, admin: bool) -> Vec<(usize, &'a Admission)> {
        let mut first_uses = BTreeMap::new();
        let mut candidates = Vec::new();
        for (index, entry) in self.entries.iter().enumerate() {
            let Statement::Admit(admission) = &entry.body.statement else {
                continue;
            };
            let Some(InvitationState { terms, .. }) = self.trust.invitation(admission.invitation)
            else {
                continue;
            };
            if terms.admin != admin
                || entry.body.time > terms.expires
                || !self.revocations.allow(entry)
            {
                continue;
            }

            let is_allowed = match self.closures.get(&terms.id) {
                Some(kept) => kept.contains(&admission.node),
                None if terms.reusable => true,
                None => *first_uses.entry(terms.id).or_insert(admission.node) == admission.node,
            };
            if is_allowed {
                candidates.push((index, admission));
            }
        }
        candidates
    }

    fn admit(&mut self, index: usize, admission: &Admission) {
        let invitation = self.trust.invitations.get_mut(&admission.invitation);
        let invitation = invitation.expect("candidates have an invitation");
        let name = self.entries[index].body.author.clone();
        invitation.members.insert(admission.node, name);
        invitation.admitted.insert(admission.node);
        self.trust.members.insert(admission.node);
        self.authorised.push(index);
    }

    fn finish(mut self) -> (Trust, Vec<usize>) {
        let trust = &mut self.trust;
        let revoked = &trust.revoked;
        trust.members.retain(|id| !revoked.contains_key(id));
        trust
            .administrator_nodes
            .retain(|id| !revoked.contains_key(id));
        for (id, invitation) in &mut trust.invitations {
            invitation.closed = self.closures.contains_key(id);
            invitation.withdrawn = self.withdrawn.contains(id);
            invitation.members.retain(|id, _| !revoked.contains_key(id));
        }

        let is_authorised = |entry: &Entry| {
            entry.is_node_setting() && trust.is_admitted(entry.signer) && !names_person(entry)
        };
        let positions = 0..self.entries.len();
        let node_settings = positions.filter(|index| is_authorised(&self.entries[*index]));
        self.authorised.extend(node_settings);

        // A closure goes when its invitations do.
        let entries = self.entries;
        self.authorised
            .retain(|index| match &entries[*index].body.statement {
                Statement::Revoke(closure) if closure.is_closure() => {
                    let mut named = closure.invitations.keys().chain(&closure.withdrawn);
                    named.any(|id| trust.invitations.contains_key(id))
                }
                _ => true,
            });
        (self.trust, self.authorised)
    }
}
