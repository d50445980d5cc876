//! Creates, lists, revokes and closes invitations.

use crate::api::{self, InvitationView, Invite, ListInvitations, NewInvitation, RevokeInvitation};
use crate::{Admin, random};
use peermon_api::{Caller, Error};
use peermon_model::{MemberState, NodeId, Snapshot, units};
use peermon_runtime::{is_live, now};
use peermon_settings::{Body, Invitation, InvitationState, SignedEntry, Spent, Statement, Token};
use peermon_trust::NodeKey;
use std::collections::BTreeMap;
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
    let mut transaction = admin.store.begin(&caller).await?;
    if request.admin {
        transaction.require_person_or_root()?;
    }
    let ttl = api::lifetime(request.ttl_seconds.unwrap_or(Invite::DEFAULT_TTL_SECONDS))?;

    let replica = &transaction.state.replica;
    let token = Token {
        addresses: addresses(&admin, request.admin)?,
        cluster: replica.cluster(),
        seed: random(),
    };
    let id = request.key.unwrap_or_else(|| token.key().id());
    if replica.trust().invitation(id).is_some() {
        return Err(Error::Conflict(
            "an invitation with this key exists; generate a new one".into(),
        ));
    }

    let expires = transaction.time + ttl;
    let initial_key = *replica.initial_key().secret();
    transaction.push(Statement::Invite(Invitation {
        id,
        expires,
        reusable: request.reusable,
        admin: request.admin,
        issuer: admin.agent.node_key().id(),
        initial_key,
    }));

    let role = if request.admin { "admin" } else { "member" };
    let uses = if request.reusable {
        "reusable"
    } else {
        "single-use"
    };
    let (id, ttl) = (id.short(), units::seconds(ttl.as_secs_f64()));
    transaction
        .commit("invite", format!("{id}: {role}, {uses}, valid for {ttl}"))
        .await?;
    Ok(NewInvitation {
        id,
        expires,
        token: request.key.is_none().then(|| token.to_string()),
        cluster: token.cluster,
        addresses: token.addresses.iter().map(ToString::to_string).collect(),
    })
}

/// Returns addresses of this node and of other members, in case this one is down later. Other
/// members cannot admit an administrator.
fn addresses(admin: &Admin, for_administrator: bool) -> Result<Vec<SocketAddr>, Error> {
    let (table, local) = (admin.cx.host.table(), admin.agent.addresses());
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
    let mut transaction = admin.store.begin(&caller).await?;
    let trust = transaction.state.replica.trust();
    let found = trust
        .invitations()
        .find(|i| i.terms.id.short() == request.id)
        .cloned();
    let mut invitation = found.ok_or_else(|| {
        let id = &request.id;
        Error::NotFound(format!(
            "no invitation has the ID {id:?}; see `peermon invite list`"
        ))
    })?;
    if invitation.terms.admin {
        transaction.require_person_or_root()?;
    }

    transaction.push(Statement::Revoke(invitation.closure()));
    transaction.commit("invite.revoke", request.id).await?;

    invitation.closed = true;
    Ok(view(&invitation))
}

/// On an administrator node, signs the final list of nodes of each used or expired invitation.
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
                if is_final(invitation, seen.elapsed(), &table) {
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
fn is_final(invitation: &InvitationState, known_for: Duration, table: &Snapshot) -> bool {
    // Its lifetime is also measured here, so that a wrong wall clock closes nothing.
    let lifetime = invitation.terms.expires.since(invitation.created);
    // On the small side of a partition, this node would exclude nodes that joined on the other.
    let live = table.nodes.iter().filter(|node| is_live(node)).count();
    let down = table
        .nodes
        .iter()
        .filter(|n| n.state == MemberState::Down && !n.hidden);
    match invitation.spent(now()) {
        Some(Spent::Used) => true,
        Some(Spent::Expired) => known_for > lifetime + CLOSING_DELAY && live >= down.count(),
        Some(Spent::Revoked) | None => false,
    }
}

/// Holders of the root secret sign identical entries, so the cluster stores only one.
fn sign_closure(cluster: NodeId, key: &NodeKey, invitation: &InvitationState) -> SignedEntry {
    let body = Body {
        author: Caller::DAEMON.identity.to_string(),
        time: invitation.created,
        statement: Statement::Revoke(invitation.closure()),
    };
    SignedEntry::new(cluster, key, &body)
}

fn view(invitation: &InvitationState) -> InvitationView {
    InvitationView {
        id: invitation.terms.id.short(),
        state: invitation.spent(now()).map_or("open", Spent::name).into(),
        expires: invitation.terms.expires,
        reusable: invitation.terms.reusable,
        admin: invitation.terms.admin,
        author: invitation.author.clone(),
        members: invitation.members.values().cloned().collect(),
    }
}
