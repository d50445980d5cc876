//! Chooses where a new silence is stored. `alert silence` and `drain --silence` both create them.

use crate::{Draft, NodeSetting};
use peermon_api::Error;
use peermon_api::statement::{SILENCE_PREFIX, SettingKey};
use peermon_model::{NodeId, Timestamp};
use serde::Deserialize;
use std::collections::BTreeSet;

/// Silences that have not ended. Each is compared with every alert.
const SILENCES_MAX: usize = 500;
const SILENCES: SettingKey<Lifetime> = SettingKey::new(SILENCE_PREFIX);
const OWN_SILENCES: SettingKey<Lifetime> = SettingKey::new(NodeSetting::SILENCE_PREFIX);

/// The place of a new silence in the settings.
#[derive(Debug)]
pub struct SilencePlace {
    /// The key of the setting.
    pub key: String,
    /// The ID that users see.
    pub id: String,
    /// The node that silences itself, if it does so without an administrator.
    pub member: Option<NodeId>,
}

/// The part of a stored silence that says whether it still takes a place.
#[derive(Deserialize)]
struct Lifetime {
    until: Timestamp,
}

impl SilencePlace {
    /// Finds a place for a silence of these nodes.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooMany`] if the cluster or the member has no room for another silence.
    pub fn find(nodes: &BTreeSet<String>, draft: &mut Draft<'_>) -> Result<SilencePlace, Error> {
        let terms = draft.terms();
        if !draft.is_administrator() && nodes.iter().eq([terms.node_name.as_str()]) {
            let slot = free_slot(draft)?;
            return Ok(SilencePlace {
                key: NodeSetting::Silence(slot).key(terms.node),
                id: NodeSetting::silence_id(terms.node, slot),
                member: Some(terms.node),
            });
        }

        check_limit(draft)?;
        let id = NodeId(draft.random()).short();
        Ok(SilencePlace {
            key: format!("{SILENCES}{id}"),
            id,
            member: None,
        })
    }
}

/// Returns a place among this node's own settings, which need no administrator.
fn free_slot(draft: &Draft<'_>) -> Result<u8, Error> {
    let is_free = |slot: &u8| {
        let old = draft.get(OWN_SILENCES, &format!("{}/{slot}", draft.terms().node));
        old.is_none_or(|old| old.until < draft.time())
    };
    (0..NodeSetting::SILENCES).find(is_free).ok_or_else(|| {
        Error::TooMany(format!(
            "a node can have {} silences of its own; end one with `peermon alert silence remove`, \
             or pass --admin-key",
            NodeSetting::SILENCES
        ))
    })
}

/// Silences that have ended do not count. They are compacted away.
fn check_limit(draft: &Draft<'_>) -> Result<(), Error> {
    let silences = draft.list(SILENCES).into_values();
    if silences.filter(|s| s.until >= draft.time()).count() >= SILENCES_MAX {
        return Err(Error::TooMany(format!(
            "the limit is {SILENCES_MAX} silences; remove some first"
        )));
    }
    Ok(())
}
