//! Records the labels that a node had before they changed, so that queries about the past keep their answers.
//!
//! Each change is a setting at first. Older ones are packed, which takes a seventh of the space.

use crate::{Admin, State};
use peermon_api::Error;
use peermon_api::statement::{FORMER_LABELS, LABELS_KNOWN_SINCE, PACKED_LABELS, ROSTER};
use peermon_model::{FormerLabels, NodeId, PackedLabels, RosterEntry, Snapshot, Timestamp};
use peermon_settings::{Replica, Statement};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The changes that have a setting each.
const SINGLES_MAX: usize = 500;
/// The newest of those are not packed, because every query about the present would have to decode their pack.
const SINGLES_MIN: usize = 100;
/// A pack ends with the change that takes it beyond this size. A setting can have 64 KiB.
const PACK_BYTES: usize = 32 << 10;
/// The size of all packs. The members and the single changes need the other half of the roster's space.
const PACKED_BYTES_MAX: usize = 900 << 10;

/// A setting and its new value. `None` deletes it.
type Write = (String, Option<Value>);

/// Returns the statements that must accompany these `changes` of the roster.
pub(crate) fn statements(
    state: &State,
    table: &Snapshot,
    changes: &BTreeMap<NodeId, Option<RosterEntry>>,
    now: Timestamp,
) -> Vec<Statement> {
    let ended = changes.iter().filter_map(|(id, entry)| {
        let before = FormerLabels::of(*id, state.members.recorded.get(id)?, now)?;
        let entry = entry.as_ref()?;
        // A new installation continues the series of the one that it replaces.
        let after = match entry.replaced_by {
            Some(successor) => table.node(&successor)?.record.target_labels().to_map(),
            None => FormerLabels::of(*id, entry, now)?.labels,
        };
        (before.labels != after).then_some(before)
    });
    let ended = Vec::from_iter(ended);

    let writes = if ended.len() > SINGLES_MAX - SINGLES_MIN {
        pack(&ended)
    } else {
        let single = |one: &FormerLabels| (key(one), Some(json!(one)));
        ended.iter().map(single).collect()
    };
    to_statements(&state.replica, writes, now)
}

/// Returns what to record when the node `id` leaves the roster. Even without labels, it says when its last outage ended.
pub(crate) fn of_removal(id: NodeId, entry: &RosterEntry, now: Timestamp) -> Option<FormerLabels> {
    // The labels of a replaced installation have already been recorded, if they differ.
    FormerLabels::of(id, entry, now).filter(|_| entry.replaced_by.is_none())
}

/// Returns the statements that take revoked nodes off the roster, and keep their labels. They are no part of the
/// revocation, which must succeed even if the roster is full.
pub(crate) fn of_revoked(replica: &Replica, now: Timestamp) -> Vec<Statement> {
    let mut statements = Vec::new();
    for id in replica.trust().revoked().keys() {
        let entry_key = format!("{ROSTER}{id}");
        let Some(text) = replica.value(&entry_key) else {
            continue;
        };
        let entry = serde_json::from_str(text).ok();
        if let Some(former) = entry.and_then(|entry| of_removal(*id, &entry, now)) {
            statements.extend(replica.set(key(&former), Some(json!(former)), None, now));
        }
        statements.extend(replica.set(entry_key, None, None, now));
    }
    statements
}

/// Returns the key of the setting for one change.
pub(crate) fn key(change: &FormerLabels) -> String {
    format!("{FORMER_LABELS}{}", change.key())
}

/// Returns whether [`shrink`] has anything to do.
pub(crate) fn can_shrink(replica: &Replica) -> bool {
    Records::of(replica).next_step().is_some()
}

/// Packs the oldest changes if there are too many, or else drops the oldest pack if those take too much space.
pub(crate) async fn shrink(admin: &Admin) -> Result<(), Error> {
    let step = Records::of(&admin.store.state().replica).next_step();
    // Nothing is deleted until its replacement has been accepted.
    for writes in step.into_iter().flatten() {
        let now = peermon_runtime::now();
        let statements = to_statements(&admin.store.state().replica, writes, now);
        admin.store.maintain(statements).await?;
    }
    Ok(())
}

/// The settings about former labels. Each list has the ends of the keys and the JSON, oldest first.
struct Records<'a> {
    singles: Vec<(&'a str, &'a str)>,
    packs: Vec<(&'a str, &'a str)>,
    known_since: Option<&'a str>,
}

