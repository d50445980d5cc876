//! Divides the series of a rule into groups that can be evaluated on different nodes.

use super::CompiledRule;
use peermon_model::LabelSet;
use std::collections::BTreeSet;

/// The series from which a rule computes some results, independently of all others. A rule that spans
/// instances has one target, with no instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeriesGroup {
    pub(crate) instance: String,
    /// `None` if the rule combines jobs.
    pub(crate) job: Option<String>,
}

/// The targets that one evaluation of a rule is about.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupFilter {
    /// All but these.
    Except(BTreeSet<SeriesGroup>),
    /// Only these.
    Only(BTreeSet<SeriesGroup>),
}

impl GroupFilter {
    /// All targets.
    pub const ALL: GroupFilter = GroupFilter::Except(BTreeSet::new());

    /// Returns whether it includes the target of a result of `rule`.
    pub fn includes(&self, rule: &CompiledRule, labels: &LabelSet) -> bool {
        match self {
            GroupFilter::Except(groups) => {
                groups.is_empty() || !groups.contains(&rule.series_group_of(labels))
            }
            GroupFilter::Only(groups) => groups.contains(&rule.series_group_of(labels)),
        }
    }
}
