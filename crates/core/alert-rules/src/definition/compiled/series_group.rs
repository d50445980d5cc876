//! Divides the series of a rule into groups that can be evaluated on different nodes.

use super::CompiledRule;
use peermon_model::LabelSet;
use std::collections::BTreeSet;

/// A set of series that a rule can evaluate independently of all other series. For `x > 5`, each instance and job is a
/// group. A rule that spans instances, such as `sum(x) > 5`, has one group with an empty instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeriesGroup {
    pub(crate) instance: String,
    /// The job of the series, or `None` if the rule combines jobs.
    pub(crate) job: Option<String>,
}

/// The series groups that one evaluation of a rule is about.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupFilter {
    /// All series groups except the listed groups.
    Except(BTreeSet<SeriesGroup>),
    /// Only the listed series groups.
    Only(BTreeSet<SeriesGroup>),
}

impl GroupFilter {
    /// All series groups.
    pub const ALL: GroupFilter = GroupFilter::Except(BTreeSet::new());

    /// Returns whether the filter includes the series group of the result with `labels`.
    pub fn includes(&self, rule: &CompiledRule, labels: &LabelSet) -> bool {
        match self {
            GroupFilter::Except(groups) => {
                groups.is_empty() || !groups.contains(&rule.series_group_of(labels))
            }
            GroupFilter::Only(groups) => groups.contains(&rule.series_group_of(labels)),
        }
    }
}