impl<'a> Records<'a> {
    fn of(replica: &'a Replica) -> Records<'a> {
        Records {
            singles: replica.values(FORMER_LABELS.as_str()).collect(),
            packs: replica.values(PACKED_LABELS.as_str()).collect(),
            known_since: replica.value(LABELS_KNOWN_SINCE.as_str()),
        }
    }

    /// Returns the settings to add, and then those to delete.
    fn next_step(&self) -> Option<[Vec<Write>; 2]> {
        if self.packs.iter().map(|(_, text)| text.len()).sum::<usize>() > PACKED_BYTES_MAX {
            let (name, text) = self.packs[0];
            let dropped = serde_json::from_str::<PackedLabels>(text).unwrap_or_default();
            let known = self.known_since.map(serde_json::from_str::<Timestamp>);
            let since = dropped
                .end()
                .max(known.and_then(Result::ok).unwrap_or_default());
            return Some([
                vec![(LABELS_KNOWN_SINCE.to_string(), Some(json!(since)))],
                vec![(format!("{PACKED_LABELS}{name}"), None)],
            ]);
        }
        if self.singles.len() <= SINGLES_MAX {
            return None;
        }

        let oldest = &self.singles[..SINGLES_MAX - SINGLES_MIN];
        let changes = oldest
            .iter()
            .flat_map(|(_, text)| serde_json::from_str(text));
        let delete = |(name, _): &(&str, &str)| (format!("{FORMER_LABELS}{name}"), None);
        Some([
            pack(&Vec::from_iter(changes)),
            oldest.iter().map(delete).collect(),
        ])
    }
}

fn pack(changes: &[FormerLabels]) -> Vec<Write> {
    let mut packs = Vec::new();
    let mut open = PackedLabels::default();
    let mut bytes = 0;
    for (index, change) in changes.iter().enumerate() {
        bytes += open.push(change);
        if bytes > PACK_BYTES || index + 1 == changes.len() {
            packs.push(std::mem::take(&mut open));
            bytes = 0;
        }
    }

    let write = |pack: PackedLabels| {
        let value = json!(pack);
        // Two administrator nodes can pack different changes that end at the same time.
        let digest = peermon_trust::digest64(value.to_string().as_bytes());
        let end = FormerLabels::first_key(pack.end());
        (format!("{PACKED_LABELS}{end}-{digest:016x}"), Some(value))
    };
    packs.into_iter().map(write).collect()
}

fn to_statements(replica: &Replica, writes: Vec<Write>, now: Timestamp) -> Vec<Statement> {
    let set = |(key, value)| replica.set(key, value, None, now);
    writes.into_iter().flat_map(set).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    type Settings = BTreeMap<String, String>;

    fn change(number: usize) -> FormerLabels {
        let node = number % 250;
        FormerLabels {
            id: NodeId([node as u8; 32]),
            name: format!("node-{node}"),
            until: Timestamp::from_millis(1_800_000_000_000 + number as i64 * 60_001),
            labels: [("rack".into(), format!("r{}", number % 20))].into(),
        }
    }

    fn records(settings: &Settings) -> Records<'_> {
        let list = |prefix: &str| {
            let all = settings.iter();
            all.filter_map(|(key, text)| Some((key.strip_prefix(prefix)?, text.as_str())))
                .collect()
        };
        Records {
            singles: list(FORMER_LABELS.as_str()),
            packs: list(PACKED_LABELS.as_str()),
            known_since: settings
                .get(LABELS_KNOWN_SINCE.as_str())
                .map(String::as_str),
        }
    }

    fn record(settings: &mut Settings, numbers: std::ops::Range<usize>) {
        settings.extend(
            numbers
                .map(change)
                .map(|one| (key(&one), json!(one).to_string())),
        );
        while let Some(step) = records(settings).next_step() {
            for (key, value) in step.into_iter().flatten() {
                match value {
                    Some(value) => settings.insert(key, value.to_string()),
                    None => settings.remove(&key),
                };
            }
        }
    }

    /// Checks that the settings have each of `count` changes after the time since which they claim to know all.
    fn check(settings: &Settings, count: usize) -> Timestamp {
        let records = records(settings);
        let since = records.known_since.map(serde_json::from_str);
        let since = since.map_or(Timestamp(0), |time| time.expect("a time"));
        let mut expected = (0..count).map(change).filter(|one| one.until > since);
        for (_, text) in records.packs {
            assert!(text.len() < 64 << 10);
            let pack: PackedLabels = serde_json::from_str(text).expect("a pack");
            for found in pack.changes() {
                assert_eq!(found, expected.next().expect("a change").as_change());
            }
        }
        assert_eq!(records.singles.len(), expected.count());
        assert!(records.singles.len() <= SINGLES_MAX);
        since
    }

    #[test]
    fn changes_are_packed_and_only_dropped_with_a_record_of_that() {
        let mut settings = Settings::new();
        record(&mut settings, 0..15_000);
        assert_eq!(check(&settings, 15_000), Timestamp(0));

        record(&mut settings, 15_000..20_000);
        assert!(check(&settings, 20_000) > Timestamp(0));
        let packs = records(&settings).packs;
        assert!(packs.iter().map(|(_, text)| text.len()).sum::<usize>() <= PACKED_BYTES_MAX);
    }

    #[test]
    fn format_of_a_pack_is_frozen() {
        let text = r#"{"changes":[[72340172838076673,"node-1",1800000060001,0]],"labels":[{"rack":"r1"}]}"#;
        let pack: PackedLabels = serde_json::from_str(text).expect("a pack");
        assert_eq!(Vec::from_iter(pack.changes()), [change(1).as_change()]);
    }
}
