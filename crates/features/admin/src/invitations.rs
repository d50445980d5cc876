//! Creates, lists, revokes and closes invitations.

use crate::api::{self, InvitationView, Invite, ListInvitations, NewInvitation, RevokeInvitation};
use crate::{Admin, State, random, sync};
use peermon_api::statement::{SettingKey, TOKEN_PREFIX};
use peermon_api::{Caller, Error};
use peermon_model::{NodeId, Principal, Snapshot, Timestamp, units};
use peermon_runtime::is_live;
use peermon_settings::{
    Authority, Body, Draft, Edit, Invitation, InvitationState, SignedEntry, Spent, Statement, Token,
};
use peermon_trust::NodeKey;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

/// Time after its expiry at which an invitation is closed. The last admission can arrive meanwhile.
const CLOSING_DELAY: Duration = Duration::from_secs(5);

pub(crate) fn start(admin: &Admin) {
    admin.cx.router.call(admin, invite);
    admin.cx.router.call(admin, list);
    admin.cx.router.call(admin, revoke);
    admin.cx.supervise("invitations", admin, close_spent);
}

async fn invite(admin: Admin, caller: Caller, request: Invite) -> Result<NewInvitation, Error> {
    let labels = request.labels.iter();
    let options = labels.map(|(name, value)| (format!("labels.{name}"), value.clone()));
    admin.agent.check_config(&options.collect())?;

    let state = admin.store.state();
    let token = Token {
        addresses: addresses(&admin, request.admin)?,
        cluster: state.replica.cluster(),
        seed: random(),
    };
    let facts = (token.key().id(), *state.replica.initial_key().secret());
    let terms = admin.cx.edit(&caller, &request, &facts).await?;
    Ok(NewInvitation {
        id: terms.id.short(),
        expires: terms.expires,
        token: request.key.is_none().then(|| token.to_string()),
        cluster: token.cluster,
        addresses: token.addresses.iter().map(ToString::to_string).collect(),
    })
}

impl Edit for Invite {
    /// The key for a request that has none, and the cluster's first gossip key.
    type Facts = (NodeId, [u8; 32]);
    type Outcome = Invitation;

    fn edit(
        &self,
        &(key, initial_key): &Self::Facts,
        draft: &mut Draft<'_>,
    ) -> Result<Invitation, Error> {
        draft.require(Authority::Delegate, "invite a node")?;
        if self.admin {
            draft.require(Authority::Person, "invite an administrator node")?;
        }
        let ttl = api::lifetime(self.ttl_seconds.unwrap_or(Invite::DEFAULT_TTL_SECONDS))?;
        let ttl = ttl.min(lifetime_of_credential(draft));
        let id = self.key.unwrap_or(key);
        if draft.trust().invitation(id).is_some() {
            return Err(Error::Conflict(
                "an invitation with this key exists; generate a new one".into(),
            ));
        }

        // An earlier invitation is signed, unlike the facts.
        let earlier = draft.trust().invitations().min_by_key(|i| i.created);
        let signed_key = earlier
            .filter(|_| draft.is_remote())
            .map(|i| i.terms.initial_key);
        let terms = Invitation {
            id,
            expires: draft.time() + ttl,
            reusable: self.reusable,
            admin: self.admin,
            issuer: draft.terms().node,
            labels: self.labels.clone(),
            initial_key: signed_key.unwrap_or(initial_key),
        };
        draft.push(Statement::Invite(terms.clone()));
        let role = if self.admin { "admin" } else { "member" };
        let uses = if self.reusable {
            "reusable"
        } else {
            "single-use"
        };
        let ttl = units::seconds(ttl.as_secs_f64());
        draft.describe(
            "invite",
            format!("{}: {role}, {uses}, valid for {ttl}", id.short()),
        );
        Ok(terms)
    }
}

/// Returns the longest that an invitation by this caller may last. It must not outlive a token, and
/// gets the default from a proxy or a token file, whose end the cluster cannot see.
fn lifetime_of_credential(draft: &Draft<'_>) -> Duration {
    if draft.terms().authority != Authority::Delegate {
        return Duration::MAX;
    }
    let stored = match draft.principal() {
        Principal::Token(name) => {
            draft.get(SettingKey::<serde_json::Value>::new(TOKEN_PREFIX), name)
        }
        _ => None,
    };
    match stored.map(|token| token["expires"].as_f64()) {
        Some(Some(end)) => Timestamp::from_seconds(end).since(draft.time()),
        Some(None) => Duration::MAX,
        None => Duration::from_secs_f64(Invite::DEFAULT_TTL_SECONDS),
    }
}

