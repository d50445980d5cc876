//! Adds, lists and revokes the administrators who are people.

use crate::api::{
    AddAdministrator, AddedAdministrator, AdministratorView, ListAdministrators, MemberRole,
    RevokeAdministrator, Revoked,
};
use crate::{Admin, members, random};
use peermon_api::signing::{AdministratorCount, CountAdministrators};
use peermon_api::{Caller, Error};
use peermon_model::NodeId;
use peermon_runtime::is_live;
use peermon_settings::{Appointment, Person, Revocation, Statement, Trust, is_person_name};

pub(crate) fn start(admin: &Admin) {
    admin.cx.router.call(admin, add);
    admin.cx.router.call(admin, list);
    admin.cx.router.call(admin, revoke);
    admin.cx.router.peer_call(admin, count);
}

async fn add(
    admin: Admin,
    caller: Caller,
    AddAdministrator {
        name,
        key,
        rank_min,
    }: AddAdministrator,
) -> Result<AddedAdministrator, Error> {
    let mut transaction = admin.store.begin(&caller).await?;
    transaction.require_person_or_root()?;
    if !is_person_name(&name) {
        return Err(Error::BadRequest(
            "the name must be 1 to 64 letters, digits, dots, dashes or underscores, and not \"root\""
                .into(),
        ));
    }

    let cluster = transaction.state.replica.cluster();
    let trust = transaction.state.replica.trust();
    if current(trust).any(|person| person.name == name) {
        return Err(Error::Conflict(format!(
            "{name} is already an administrator; choose another name, or replace a lost key by \
             running `peermon admin remove {name}` first"
        )));
    }
    if key == cluster || trust.people().any(|person| person.key == key) {
        return Err(Error::Conflict(
            "this key has been used before; generate a new one".into(),
        ));
    }

    let last = current(trust).map(|person| person.rank).max();
    let detail = format!("{name} ({})", key.short());
    transaction.push(Statement::Appoint(Appointment {
        key,
        name: name.clone(),
        rank: last.unwrap_or(0).saturating_add(1).max(rank_min),
    }));
    transaction.commit("admin.add", detail).await?;
    Ok(AddedAdministrator {
        name,
        id: key,
        cluster,
    })
}

async fn list(
    admin: Admin,
    _: Caller,
    _: ListAdministrators,
) -> Result<Vec<AdministratorView>, Error> {
    let state = admin.store.state();
    let mut people: Vec<_> = state.replica.trust().people().collect();
    people.sort_by_key(|person| (person.rank, person.key));

    let view = |person: &Person| AdministratorView {
        name: person.name.clone(),
        id: person.key,
        added_by: person.added_by.clone(),
        added: person.added,
        revoked: person.revoked,
    };
    Ok(people.into_iter().map(view).collect())
}

async fn revoke(
    admin: Admin,
    caller: Caller,
    request: RevokeAdministrator,
) -> Result<Revoked, Error> {
    let mut transaction = admin.store.begin(&caller).await?;
    transaction.require_person_or_root()?;
    let state = transaction.state.clone();
    let trust = state.replica.trust();

    let person = find(trust, &request.name)?;
    let name = &person.name;
    let signer = trust.person(transaction.signer());
    if signer.is_some_and(|signer| !signer.outranks(person)) {
        return Err(Error::Forbidden(format!(
            "only an administrator above {name} in `peermon admin list`, or the root secret, can \
             revoke that key; run the command on the first node, or pass a backup of its \
             cluster.keys as --admin-key"
        )));
    }

    // The person has seen parts of the gossip key, in the statements that it signed.
    let (kept, omitted) = state.replica.kept(person.key, transaction.time);
    transaction.push(Statement::Revoke(Revocation {
        people: [(person.key, name.clone())].into(),
        kept,
        ..trust.rotation(random())
    }));
    let label = format!("{name} ({})", person.key.short());
    transaction.commit("admin.revoke", label.clone()).await?;

    let mut warnings = members::remaining_changes(name, &omitted);
    let appointed = current(trust).filter(|other| other.sponsor == person.key);
    let appointed: Vec<_> = appointed.map(|other| other.name.as_str()).collect();
    if !appointed.is_empty() {
        let appointed = appointed.join(", ");
        warnings.push(format!(
            "{name} added these administrators, whose keys remain valid: {appointed}."
        ));
    }
    let after = admin.store.state();
    warnings.extend(members::closed_invitations(trust, after.replica.trust()));
    Ok(Revoked {
        node: label,
        warnings,
    })
}

async fn count(
    admin: Admin,
    _: NodeId,
    _: CountAdministrators,
) -> Result<AdministratorCount, Error> {
    let table = admin.cx.host.table();
    let mut nodes = members::members(&admin);
    nodes.retain(|node| {
        matches!(node.role, MemberRole::Root | MemberRole::Admin)
            && table.node(&node.id).is_some_and(is_live)
    });
    Ok(AdministratorCount {
        people: current(admin.store.state().replica.trust()).count(),
        nodes: nodes.len(),
    })
}

fn current(trust: &Trust) -> impl Iterator<Item = &Person> {
    trust.people().filter(|person| !person.revoked)
}

/// Looks up a person by name or ID. Two partitions can each have added one with the same name.
fn find<'a>(trust: &'a Trust, text: &str) -> Result<&'a Person, Error> {
    let found: Vec<_> = current(trust)
        .filter(|person| crate::api::identifies(text, person.key, &person.name))
        .collect();
    match found[..] {
        [person] => Ok(person),
        [] => Err(Error::NotFound(format!(
            "no current administrator matches {text:?}; see `peermon admin list`"
        ))),
        _ => Err(Error::Ambiguous(format!(
            "{} administrators match {text:?}; select one by its ID in `peermon admin list`",
            found.len()
        ))),
    }
}
