//! The names that were registered on this node, which stay with their owners between instances.

use crate::ownership::{Claim, Reservation};
use crate::validate::RESERVATIONS_MAX;
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_api::codec::from_stored_json;
use peermon_model::Timestamp;
use peermon_runtime::{blocking, now, write_durably};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FILE: &str = "service-names.json";
/// The least time for which a name is kept after its last registration. It covers a repair.
const HOLD_TIME: Duration = Duration::from_hours(7 * 24);
/// A reservation is extended by this much more, so that renewals change it only once in this time.
const EXTENSION_INTERVAL: Duration = Duration::from_hours(24);

/// This node's reservations, and their file.
pub(crate) struct Reservations {
    path: PathBuf,
    names: Mutex<Names>,
    /// Locked during a write of the file.
    writing: tokio::sync::Mutex<()>,
}

impl Reservations {
    pub(crate) fn open(state_dir: &Path) -> Reservations {
        let path = state_dir.join(FILE);
        let names = std::fs::read(&path).and_then(|bytes| Names::decode(&bytes));
        if let Err(error) = &names
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot read {FILE}; names without an instance are free");
        }
        Reservations {
            path,
            names: Mutex::new(names.unwrap_or_default()),
            writing: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn list(&self) -> Vec<Reservation> {
        self.names.lock().list(now())
    }

    /// Reserves the name of an instance that has been accepted. Returns whether that is a change.
    pub(crate) fn hold(&self, claim: Claim<'_>) -> bool {
        self.names.lock().hold(now(), claim)
    }

    /// Ends the reservation of `name`, if it is that of `owner`. `None` stands for any owner.
    pub(crate) fn release(&self, name: &str, owner: Option<&str>) {
        self.names.lock().0.retain(|_, one| !one.is(name, owner));
    }

    pub(crate) async fn save(&self) -> Result<(), Error> {
        let _writing = self.writing.lock().await;
        let list = self.list();
        let path = self.path.clone();
        let written = blocking(move || write_durably(&path, &serde_json::to_vec(&list)?)).await?;
        written.map_err(|error| Error::Unavailable(format!("cannot write {FILE}: {error}")))
    }
}

#[derive(Default)]
struct Names(BTreeMap<String, Reservation>);

impl Names {
    fn decode(bytes: &[u8]) -> io::Result<Names> {
        let saved = from_stored_json::<Vec<Reservation>>(bytes)?.into_iter();
        Ok(Names(saved.map(|one| (one.name.clone(), one)).collect()))
    }

    fn list(&self, now: Timestamp) -> Vec<Reservation> {
        let current = self.0.values().filter(|one| now < one.until);
        current.cloned().collect()
    }

    fn hold(&mut self, now: Timestamp, claim: Claim<'_>) -> bool {
        let suffices = |old: &Reservation| {
            old.claim().has_same_owner(claim)
                && (old.by_admin || !claim.by_admin)
                && old.until >= now + HOLD_TIME
        };
        if self.0.get(claim.name).is_some_and(suffices) {
            return false;
        }

        self.0
            .retain(|name, one| now < one.until && name != claim.name);
        if self.0.len() >= RESERVATIONS_MAX {
            self.drop_one();
        }
        let reservation = Reservation {
            name: claim.name.into(),
            owner: claim.owner.into(),
            by_admin: claim.by_admin,
            since: claim.since,
            until: now + HOLD_TIME + EXTENSION_INTERVAL,
        };
        self.0.insert(claim.name.into(), reservation);
        true
    }

    /// Drops the oldest name of the owner who has the most, so that nobody can push out another's few.
    fn drop_one(&mut self) {
        let mut counts = BTreeMap::<&str, usize>::new();
        for one in self.0.values() {
            *counts.entry(&one.owner).or_default() += 1;
        }
        let all = self.0.values();
        let chosen = all.max_by_key(|one| (counts[&*one.owner], Reverse(one.until)));
        if let Some(name) = chosen.map(|one| one.name.clone()) {
            self.0.remove(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(number: u64) -> Timestamp {
        Timestamp::from_seconds(1.8e9) + Duration::from_hours(number)
    }

    fn claim<'a>(name: &'a str, owner: &'a str) -> Claim<'a> {
        Claim {
            name,
            owner,
            by_admin: owner == "root",
            since: Some(hour(0)),
        }
    }

    #[test]
    fn name_is_held_for_a_week_after_its_last_renewal_with_one_change_a_day() {
        let mut names = Names::default();
        let changes = (0..=60).filter(|number| names.hold(hour(*number), claim("web", "ada")));
        assert_eq!(Vec::from_iter(changes), [0, 25, 50]);
        assert_eq!(names.list(hour(60 + 7 * 24)).len(), 1);
        assert_eq!(names.list(hour(60 + 8 * 24)), []);
    }

    #[test]
    fn flood_of_names_replaces_only_those_of_its_owner() {
        let mut names = Names::default();
        names.hold(hour(0), claim("web", "ada"));
        for number in 0..RESERVATIONS_MAX + 10 {
            names.hold(hour(1), claim(&format!("flood-{number}"), "bob"));
        }
        assert_eq!(names.0.len(), RESERVATIONS_MAX);
        assert_eq!(names.0["web"].owner, "ada");
    }

    #[test]
    fn frozen_file_is_read_whole() -> io::Result<()> {
        let file = include_bytes!("../../../peermon/tests/frozen/service-names-1.1.json");
        let mut names = Names::default();
        names.hold(hour(0), claim("db", "root"));
        names.hold(hour(1), claim("web", "ada"));
        assert_eq!(Names::decode(file)?.0, names.0);
        assert_eq!(serde_json::to_vec(&names.list(hour(1)))?, file);
        Ok(())
    }
}
