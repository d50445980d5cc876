//! A gap: data that a rule selects, but that its result lacks because a node is missing.

use crate::definition::compiled::CompiledRule;
use peermon_model::LabelSet;
use peermon_model::names::{INSTANCE, JOB, NO_INSTANCE};
use peermon_promql::Missing;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a gap holds an alert open. A reboot takes less, and a node that is gone must not hide a recovery.
pub const HOLD_MAX: Duration = Duration::from_mins(15);
/// How long a sample remains the value of its series, as in Prometheus.
pub const LOOKBACK: Duration = Duration::from_millis(peermon_promql::LOOKBACK as u64);

/// Selected data that a result lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gap {
    /// The node that has it, or else the target.
    pub name: String,
    /// What is known of the labels of its series.
    pub(crate) labels: LabelSet,
    pub cause: GapCause,
    /// Whether the result still has the last values of a node that is down.
    pub(crate) has_last_values: bool,
    /// Whether the series continue, and lack only their past.
    pub(crate) is_in_window: bool,
    /// Whether the results that it affects prove nothing, because other nodes may know them to be outdated.
    pub(crate) has_only_stale_samples: bool,
    /// Whether a recording rule lacked it, whose results this rule reads.
    pub(crate) is_in_record: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GapCause {
    /// The series have ended with their node, as they would in Prometheus.
    Down,
    /// They may continue, but the result has only their old values, or none.
    Unanswered,
    /// No running node may poll their target.
    Unpolled,
}

impl Gap {
    /// Returns whether a result with these labels can depend on the missing data.
    pub fn affects(&self, labels: &LabelSet) -> bool {
        self.labels
            .iter()
            .all(|(name, own)| labels.get(name).is_none_or(|value| value == own))
    }

    /// Returns whether `rule` can have a result only because of this gap.
    pub(crate) fn can_explain(&self, rule: &CompiledRule) -> bool {
        let query = &rule.when().query;
        match self.cause {
            _ if self.is_in_record => query.can_follow_from(Missing::RecordedTerms),
            // Series that have ended are missing in Prometheus too, and `sum(up) < 3` is meant to report that.
            GapCause::Down if !self.is_in_window || rule.window().is_zero() => false,
            _ if self.is_in_window => query.can_follow_from(Missing::Past),
            _ => query.can_follow_from(Missing::Samples),
        }
    }

    /// Returns what a gap of a recording rule is to the rules that read its results, unless Prometheus would have it too.
    pub(crate) fn for_readers(&self) -> Option<Gap> {
        (self.cause != GapCause::Down).then(|| Gap {
            is_in_record: true,
            has_only_stale_samples: false,
            ..self.clone()
        })
    }

    pub(crate) fn is_about(&self, instance: &str) -> bool {
        self.labels.get(INSTANCE).is_none_or(|own| own == instance)
    }

    /// Returns a gap for anything that the node `name` has recorded.
    pub(crate) fn of_node(name: &str) -> Gap {
        Gap::new(name, NO_INSTANCE, "", GapCause::Unanswered)
    }

    /// Returns a gap for the past of the windows that `name` lacks of an instance, or of all with [`NO_INSTANCE`].
    pub(crate) fn in_windows(name: &str, instance: &str) -> Gap {
        Gap {
            is_in_window: true,
            ..Gap::new(name, instance, "", GapCause::Unanswered)
        }
    }

    pub(crate) fn new(name: &str, instance: &str, job: &str, cause: GapCause) -> Gap {
        let known = [
            (instance != NO_INSTANCE).then_some((INSTANCE, instance)),
            (!job.is_empty()).then_some((JOB, job)),
        ];
        Gap {
            name: name.into(),
            labels: known.into_iter().flatten().collect(),
            cause,
            has_last_values: false,
            is_in_window: false,
            has_only_stale_samples: false,
            is_in_record: false,
        }
    }
}

/// Returns the text that follows "held open because".
pub fn describe<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    format!(
        "the data of {:.200} is missing",
        peermon_expr::nodeset::fold(BTreeSet::from_iter(names)).text
    )
}
