//! Creates, lists and revokes invitations.

use crate::api::{self, InvitationView, Invite, ListInvitations, NewInvitation, RevokeInvitation};
use crate::{Admin, random};
use peermon_api::{Caller, Error};
use peermon_model::units;
use peermon_runtime::{is_live, now};
use peermon_settings::{Invitation, InvitationState, Revocation, Statement, Token};
use std::net::SocketAddr;

const DEFAULT_TTL_SECONDS: f64 = 86_400.0;

pub(crate) fn start(admin: &Admin) {
    admin.cx.router.call(admin, invite);
    admin.cx.router.call(admin, list);
    admin.cx.router.call(admin, revoke);
}

async fn invite(admin: Admin, caller: Caller, request: Invite) -> Result<NewInvitation, Error> {
    let mut transaction = admin.store.begin(&caller).await?;
    if request.admin {
        transaction.state.require_root()?;
    }
    let ttl = api::lifetime(request.ttl_seconds.unwrap_or(DEFAULT_TTL_SECONDS))?;

    let replica = &transaction.state.replica;
    let token = Token {
        addresses: addresses(&admin)?,
        cluster: replica.cluster(),
        seed: random(),
    };
    let (id, expires) = (token.key().id(), transaction.time + ttl);
    let initial_key = *replica.initial_key().secret();
    transaction.push(Statement::Invite(Invitation {
        id,
        expires,
        reusable: request.reusable,
        admin: request.admin,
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
        token: token.to_string(),
        addresses: token.addresses.iter().map(ToString::to_string).collect(),
    })
}

/// Returns addresses of this node and of other members, in case this one is down later.
fn addresses(admin: &Admin) -> Result<Vec<SocketAddr>, Error> {
    let (table, local) = (admin.cx.host.table(), admin.agent.addresses());
    let live = table.nodes.iter().filter(|node| is_live(node));
    let others = live.filter_map(|node| node.record.addresses.first());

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
        transaction.state.require_root()?;
    }

    let members = invitation.members.keys().copied().collect();
    transaction.push(Statement::Revoke(Revocation {
        invitations: [(invitation.terms.id, members)].into(),
        ..Revocation::default()
    }));
    transaction.commit("invite.revoke", request.id).await?;

    invitation.closed = true;
    Ok(view(&invitation))
}

fn view(invitation: &InvitationState) -> InvitationView {
    InvitationView {
        id: invitation.terms.id.short(),
        state: invitation.refusal(now()).unwrap_or("open").into(),
        expires: invitation.terms.expires,
        reusable: invitation.terms.reusable,
        admin: invitation.terms.admin,
        author: invitation.author.clone(),
        members: invitation.members.values().cloned().collect(),
    }
}
