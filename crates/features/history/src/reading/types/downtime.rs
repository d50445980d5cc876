//! Describes when members were not running, and for which periods their history is unknown.

use peermon_api::history::UnansweredNode;
use peermon_model::{NodeEntry, Snapshot, Timestamp};
use peermon_promql::Millis;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The unknown periods of each instance that has any, in order.
pub(crate) type Gaps = BTreeMap<String, Vec<Range<Millis>>>;

/// The members of one query that are not running, by name.
#[derive(Default)]
pub(crate) struct Absences(BTreeMap<String, Absence>);

/// What is known about one of them.
pub(crate) struct Absence {
    /// It has not run since this time.
    pub(crate) since: Millis,
    /// The time of its oldest data, if the copies were asked and have any.
    pub(crate) first: Option<Millis>,
    /// The earlier periods that no copy covers, in order.
    pub(crate) unknown: Vec<Range<Millis>>,
    pub(crate) is_off: bool,
}

impl Absences {
    pub(crate) fn new(by_name: BTreeMap<String, Absence>) -> Absences {
        Absences(by_name)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Absence> {
        self.0.get(name)
    }

    /// Returns whether a member is off, and has recorded nothing since `time`.
    pub(crate) fn is_off_since(&self, name: &str, time: Millis) -> bool {
        self.get(name)
            .is_some_and(|one| one.is_off && one.since <= time)
    }

    /// Adds the unknown parts of `times` to an entry. Returns whether it is worth a warning, which a member that is
    /// off is not by itself.
    pub(crate) fn explain(&self, entry: &mut UnansweredNode, times: &Range<Millis>) -> bool {
        let Some(absence) = self.get(&entry.node) else {
            return true;
        };
        let periods = absence
            .unknown
            .iter()
            .map(|one| [one.start.max(times.start), one.end.min(times.end)]);
        entry.unknown = periods
            .filter(|[start, end]| start < end)
            .map(|period| period.map(Timestamp::from_millis))
            .collect();
        !absence.is_off || !entry.unknown.is_empty()
    }
}

/// Returns the members with these names that are not running. A reinstalled machine replaces its former self.
pub(crate) fn gone<'a>(
    table: &'a Snapshot,
    names: &BTreeSet<String>,
) -> BTreeMap<String, &'a NodeEntry> {
    let mut nodes = Vec::from_iter(
        table
            .nodes
            .iter()
            .filter(|node| names.contains(node.record.name.as_str())),
    );
    nodes.sort_by_key(|node| {
        (
            node.record.name.as_str(),
            node.state.is_gone(),
            node.in_state,
        )
    });
    nodes.dedup_by_key(|node| node.record.name.as_str());
    nodes.retain(|node| node.state.is_gone());
    nodes
        .into_iter()
        .map(|node| (node.record.name.to_string(), node))
        .collect()
}