/// Returns addresses of this node and of other members, in case this one is down later. Other
/// members cannot admit an administrator.
fn addresses(admin: &Admin, for_administrator: bool) -> Result<Vec<SocketAddr>, Error> {
    let table = admin.cx.host.table();
    let local = admin.agent.addresses();
    let live = table.nodes.iter().filter(|node| is_live(node));
    let others = live
        .filter(|_| !for_administrator)
        .filter_map(|node| node.record.addresses.first());

    let mut addresses = Vec::new();
    for address in local
        .iter()
        .take(Token::ADDRESSES_MAX / 2)
        .chain(others)
        .chain(&local)
    {
        if addresses.len() < Token::ADDRESSES_MAX && !addresses.contains(address) {
            addresses.push(*address);
        }
    }

    if addresses.is_empty() {
        return Err(Error::Unavailable(
            "this node has no reachable address; set gossip.advertise".into(),
        ));
    }
    Ok(addresses)
}

async fn list(admin: Admin, _: Caller, _: ListInvitations) -> Result<Vec<InvitationView>, Error> {
    let mut invitations: Vec<_> = admin
        .store
        .state()
        .replica
        .trust()
        .invitations()
        .map(view)
        .collect();
    invitations.sort_by_key(|invitation| invitation.expires);
    Ok(invitations)
}

async fn revoke(
    admin: Admin,
    caller: Caller,
    request: RevokeInvitation,
) -> Result<InvitationView, Error> {
    let mut invitation = admin.cx.edit(&caller, &request, &()).await?;
    invitation.withdrawn = true;
    Ok(view(&invitation))
}

impl Edit for RevokeInvitation {
    type Facts = ();
    type Outcome = InvitationState;

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<InvitationState, Error> {
        draft.require(Authority::Delegate, "revoke an invitation")?;
        let id = &self.id;
        let mut invitations = draft.trust().invitations();
        let invitation = invitations
            .find(|i| i.terms.id.short() == *id)
            .ok_or_else(|| {
                Error::NotFound(format!(
                    "no invitation has the ID {id:?}; see `peermon invite list`"
                ))
            })?;
        if invitation.terms.admin {
            draft.require(Authority::Person, "revoke an administrator invitation")?;
        }

        draft.end_invitations([invitation], &BTreeSet::new());
        draft.describe("invite.revoke", id.clone());
        Ok(invitation.clone())
    }
}

/// On an administrator node, signs the final list of nodes of each used, expired or withdrawn
/// invitation.
/// After that, not even a member can use its token.
async fn close_spent(admin: Admin) {
    let mut changes = admin.store.changes();
    let mut first_seen = BTreeMap::<NodeId, Instant>::new();
    loop {
        let state = changes.borrow_and_update().clone();
        let mut is_waiting = false;
        if let Some(key) = state.administrator_key(admin.agent.node_key()) {
            let cluster = state.replica.cluster();
            let table = admin.cx.host.table();
            let invitations = state.replica.trust().invitations();
            let closable =
                invitations.filter(|i| !i.closed && (!i.terms.admin || key.id() == cluster));

            let mut closures = Vec::new();
            for invitation in closable {
                let seen = first_seen
                    .entry(invitation.terms.id)
                    .or_insert_with(Instant::now);
                let is_current = || agrees_with_most_members(&state, &table);
                if is_final(invitation, seen.elapsed(), is_current) {
                    closures.push(sign_closure(cluster, &key, invitation));
                }
                is_waiting = true;
            }
            if !closures.is_empty() {
                admin
                    .cx
                    .count("settings.invitations.closed", closures.len() as u64);
                admin.store.merge(closures, Duration::ZERO);
            }
        }

        if is_waiting {
            tokio::time::timeout(CLOSING_DELAY, changes.changed())
                .await
                .ok();
        } else {
            first_seen.clear();
            changes.changed().await.ok();
        }
    }
}

/// Returns whether an invitation that this node has known for `known_for` can have no further use.
fn is_final(
    invitation: &InvitationState,
    known_for: Duration,
    is_current: impl FnOnce() -> bool,
) -> bool {
    // Its lifetime is measured here, so that a wrong wall clock neither closes it nor keeps it open.
    let lifetime = invitation.terms.expires.since(invitation.created);
    match invitation.spent(invitation.created) {
        Some(Spent::Used) => true,
        Some(Spent::Expired) | None => known_for > lifetime + CLOSING_DELAY && is_current(),
        Some(Spent::Revoked) => is_current(),
    }
}

