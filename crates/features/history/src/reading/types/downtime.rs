//! Describes when members were not running, and for which periods their history is unknown.

use peermon_api::history::UnansweredNode;
use peermon_model::{NodeEntry, Snapshot, Timestamp};
use peermon_promql::Millis;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// For each instance, the periods in which it has no data, in order of time.
pub(crate) type Gaps = BTreeMap<String, Vec<Range<Millis>>>;

/// The absence of each member that a query needs and that is not running, by the member's name.
#[derive(Default)]
pub(crate) struct Absences(BTreeMap<String, Absence>);

/// What is known about one member that is not running.
pub(crate) struct Absence {
    /// The member has not run since this time.
    pub(crate) since: Millis,
    /// The time of the member's oldest data. `None` if its holders were not asked, or have no data.
    pub(crate) first: Option<Millis>,
    /// The periods before `since` in which the member may have run, but that no copy of its log covers. Sorted.
    pub(crate) unknown: Vec<Range<Millis>>,
    pub(crate) is_off: bool,
    /// When the outage ended because the member was removed.
    pub(crate) until: Option<Millis>,
}

impl Extend<(String, Absence)> for Absences {
    fn extend<T: IntoIterator<Item = (String, Absence)>>(&mut self, absences: T) {
        self.0.extend(absences);
    }
}

impl Absences {
    pub(crate) fn new(by_name: BTreeMap<String, Absence>) -> Absences {
        Absences(by_name)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Absence> {
        self.0.get(name)
    }

    /// Lists the members that have been removed, each with the time since which it has not run.
    pub(crate) fn removed(&self) -> impl Iterator<Item = (&String, Millis)> {
        let removed = self.0.iter().filter(|(_, one)| one.until.is_some());
        removed.map(|(name, one)| (name, one.since))
    }

    /// Returns whether `name` is an ephemeral member that is off, and has not run since `time`.
    pub(crate) fn is_off_since(&self, name: &str, time: Millis) -> bool {
        self.get(name)
            .is_some_and(|one| one.is_off && one.since <= time)
    }

    /// Sets `entry.unknown` to the parts of `times`, the query's range, for which the history of the member
    /// `entry.node` is unknown.
    ///
    /// Returns whether the query should warn about the member. An ephemeral member that is off needs no warning if
    /// its history is complete.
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

/// Returns the members with these names that are not running. If a reinstalled machine has several entries with one
/// name, only the most recently live entry counts.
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
