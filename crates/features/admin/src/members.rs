//! Lists, revokes and forgets members, and rotates the gossip key.

use crate::api::{
    Forget, GossipKey, ListKeys, ListMembers, MemberRole, MemberView, Revoke, Revoked, RotateKey,
    identifies,
};
use crate::state::State;
use crate::{Admin, drain, former_labels, sync};
use peermon_api::history::IsOnlyCopy;
use peermon_api::statement::{FORGOTTEN, ROSTER};
use peermon_api::{Caller, Error};
use peermon_model::{Members, NodeId};
use peermon_runtime::{is_live, now};
use peermon_settings::{
    Admission, Authority, DEPARTURE_GRACE, Draft, Edit, Replica, Revocation, Statement, Trust,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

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
            // A former installation keeps its admission for a while, but is no longer listed.
            let entry = state.members.recorded.get(&id);
            if entry.is_some_and(|entry| entry.replaced_by.is_some()) && table.node(&id).is_none() {
                continue;
            }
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
    let member = find(&admin, &request.node)?;
    let table = admin.cx.host.table();
    let facts = Revocable {
        id: member.id,
        name: member.name.clone(),
        listed: table.nodes.iter().map(|node| node.record.id).collect(),
    };
    let before = admin.store.state();
    let mut revoked = admin.cx.edit(&caller, &request, &facts).await?;

    let audiences = crate::secrets::Audiences::new(&before, &table);
    let is_administrator = before.replica.trust().is_administrator(member.id);
    let entered_there = format!("@{}", member.name);
    revoked.warnings.extend(crate::secrets::to_change(
        &admin,
        &member.name,
        |setting, readers| {
            is_administrator
                || setting.author.ends_with(&entered_there)
                || table.node(&member.id).is_none_or(|node| {
                    audiences.has_key(node, readers) || audiences.includes(readers, node)
                })
        },
    ));

    let after = admin.store.state();
    revoked
        .warnings
        .splice(..0, remaining_risks(&member, &after));
    revoked.warnings.extend(closed_invitations(
        before.replica.trust(),
        after.replica.trust(),
    ));
    Ok(revoked)
}

/// The member that a node finds for a request to revoke one.
#[derive(Debug, Serialize, Deserialize)]
pub struct Revocable {
    id: NodeId,
    name: String,
    /// All nodes in the table.
    listed: BTreeSet<NodeId>,
}

impl Edit for Revoke {
    type Facts = Revocable;
    type Outcome = Revoked;

    fn edit(&self, facts: &Revocable, draft: &mut Draft<'_>) -> Result<Revoked, Error> {
        draft.require(Authority::Delegate, "revoke a node")?;
        let id = facts.id;
        let name = confirm_name(
            draft,
            &draft.replica().members(),
            &self.node,
            id,
            &facts.name,
        )?;
        if id == draft.terms().node {
            return Err(Error::Conflict(
                "a node cannot revoke itself; run the command on another node".into(),
            ));
        }
        let trust = draft.trust();
        let is_administrator = trust.is_administrator(id);
        if is_administrator {
            draft.require(Authority::Person, "revoke an administrator node")?;
        } else if !trust.is_admitted(id) {
            draft.require(
                Authority::Node,
                "revoke a node that may hold the root secret",
            )?;
        }

        let expelled = never_seen(draft.replica(), id, &facts.listed);
        let nodes = BTreeMap::from([(id, name.clone())]);
        let (kept, omitted) = draft.replica().kept(&[id].into(), &expelled, draft.time());
        let rotation = trust.rotation(draft.random());
        draft.push(Statement::Revoke(Revocation {
            nodes: nodes.clone(),
            kept,
            ..rotation
        }));
        // The revoked node must not see the new key, so it gets this as proof.
        draft.push(Statement::Revoke(Revocation {
            nodes,
            ..Revocation::default()
        }));
        draft.end_invitations(trust.invitations(), &expelled);
        drain::end_for_removed(&[(id, name.clone())].into(), draft)?;
        let node = format!("{name} ({})", id.short());
        draft.describe("revoke", node.clone());

        let mut warnings = Vec::new();
        if !expelled.is_empty() {
            warnings.push(format!(
                "{name} admitted {} node(s) that no table has listed, which are no longer members. A \
                 listen-only node among them needs a new invitation.",
                expelled.len()
            ));
        }
        if is_administrator {
            warnings.extend(remaining_changes(&name, &omitted));
        }
        Ok(Revoked { node, warnings })
    }
}

/// Returns the name of the node `id`, which a member has found for `text` under the name `listed`.
///
/// A client looks the name up in the signed roster, so that the member cannot choose another node.
fn confirm_name(
    draft: &Draft<'_>,
    members: &Members,
    text: &str,
    id: NodeId,
    listed: &str,
) -> Result<String, Error> {
    if !draft.is_remote() {
        return Ok(listed.into());
    }
    let name = members.name(id).map_or_else(|| id.short(), String::from);
    if !identifies(text, id, &name) {
        return Err(Error::Conflict(format!(
            "the roster does not confirm that {text} is the node {}; name the node by its ID",
            id.short()
        )));
    }
    Ok(name)
}

