//! Derives the administrators who are people.
//!
//! People are ordered by rank, after the root key. Each can appoint and revoke only those after it,
//! so two people cannot revoke each other, and the result does not depend on timestamps.

use crate::entry::Entry;
use crate::{Revocation, Statement};
use peermon_model::{NodeId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The start of the author of every statement that a person signs, and of no other.
const AUTHOR_PREFIX: &str = "admin:";
const NAME_BYTES_MAX: usize = 64;

/// A person who is or was an administrator.
#[derive(Clone, Debug)]
pub struct Person {
    /// The public key.
    pub key: NodeId,
    /// The name in the audit log.
    pub name: String,
    /// The order of appointment.
    pub rank: u32,
    /// The key that signed the appointment.
    pub sponsor: NodeId,
    /// The author of the appointment.
    pub added_by: String,
    /// The time of the appointment.
    pub added: Timestamp,
    /// Whether the key was revoked.
    pub revoked: bool,
}

impl Person {
    /// The name of a client that signs with the root secret.
    pub const ROOT_NAME: &str = "root";

    /// Returns whether this person can revoke `other`.
    pub fn outranks(&self, other: &Person) -> bool {
        self.position() < other.position()
    }

    fn position(&self) -> (u32, NodeId) {
        (self.rank, self.key)
    }

    fn is_author_of(&self, entry: &Entry) -> bool {
        let author = entry.body.author.strip_prefix(AUTHOR_PREFIX);
        let name = author.and_then(|author| author.split_once('@'));
        name.is_some_and(|(name, _)| name == self.name)
    }
}

/// Returns whether `name` has 1 to 64 letters, digits, dots, dashes or underscores, and is not
/// [`Person::ROOT_NAME`].
pub fn is_person_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.chars().all(is_allowed)
        && name != Person::ROOT_NAME
}

/// Returns whether an entry's author claims to be a person.
pub(crate) fn names_person(entry: &Entry) -> bool {
    entry.body.author.starts_with(AUTHOR_PREFIX)
}

/// The revocations of each key.
#[derive(Default)]
pub(crate) struct Revocations<'a>(BTreeMap<NodeId, Vec<&'a Revocation>>);

impl<'a> Revocations<'a> {
    pub(crate) fn add(&mut self, key: NodeId, revocation: &'a Revocation) {
        self.0.entry(key).or_default().push(revocation);
    }

    pub(crate) fn contains(&self, key: NodeId) -> bool {
        self.0.contains_key(&key)
    }

    /// Returns whether the signer is not revoked, or a revocation keeps this entry.
    pub(crate) fn allow(&self, entry: &Entry) -> bool {
        self.0.get(&entry.signer).is_none_or(|revocations| {
            let id = entry.hash.into();
            revocations.iter().any(|r| r.kept.contains(&id))
        })
    }
}

/// Returns all people, and the positions of the valid entries that they or the root key signed.
///
/// Signatures are assumed to be valid. An entry comes after the one that gives it authority.
pub(crate) fn evaluate(
    cluster: NodeId,
    entries: &[Arc<Entry>],
    by_signer: &BTreeMap<NodeId, Vec<usize>>,
) -> (BTreeMap<NodeId, Person>, Vec<usize>) {
    let mut people = BTreeMap::new();
    let mut valid = Vec::new();
    let mut revocations = Revocations::default();
    // The hash decides between two appointments of one key.
    let mut appointed = BTreeMap::new();
    let mut done = BTreeSet::from([cluster]);

    let mut signer: Option<Person> = None;
    loop {
        let key = signer.as_ref().map_or(cluster, |person| person.key);
        let rank = signer.as_ref().map_or(0, |person| person.rank);
        for &index in by_signer.get(&key).into_iter().flatten() {
            let entry = &*entries[index];
            let is_author = signer.as_ref().is_none_or(|p| p.is_author_of(entry));
            if !is_author || !revocations.allow(entry) {
                continue;
            }

            match &entry.body.statement {
                Statement::Admit(_) => continue,
                Statement::Appoint(terms) if terms.rank <= rank => continue,
                Statement::Appoint(terms) if !is_person_name(&terms.name) => continue,
                Statement::Appoint(terms) => {
                    let person = Person {
                        key: terms.key,
                        name: terms.name.clone(),
                        rank: terms.rank,
                        sponsor: key,
                        added_by: entry.body.author.clone(),
                        added: entry.body.time,
                        revoked: false,
                    };
                    appointed.insert((person.position(), entry.hash), person);
                }
                Statement::Revoke(revocation) => {
                    for &junior in revocation.people.keys().filter(|k| !done.contains(k)) {
                        revocations.add(junior, revocation);
                    }
                }
                _ => {}
            }
            valid.push(index);
        }

        // Everyone who can revoke the next person has now been evaluated.
        let mut waiting = std::iter::from_fn(|| appointed.pop_first());
        let Some((_, mut next)) = waiting.find(|(_, person)| done.insert(person.key)) else {
            return (people, valid);
        };
        next.revoked = revocations.contains(next.key);
        people.insert(next.key, next.clone());
        signer = Some(next);
    }
}
