//! Records the labels that a node had before they changed, so that queries about the past keep their answers.

use crate::State;
use peermon_api::statement::FORMER_LABELS;
use peermon_model::{FormerLabels, NodeId, RosterEntry, Snapshot, Timestamp};
use peermon_settings::Statement;
use std::collections::{BTreeMap, BTreeSet};

/// The changes that are kept. They take up to half of the roster's space.
const KEPT_MAX: usize = 3000;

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
    if ended.is_empty() {
        return Vec::new();
    }

    let known = state.replica.values(FORMER_LABELS.as_str());
    let known = BTreeSet::from_iter(known.map(|(key, _)| key.to_string()));
    let excess = (known.len() + ended.len()).saturating_sub(KEPT_MAX);
    let deleted = known.into_iter().take(excess).map(|key| (key, None));
    let added = ended
        .iter()
        .map(|one| (one.key(), Some(serde_json::json!(one))));
    let set = |(key, value)| {
        let key = format!("{FORMER_LABELS}{key}");
        state.replica.set(key, value, None, now)
    };
    deleted.chain(added).flat_map(set).collect()
}