/// Returns the nodes that `admitter` admitted with a reusable invitation, and that have never run.
/// It may have invented them, to use up the space for admissions.
fn never_seen(replica: &Replica, admitter: NodeId, listed: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let recorded = replica.members().recorded;
    let mut unseen = BTreeSet::new();
    for (signer, body) in replica.signed_bodies() {
        if let Statement::Admit(Admission {
            node, invitation, ..
        }) = body.statement
            && signer == admitter
            && !listed.contains(&node)
            && !recorded.contains_key(&node)
            && replica
                .trust()
                .invitation(invitation)
                .is_some_and(|i| i.terms.reusable)
        {
            unseen.insert(node);
        }
    }
    unseen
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
             docs/guides/administration.md."
        ));
    }
    if trust
        .invitations()
        .any(|i| i.terms.reusable && !i.members.is_empty() && i.admitted.contains(&member.id))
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
            "Its API tokens, and its settings with invalid versions, were removed: {omitted:.500}."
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
            .push("Open invitations were revoked; create new ones, with the same labels, with `peermon invite`.".into());
    }
    if open(after) > 0 {
        warnings
            .push("An administrator invitation is still open; see `peermon invite list`.".into());
    }
    warnings
}

async fn forget(admin: Admin, caller: Caller, request: Forget) -> Result<Vec<String>, Error> {
    let table = admin.cx.host.table();
    let mut nodes = table.matching(&request.node);
    nodes.retain(|node| node.state.is_gone());
    if nodes.is_empty() {
        // This changes nothing, but tells a caller without authority not to stop the node in vain.
        admin.cx.edit(&caller, &request, &Vec::new()).await?;
        let node = peermon_api::find_node(&table, &request.node)?;
        return Err(Error::Conflict(format!(
            "{} is {}; stop it first, or use `peermon nodes remove --revoke` to exclude it",
            node.record.name, node.state
        )));
    }

    if !request.without_history {
        for node in &nodes {
            require_copy(&admin, node).await?;
        }
    }

    let records = nodes.iter().map(|node| &node.record);
    let gone = records.map(|r| (r.id, r.name.to_string(), r.incarnation.0));
    admin.cx.edit(&caller, &request, &gone.collect()).await
}

/// Fails if the node's history would be missing from answers, which would no longer warn of that.
async fn require_copy(admin: &Admin, node: &peermon_model::NodeEntry) -> Result<(), Error> {
    let request = IsOnlyCopy(node.record.id);
    match admin.cx.peer_call(admin.cx.host.id(), &request).await {
        Ok(true) => Err(Error::Conflict(format!(
            "no running node has a copy of all the history of {name}; start {name} or the other stopped \
             or removed nodes, or give that history up with `peermon nodes remove {name} --delete-history`",
            name = node.record.name
        ))),
        // A daemon can be built without history.
        Ok(false) | Err(Error::NotFound(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

impl Edit for Forget {
    /// The ID, the name and the last incarnation of each node, which is 0 if it is not known.
    type Facts = Vec<(NodeId, String, u32)>;
    type Outcome = Vec<String>;

    fn edit(&self, gone: &Self::Facts, draft: &mut Draft<'_>) -> Result<Vec<String>, Error> {
        draft.require(Authority::Delegate, "remove a node")?;
        let members = draft.replica().members();
        // An incarnation is the time of a start, so the node's next one will be higher.
        let now = draft.time().as_seconds() as u32;
        let mut names = Vec::new();
        let mut removed = BTreeMap::new();
        for (id, listed, last) in gone {
            let name = confirm_name(draft, &members, &self.node, *id, listed)?;
            let last = match *last {
                0 => now,
                last if draft.is_remote() => last.min(now),
                last => last,
            };
            let expires = draft.time() + DEPARTURE_GRACE;
            draft.set_until(format!("{FORGOTTEN}{id}"), &last, Some(expires))?;
            draft.delete(format!("{ROSTER}{id}"))?;
            if let Some(entry) = members.recorded.get(id)
                && let Some(former) = former_labels::of_removal(*id, entry, draft.time())
            {
                draft.set(former_labels::key(&former), &former)?;
            }
            names.push(format!("{name} ({})", id.short()));
            removed.insert(*id, name);
        }
        drain::end_for_removed(&removed, draft)?;
        draft.describe("forget", names.join(", "));
        Ok(names)
    }
}

async fn keys(admin: Admin, _: Caller, _: ListKeys) -> Result<Vec<GossipKey>, Error> {
    Ok(admin.agent.keys())
}

async fn rotate(admin: Admin, caller: Caller, request: RotateKey) -> Result<Vec<GossipKey>, Error> {
    let fingerprint = admin.store.state().replica.gossip_key().fingerprint();
    admin.cx.edit(&caller, &request, &fingerprint).await?;

    // Wait until the gossip thread has the key.
    admin.agent.contact(Vec::new()).await?;
    Ok(admin.agent.keys())
}

impl Edit for RotateKey {
    /// The fingerprint of the current key.
    type Facts = String;
    type Outcome = ();

    fn edit(&self, fingerprint: &String, draft: &mut Draft<'_>) -> Result<(), Error> {
        draft.require(Authority::Delegate, "rotate the key")?;
        let trust = draft.trust();
        let rotation = trust.rotation(draft.random());
        draft.push(Statement::Revoke(rotation));
        draft.end_invitations(trust.invitations(), &BTreeSet::new());
        let digits = fingerprint.chars().filter(char::is_ascii_hexdigit).take(16);
        draft.describe(
            "key.rotate",
            format!("replaced key {}", String::from_iter(digits)),
        );
        Ok(())
    }
}
