//! Lists, revokes and forgets members, and rotates the gossip key.

use crate::api::{
    Forget, GossipKey, ListKeys, ListMembers, MemberRole, MemberView, Revoke, Revoked, RotateKey,
    identifies,
};
use crate::state::State;
use crate::{Admin, random, sync};
use peermon_api::statement::FORGOTTEN;
use peermon_api::{Caller, Error};
use peermon_model::{MemberState, NodeId};
use peermon_runtime::{is_live, now};
use peermon_settings::{Revocation, Statement, Trust};
use std::collections::BTreeMap;

pub(crate) fn start(admin: &Admin) {
    let router = &admin.cx.router;
    router.call(admin, list);
    router.call(admin, revoke);
    router.call(admin, forget);
    router.call(admin, keys);
    router.call(admin, rotate);
}

async fn list(admin: Admin, _: Caller, _: ListMembers) -> Result<Vec<MemberView>, Error> {
    Ok(members(&admin))
}

/// Combines the cluster table with the admissions, which include listen-only nodes.
pub(crate) fn members(admin: &Admin) -> Vec<MemberView> {
    let table = admin.cx.host.table();
    let state = admin.store.state();
    let trust = state.replica.trust();

    let mut members = BTreeMap::new();
    let mut add = |id: NodeId, name: &str, role, invitation| {
        let node = table.node(&id);
        let this = id == table.me;
        let member = MemberView {
            id,
            name: node.map_or(name, |node| node.record.name.as_str()).into(),
            role,
            invitation,
            state: node.map(|node| node.state.into()),
            synchronised: node
                .filter(|node| is_live(node))
                .map(|node| this || sync::advertised_digest(node) == state.replica.digest()),
            this,
        };
        members.insert(id, member);
    };

    for node in &table.nodes {
        let role = if sync::advertises_root(node) {
            MemberRole::Root
        } else {
            MemberRole::Unadmitted
        };
        add(node.record.id, node.record.name.as_str(), role, None);
    }
    for invitation in trust.invitations() {
        for (&id, name) in &invitation.members {
            // The root secret may have been restored on an invited node.
            let node = table
                .node(&id)
                .filter(|node| sync::advertised_digest(node).is_some());
            let role = if node.is_some_and(sync::advertises_root) {
                MemberRole::Root
            } else if trust.is_administrator(id) {
                MemberRole::Admin
            } else {
                MemberRole::Member
            };
            add(id, name, role, Some(invitation.terms.id.short()));
        }
    }
    for (&id, name) in trust.revoked() {
        add(id, name, MemberRole::Revoked, None);
    }

    let mut members: Vec<_> = members.into_values().collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members
}

/// Looks up a member that has not been revoked. It never chooses between nodes with the same name.
fn find(admin: &Admin, text: &str) -> Result<MemberView, Error> {
    let mut found = members(admin);
    found.retain(|member| {
        member.role != MemberRole::Revoked && identifies(text, member.id, &member.name)
    });

    match &found[..] {
        [member] => Ok(member.clone()),
        [] => Err(Error::NotFound(format!(
            "no current member matches {text:?}; see `peermon nodes --members`"
        ))),
        _ => Err(Error::Ambiguous(format!(
            "{} members match {text:?}; select one by its ID in `peermon nodes --members`",
            found.len()
        ))),
    }
}

async fn revoke(admin: Admin, caller: Caller, request: Revoke) -> Result<Revoked, Error> {
    let mut transaction = admin.store.begin(&caller).await?;
    let member = find(&admin, &request.node)?;
    let state = transaction.state.clone();
    let trust = state.replica.trust();

    if member.this {
        return Err(Error::Conflict(
            "a node cannot revoke itself; run the command on another node".into(),
        ));
    }
    let is_administrator = trust.is_administrator(member.id);
    if is_administrator {
        transaction.require_person_or_root()?;
    }

    let nodes = BTreeMap::from([(member.id, member.name.clone())]);
    let (kept, omitted) = state.replica.kept(member.id, transaction.time);
    transaction.push(Statement::Revoke(Revocation {
        nodes: nodes.clone(),
        kept,
        ..trust.rotation(random())
    }));
    // The revoked node must not see the new key, so it gets this as proof.
    transaction.push(Statement::Revoke(Revocation {
        nodes,
        ..Revocation::default()
    }));
    let node = format!("{} ({})", member.name, member.id.short());
    transaction.commit("revoke", node.clone()).await?;

    let mut warnings = remaining_risks(&member, &state);
    if is_administrator {
        warnings.extend(remaining_changes(&member.name, &omitted));
    }
    warnings.extend(closed_invitations(
        trust,
        admin.store.state().replica.trust(),
    ));
    Ok(Revoked { node, warnings })
}

