//! Divides the bytes of a replica by what they are needed for.

use super::super::fleet::{Fleet, Member};
use super::site::DRAINS;
use peermon_api::statement::{FORGOTTEN, ROSTER, UNDRAIN};
use peermon_model::{NodeId, Timestamp};
use peermon_settings::{Replica, Statement, Summary};

/// The sizes of signed entries, in bytes.
#[derive(Debug, Default)]
pub(super) struct Content {
    /// Settings that are in force, and the membership of the present nodes.
    pub(super) live: usize,
    /// Tombstones.
    pub(super) deleted: usize,
    /// Silences and drains that have ended by themselves.
    pub(super) expired: usize,
    pub(super) audit: usize,
    /// Everything about nodes that are gone, except their revocations.
    pub(super) former_nodes: usize,
    pub(super) revocations: usize,
}

impl Content {
    pub(super) fn of(replica: &Replica, fleet: &Fleet, now: Timestamp) -> Content {
        // Both lists are in the order of the replica's entries.
        let entries = replica.missing_from(&Summary::default());
        assert_eq!(entries.len(), replica.bodies().count());

        let mut content = Content::default();
        for (entry, body) in entries.iter().zip(replica.bodies()) {
            let share = match &body.statement {
                Statement::Audit { .. } => &mut content.audit,
                Statement::Set { value: None, .. } => &mut content.deleted,
                Statement::Revoke(revocation) if !revocation.nodes.is_empty() => {
                    &mut content.revocations
                }
                other if is_about_former_node(other, replica, fleet) => &mut content.former_nodes,
                other if has_expired(other, now) => &mut content.expired,
                _ => &mut content.live,
            };
            *share += entry.bytes();
        }
        content
    }
}

fn is_about_former_node(statement: &Statement, replica: &Replica, fleet: &Fleet) -> bool {
    let is_former = |id: &NodeId| fleet.members.iter().map(Member::id).all(|own| own != *id);
    match statement {
        Statement::Set { key, .. } if key.starts_with(FORGOTTEN.as_str()) => true,
        Statement::Set { key, .. } if key.starts_with(ROSTER.as_str()) => {
            let id = key[ROSTER.as_str().len()..].parse();
            id.is_ok_and(|id| is_former(&id))
        }
        Statement::Set { key, .. } => {
            let name = key.strip_prefix(DRAINS);
            let name = name.or(key.strip_prefix(UNDRAIN.as_str()));
            name.is_some_and(|name| fleet.members.iter().all(|member| member.name != name))
        }
        Statement::Admit(admission) => is_former(&admission.node),
        Statement::Invite(terms) => {
            let invitation = replica.trust().invitation(terms.id);
            invitation.is_none_or(|invitation| invitation.admitted.iter().all(is_former))
        }
        Statement::Revoke(closure) => closure.invitations.values().flatten().all(is_former),
        _ => false,
    }
}

fn has_expired(statement: &Statement, now: Timestamp) -> bool {
    matches!(statement, Statement::Set { expires: Some(end), .. } if *end < now)
}
