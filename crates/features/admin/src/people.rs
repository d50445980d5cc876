//! Adds, lists and revokes the administrators who are people.

use crate::api::{
    AddAdministrator, AddedAdministrator, AdministratorView, ListAdministrators, MemberRole,
    RevokeAdministrator, Revoked,
};
use crate::{Admin, members};
use peermon_api::signing::{AdministratorCount, CountAdministrators};
use peermon_api::{Caller, Error};
use peermon_model::NodeId;
use peermon_runtime::is_live;
use peermon_settings::{
    Appointment, Authority, Draft, Edit, Person, Revocation, Statement, Trust, is_person_name,
};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) fn start(admin: &Admin) {
    admin.cx.router.call(admin, add);
    admin.cx.router.call(admin, list);
    admin.cx.router.call(admin, revoke);
    admin.cx.router.peer_call(admin, count);
}

async fn add(
    admin: Admin,
    caller: Caller,
    request: AddAdministrator,
) -> Result<AddedAdministrator, Error> {
    admin.cx.edit(&caller, &request, &()).await
}

impl Edit for AddAdministrator {
    type Facts = ();
    type Outcome = AddedAdministrator;

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<AddedAdministrator, Error> {
        draft.require(Authority::Person, "add an administrator")?;
        let AddAdministrator {
            name,
            key,
            rank_min,
        } = self.clone();
        if !is_person_name(&name) {
            return Err(Error::BadRequest(
                "the name must be 1 to 64 letters, digits, dots, dashes or underscores, and not \
                 \"root\""
                    .into(),
            ));
        }

        let cluster = draft.replica().cluster();
        let trust = draft.trust();
        if current(trust).any(|person| person.name == name) {
            return Err(Error::Conflict(format!(
                "{name} is already an administrator; choose another name, or replace a lost key by \
                 running `peermon access admin remove {name}` first"
            )));
        }
        if key == cluster || trust.people().any(|person| person.key == key) {
            return Err(Error::Conflict(
                "this key has been used before; generate a new one".into(),
            ));
        }

        let last = current(trust).map(|person| person.rank).max();
        draft.describe("admin.add", format!("{name} ({})", key.short()));
        draft.push(Statement::Appoint(Appointment {
            key,
            name: name.clone(),
            rank: last.unwrap_or(0).saturating_add(1).max(rank_min),
        }));
        Ok(AddedAdministrator {
            name,
            id: key,
            cluster,
        })
    }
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
    let before = admin.store.state();
    let mut revoked = admin.cx.edit(&caller, &request, &()).await?;
    let after = admin.store.state();
    revoked.warnings.extend(members::closed_invitations(
        before.replica.trust(),
        after.replica.trust(),
    ));
    revoked
        .warnings
        .extend(crate::secrets::to_change(&admin, &request.name, |_, _| {
            true
        }));
    Ok(revoked)
}

impl Edit for RevokeAdministrator {
    type Facts = ();
    type Outcome = Revoked;

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<Revoked, Error> {
        draft.require(Authority::Person, "revoke an administrator")?;
        let trust = draft.trust();
        let person = find(trust, &self.name)?;
        let name = &person.name;
        let signer = trust.person(draft.terms().signer);
        if signer.is_some_and(|signer| !signer.outranks(person)) {
            return Err(Error::Forbidden(format!(
                "only an administrator above {name} in `peermon access admin list`, or the root secret, \
                 can revoke that key; run the command on the first node, or pass a backup of its \
                 cluster.keys as --admin-key"
            )));
        }

        let added = added_by(trust, person.key);
        let mut people = BTreeMap::from([(person.key, name.clone())]);
        if !self.keep_added {
            people.extend(added.iter().map(|other| (other.key, other.name.clone())));
        }
        let keys = people.keys().copied().collect();
        let (kept, omitted) = draft.replica().kept(&keys, &BTreeSet::new(), draft.time());
        // The person has seen the gossip key, in the settings.
        let rotation = trust.rotation(draft.random());
        draft.push(Statement::Revoke(Revocation {
            people,
            kept,
            ..rotation
        }));
        draft.end_invitations(trust.invitations(), &BTreeSet::new());
        let label = format!("{name} ({})", person.key.short());
        draft.describe("admin.revoke", label.clone());

        let mut warnings = members::remaining_changes(name, &omitted);
        if !added.is_empty() {
            let added = Vec::from_iter(added.iter().map(|other| other.name.as_str())).join(", ");
            let fate = if self.keep_added {
                "remain valid"
            } else {
                "were revoked too"
            };
            warnings.push(format!(
                "{name} added these administrators, whose keys {fate}: {added}."
            ));
        }
        let author = format!(
            "{}@",
            peermon_model::Principal::Administrator(name.as_str().into())
        );
        let invited = trust
            .invitations()
            .filter(|i| i.terms.admin && i.author.starts_with(&author));
        let nodes = Vec::from_iter(invited.flat_map(|i| i.members.values().map(String::as_str)));
        if !nodes.is_empty() {
            warnings.push(format!(
                "{name} invited these administrator nodes, on which root can still change the \
                 cluster: {}. Revoke those that {name} controls with `peermon nodes remove --revoke`.",
                nodes.join(", ")
            ));
        }
        Ok(Revoked {
            node: label,
            warnings,
        })
    }
}

/// Returns the current administrators that `sponsor` added, directly or through others.
fn added_by(trust: &Trust, sponsor: NodeId) -> Vec<&Person> {
    let mut by_rank = Vec::from_iter(current(trust));
    by_rank.sort_by_key(|person| person.rank);
    let mut sponsors = BTreeSet::from([sponsor]);
    by_rank.retain(|person| sponsors.contains(&person.sponsor) && sponsors.insert(person.key));
    by_rank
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
            "no current administrator matches {text:?}; see `peermon access admin list`"
        ))),
        _ => Err(Error::Ambiguous(format!(
            "{} administrators match {text:?}; select one by its ID in `peermon access admin list`",
            found.len()
        ))),
    }
}
