//! The members of this node's zone, remembered across restarts.
//!
//! The cluster table is kept only in memory. After a power failure, no table would list a node
//! that failed to boot, and no alert would report it.

use crate::moment::{Moment, is_live};
use peermon_model::{Facts, MemberState, NodeEntry, NodeId, Record, Timestamp, Vitals};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Time for the other nodes to boot, after this one has started.
const BOOT_GRACE: Duration = Duration::from_mins(1);
/// As long as the table keeps a node that is down, by default.
const RETENTION: Duration = Duration::from_hours(24);
/// Times are rounded down to this, so that the roster rarely needs saving.
const RESOLUTION: Duration = Duration::from_hours(4);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Roster(BTreeMap<String, Member>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Member {
    id: NodeId,
    last_listed: Timestamp,
    /// Whether the table has listed the node since this daemon started.
    #[serde(skip)]
    was_listed: bool,
}

impl Roster {
    /// Follows the table, and returns whether anything changed.
    pub(crate) fn update(&mut self, moment: &Moment<'_>, removed: &BTreeSet<NodeId>) -> bool {
        let listed = moment.members_by_name();
        let is_missing = |(name, member): &(&String, &Member)| {
            !(member.was_listed
                || listed.contains_key(name.as_str())
                || removed.contains(&member.id))
                && moment.table.node(&member.id).is_none()
                && moment.wall.since(member.last_listed) < RETENTION
        };
        let mut members: BTreeMap<_, _> = self
            .0
            .iter()
            .filter(is_missing)
            .map(|(name, member)| (name.clone(), member.clone()))
            .collect();

        let zone = moment
            .table
            .node(&moment.table.me)
            .map(|me| &me.record.zone);
        let last_listed = Timestamp(moment.wall.0 - moment.wall.0 % RESOLUTION.as_micros() as i64);
        for (name, node) in listed {
            let is_expected = node.state != MemberState::Left
                && !node.hidden
                && !node
                    .record
                    .extensions
                    .contains_key(&peermon_model::Extension::DRAINED);
            if is_expected && node.record.id != moment.table.me && Some(&node.record.zone) == zone {
                members.insert(
                    name.into(),
                    Member {
                        id: node.record.id,
                        last_listed,
                        was_listed: true,
                    },
                );
            }
        }
        std::mem::replace(&mut self.0, members) != self.0
    }

    /// Returns table entries for the members that have not reappeared, as nodes that are down.
    pub(crate) fn missing(&self, moment: &Moment<'_>, uptime: Duration) -> Vec<NodeEntry> {
        // A node that is alone cannot tell whether the others are down.
        let is_alone = self.0.len() > 1
            && moment
                .members()
                .filter(|node| is_live(node))
                .nth(1)
                .is_none();
        let Some(me) = moment
            .table
            .node(&moment.table.me)
            .filter(|_| uptime >= BOOT_GRACE && !is_alone)
        else {
            return Vec::new();
        };

        let missing = self.0.iter().filter(|(_, member)| !member.was_listed);
        let entries = missing.filter_map(|(name, member)| {
            let record = Record {
                id: member.id,
                name: name.parse().ok()?,
                facts: Facts::default(),
                notices: Vec::new(),
                ..Record::clone(&me.record)
            };
            Some(NodeEntry {
                record: Arc::new(record),
                state: MemberState::Down,
                vitals: Vitals::default(),
                age: None,
                in_state: uptime,
                ..me.clone()
            })
        });
        entries.collect()
    }
}