/// Describes what the revocation of a member cannot guarantee.
fn remaining_risks(member: &MemberView, state: &State) -> Vec<String> {
    let name = &member.name;
    let trust = state.replica.trust();
    let mut warnings = Vec::new();
    if member.role == MemberRole::Root {
        warnings.push(format!(
            "{name} holds the root secret, so anyone who controls it can return as an administrator \
             with a new node key. If it is not trusted, replace the root secret; see \
             docs/administration.md."
        ));
    }
    if trust
        .invitations()
        .any(|i| i.terms.reusable && i.members.len() > 1 && i.members.contains_key(&member.id))
    {
        warnings.push(format!(
            "{name} knew a reusable invitation. Check \
             `peermon nodes --members` for nodes that you do not recognise."
        ));
    }

    let admitted = state.replica.signed_bodies().filter(|(signer, body)| {
        *signer == member.id
            && matches!(&body.statement, Statement::Admit(a) if trust.is_admitted(a.node))
    });
    let admitted: Vec<_> = admitted.map(|(_, body)| body.author.as_str()).collect();
    if !admitted.is_empty() {
        let admitted = admitted.join(", ");
        warnings.push(format!(
            "{name} admitted these nodes, which remain members: {admitted}."
        ));
    }
    warnings
}

/// Describes what happened to the changes of a revoked administrator.
pub(crate) fn remaining_changes(name: &str, omitted: &[String]) -> Vec<String> {
    let mut warnings = vec![format!(
        "Changes made by {name} remain; review them with `peermon events --audit`."
    )];
    if !omitted.is_empty() {
        let omitted = omitted.join(", ");
        warnings.push(format!(
            "These settings had invalid versions and were removed; set them again: {omitted}."
        ));
    }
    warnings
}

/// Describes the effect of a key rotation on invitations.
pub(crate) fn closed_invitations(before: &Trust, after: &Trust) -> Vec<String> {
    let open = |trust: &Trust| {
        let invitations = trust.invitations();
        invitations.filter(|i| i.spent(now()).is_none()).count()
    };
    let mut warnings = Vec::new();
    if open(after) < open(before) {
        warnings
            .push("Open invitations were revoked; create new ones with `peermon invite`.".into());
    }
    if open(after) > 0 {
        warnings
            .push("An administrator invitation is still open; see `peermon invite list`.".into());
    }
    warnings
}

async fn forget(admin: Admin, caller: Caller, request: Forget) -> Result<Vec<String>, Error> {
    let mut transaction = admin.store.begin(&caller).await?;
    let table = admin.cx.host.table();
    let mut nodes = table.matching(&request.node);
    nodes.retain(|node| matches!(node.state, MemberState::Down | MemberState::Left));
    if nodes.is_empty() {
        let node = peermon_api::find_node(&table, &request.node)?;
        return Err(Error::Conflict(format!(
            "{} is {}; stop it first, or use `peermon nodes remove --revoke` to exclude it",
            node.record.name, node.state
        )));
    }

    let mut names = Vec::new();
    for record in nodes.iter().map(|node| &node.record) {
        transaction.set(
            format!("{FORGOTTEN}{}", record.id),
            Some(record.incarnation.0.into()),
        )?;
        names.push(format!("{} ({})", record.name, record.id.short()));
    }
    transaction.commit("forget", names.join(", ")).await?;
    Ok(names)
}

async fn keys(admin: Admin, _: Caller, _: ListKeys) -> Result<Vec<GossipKey>, Error> {
    Ok(admin.agent.keys())
}

async fn rotate(admin: Admin, caller: Caller, _: RotateKey) -> Result<Vec<GossipKey>, Error> {
    let mut transaction = admin.store.begin(&caller).await?;
    let replica = &transaction.state.replica;
    let detail = format!("replaced key {}", replica.gossip_key().fingerprint());
    let rotation = replica.trust().rotation(random());
    transaction.push(Statement::Revoke(rotation));
    transaction.commit("key.rotate", detail).await?;

    // Wait until the gossip thread has the key.
    admin.agent.contact(Vec::new()).await?;
    Ok(admin.agent.keys())
}