/// Returns whether most other members are up and have the same entries as this node. Otherwise it
/// may not know of nodes that have joined, and closing their invitation would exclude them.
pub(crate) fn agrees_with_most_members(state: &State, table: &Snapshot) -> bool {
    // The table alone is not enough: after a restart, it lacks the members that are still down.
    let invitations = state.replica.trust().invitations();
    let admitted = invitations.flat_map(|invitation| invitation.members.keys().copied());
    let listed = table.nodes.iter().filter(|node| !node.hidden);
    let mut others: BTreeSet<_> = admitted.chain(listed.map(|node| node.record.id)).collect();
    let is_replaced = |id: &NodeId| {
        state
            .members
            .recorded
            .get(id)
            .is_some_and(|e| e.replaced_by.is_some())
    };
    others.retain(|id| !is_replaced(id));
    let forgotten = state.policy().blocked;
    others
        .retain(|id| *id != table.me && (table.node(id).is_some() || !forgotten.contains_key(id)));

    let agreeing = others
        .iter()
        .filter_map(|id| table.node(id))
        .filter(|node| is_live(node) && sync::advertised_digest(node) == state.replica.digest());
    others.is_empty() || 2 * agreeing.count() > others.len()
}

/// Holders of the root secret sign identical entries, so the cluster stores only one.
fn sign_closure(cluster: NodeId, key: &NodeKey, invitation: &InvitationState) -> SignedEntry {
    let closure = Statement::Revoke(invitation.closure());
    let body = Body::new(Principal::Daemon.to_string(), invitation.created, closure);
    SignedEntry::new(cluster, key, &body)
}

fn view(invitation: &InvitationState) -> InvitationView {
    let spent = invitation.spent(peermon_runtime::now());
    InvitationView {
        id: invitation.terms.id.short(),
        state: spent.map_or("open", Spent::name).into(),
        expires: invitation.terms.expires,
        reusable: invitation.terms.reusable,
        admin: invitation.terms.admin,
        labels: invitation.terms.labels.clone(),
        author: invitation.author.clone(),
        members: invitation.members.values().cloned().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Extension, MemberState, NodeEntry, Record};
    use peermon_runtime::now;
    use peermon_settings::{RootSecret, admission_request};
    use std::sync::Arc;

    #[test]
    fn invitation_closes_after_its_lifetime_whatever_the_clocks_say() {
        const HOUR: Duration = Duration::from_hours(1);
        let root = RootSecret::new(&[0; 32]);
        let id = NodeKey::from_seed(&[1; 32]).id();
        for time in [now() - 9000 * HOUR, now() + 9000 * HOUR] {
            let body = Body {
                position: Default::default(),
                critical: false,
                author: "n1".into(),
                time,
                statement: Statement::Invite(Invitation {
                    id,
                    expires: time + HOUR,
                    reusable: true,
                    admin: false,
                    issuer: root.cluster(),
                    labels: Default::default(),
                    initial_key: [0; 32],
                }),
            };
            let mut replica = State::new(root.clone()).replica;
            replica.merge(vec![SignedEntry::new(root.cluster(), root.key(), &body)]);

            let invitation = replica.trust().invitation(id).expect("an invitation");
            assert!(!is_final(invitation, HOUR / 2, || true));
            assert!(is_final(invitation, HOUR * 2, || true));
        }
    }

    #[test]
    fn node_that_may_have_missed_a_join_closes_nothing() {
        let root = RootSecret::new(&[0; 32]);
        let cluster = root.cluster();
        let token = NodeKey::from_seed(&[1; 32]);
        let member = NodeId([2; 32]);
        let statements = [
            Statement::Invite(Invitation {
                id: token.id(),
                expires: now() + Duration::from_hours(1),
                reusable: true,
                admin: false,
                issuer: cluster,
                labels: Default::default(),
                initial_key: [0; 32],
            }),
            Statement::Admit(admission_request(cluster, &token, member, "n2", cluster)),
        ];
        let sign = |statement| {
            let body = Body {
                position: Default::default(),
                critical: false,
                author: "n2".into(),
                time: now(),
                statement,
            };
            SignedEntry::new(cluster, root.key(), &body)
        };
        let mut state = State::new(root.clone());
        assert_eq!(state.replica.merge(statements.map(sign).into()), 0);

        let table_with = |member_state, digest: u64| {
            let mut record = Record::new(member, "n2".parse().expect("a valid name"));
            record
                .extensions
                .insert(Extension::SETTINGS, digest.to_le_bytes().into());
            let node = NodeEntry {
                state: member_state,
                ..NodeEntry::new(Arc::new(record), Default::default())
            };
            Snapshot {
                nodes: [node].into_iter().collect(),
                ..Snapshot::empty(cluster)
            }
        };
        let digest = state.replica.digest().expect("there are entries");
        for (table, expected) in [
            (Snapshot::empty(cluster), false),
            (table_with(MemberState::Down, digest), false),
            (table_with(MemberState::Alive, !digest), false),
            (table_with(MemberState::Alive, digest), true),
        ] {
            assert_eq!(agrees_with_most_members(&state, &table), expected);
        }
    }
}
