//! A gap: data that a rule selects, but that its result lacks because a node is missing.

use crate::definition::compiled::CompiledRule;
use peermon_model::LabelSet;
use peermon_model::names::{INSTANCE, JOB, NO_INSTANCE, STORED_HISTORY};
use peermon_promql::Missing;
use std::collections::BTreeSet;
use std::time::Duration;

/// The longest time for which a gap holds an alert open. This covers a reboot, without letting a dead node hide a
/// recovery forever.
pub const HOLD_MAX: Duration = Duration::from_mins(15);
/// How long after its timestamp a query still uses the latest sample of a series (Prometheus's lookback delta).
pub const LOOKBACK: Duration = Duration::from_millis(peermon_promql::LOOKBACK as u64);

/// Selected data that a result lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gap {
    /// The name of the node or target whose data is missing.
    pub name: String,
    /// The labels of the results that can depend on the missing series (see [`Gap::in_results_of`]). If the set is
    /// empty, the gap affects every result.
    pub(crate) labels: LabelSet,
    /// Why the data is missing.
    pub cause: GapCause,
    /// Whether the node whose data is missing is down, but the query could still use the last samples that it recorded.
    pub(crate) has_last_values: bool,
    /// Whether the series have current samples, and only past samples within the rule's window are missing.
    pub(crate) is_in_window: bool,
    /// Whether the affected results may match only because of stale samples. For example, the poller of `db1` dies just
    /// after recording `up == 0`. Another node may have seen `db1` recover, so that sample must not confirm an alert.
    pub(crate) has_only_stale_samples: bool,
    /// Whether the gap is inherited from a recording rule whose output this rule reads.
    pub(crate) is_in_record: bool,
}

/// Why the data of a [`Gap`] is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GapCause {
    /// The node that recorded the series is down, so the series have ended, as they would in Prometheus.
    Down,
    /// A node did not answer the query, but may still be recording the series. The result has only old values of those
    /// series, or none.
    Unanswered,
    /// No running node may poll the target of the series, or this node is cut off and its polls get no answer.
    Unpolled,
}

impl Gap {
    /// Returns whether a result with these labels can depend on the missing data.
    pub fn affects(&self, labels: &LabelSet) -> bool {
        self.labels
            .iter()
            .all(|(name, own)| labels.get(name).is_none_or(|value| value == own))
    }

    /// Converts a gap in the series that `rule` selects into a gap in its results, by dropping the labels across which
    /// the rule combines series. For example, the results of `a{job="app"} * on (instance) b{job="db"}` have
    /// `job="app"`, but also depend on series with `job="db"`.
    ///
    /// A gap in series that have ended keeps its labels. Prometheus lacks those series too, so the other results are
    /// correct without them.
    pub(crate) fn in_results_of(mut self, rule: &CompiledRule) -> Gap {
        let has_ended = self.cause == GapCause::Down && !self.is_in_window;
        if !has_ended {
            self.labels.retain(|name, _| match name {
                JOB => rule.is_per_job(),
                _ => rule.is_per_label(name),
            });
        }
        self
    }

    /// Returns whether this gap alone could make `rule` match, as missing samples can for `sum(x) < 10`.
    pub(crate) fn can_explain(&self, rule: &CompiledRule) -> bool {
        let query = &rule.when().query;
        match self.cause {
            _ if self.is_in_record => query.can_follow_from(Missing::RecordedTerms),
            _ if self.name == STORED_HISTORY => !query.holds_with_more_samples(),
            // If a node is down, Prometheus lacks its current samples too. A match is then a real alert: a rule such as
            // `sum(up) < 3` is meant to report that loss.
            GapCause::Down if !self.is_in_window || rule.window().is_zero() => false,
            _ if self.is_in_window => query.can_follow_from(Missing::Past),
            _ => query.can_follow_from(Missing::Samples),
        }
    }

    /// Converts a recording rule's gap into a gap for the rules that read the recorded output. Returns `None` if the
    /// data is missing because a node is down: Prometheus would compute the same output in that case.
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

    /// Returns a gap which says that the node `name` did not answer a query. The gap affects every result, because it
    /// is not known which series that node has.
    pub(crate) fn of_node(name: &str) -> Gap {
        Gap::new(name, NO_INSTANCE, "", GapCause::Unanswered)
    }

    /// Returns a gap which says that the rule's windows lack past samples of `instance` and `job`. [`NO_INSTANCE`]
    /// stands for all instances, and an empty `job` for all jobs. `name` is the node or target to report as lacking data.
    pub(crate) fn in_windows(name: &str, instance: &str, job: &str) -> Gap {
        Gap {
            is_in_window: true,
            ..Gap::new(name, instance, job, GapCause::Unanswered)
        }
    }

    /// Returns a gap which says that the rule reads a period for which the stores have deleted samples.
    pub(crate) fn in_history() -> Gap {
        Gap::in_windows(STORED_HISTORY, NO_INSTANCE, "")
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

/// Returns the reason to show on an alert that is held because the nodes or targets in `names` lack data. The text
/// completes the phrase "held open because".
pub fn describe<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    format!(
        "the data of {:.200} is missing",
        peermon_expr::nodeset::fold(BTreeSet::from_iter(names)).text
    )
}
