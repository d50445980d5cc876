//! Finds out whether a query reads what a rule recorded from an incomplete answer.
//!
//! The rule's node records [`RULE_INCOMPLETE`] beside each such result, and says so in its holdings.

use peermon_api::query::{Evaluate, Evaluation, IncompleteRecord};
use peermon_model::names::{
    INSTANCE, MISSING_LABEL, NAME_LABEL, RECORD_LABEL, RULE_INCOMPLETE, RULES_INSTANCE,
};
use peermon_model::{Selector, Timestamp};
use peermon_promql::{Detail, LOOKBACK, Millis, Read};
use peermon_runtime::Context;
use peermon_targets::Holdings;
use std::collections::{BTreeMap, BTreeSet};

/// The selectors of a query that may match recorded series, and the times that they cover.
pub(super) struct Check {
    selectors: Vec<Selector>,
    start: Millis,
    end: Millis,
}

impl Check {
    /// Returns `None` if no node has an incomplete result that the `reads` could select.
    pub(super) fn new(cx: &Context, reads: impl FnOnce() -> Vec<Read>) -> Option<Check> {
        let table = cx.host.table();
        let holdings = table.nodes.iter().filter_map(Holdings::of);
        let holdings = Vec::from_iter(holdings.filter(|one| !one.incomplete.is_empty()));
        if holdings.is_empty() {
            return None;
        }

        let mut reads = reads();
        reads.retain(|read| holdings.iter().any(|one| may_have(one, read)));
        // An instant selector sees only the rule's latest result, so earlier results in the lookback do not matter.
        let start = |read: &Read| match read.detail {
            Detail::Latest => (read.start + LOOKBACK).min(read.end),
            _ => read.start,
        };
        Some(Check {
            start: reads.iter().map(start).min()?,
            end: reads.iter().map(|read| read.end).max()?,
            selectors: reads.into_iter().map(|read| read.selector).collect(),
        })
    }

    /// Returns the query for the series of [`RULE_INCOMPLETE`] that exist at any of the times.
    pub(super) fn request(&self) -> Evaluate {
        let mut selector = Selector::named(RULE_INCOMPLETE);
        selector = selector.with_one_of(INSTANCE, [RULES_INSTANCE].into_iter());
        let names = self.selectors.iter().map(Selector::name);
        if let Some(names) = names.collect::<Option<Vec<_>>>() {
            selector = selector.with_one_of(RECORD_LABEL, names.into_iter());
        }

        let selector = selector.to_promql();
        let span = (self.end - self.start).max(1);
        Evaluate {
            query: format!("{selector} offset {span}ms or last_over_time({selector}[{span}ms])"),
            to: Some(Timestamp::from_millis(self.end)),
            ..Evaluate::default()
        }
    }

    /// Interprets the answer to [`Check::request`].
    pub(super) fn records(&self, answer: &Evaluation) -> Vec<IncompleteRecord> {
        let mut missing = BTreeMap::<&String, BTreeSet<&str>>::new();
        for labels in answer.series.iter().map(|series| &series.labels) {
            if let (Some(metric), Some(nodes)) =
                (labels.get(RECORD_LABEL), labels.get(MISSING_LABEL))
                && self.selectors.iter().any(|one| one.matches_name(metric))
            {
                missing.entry(metric).or_default().extend(nodes.split(','));
            }
        }
        let record = |(metric, nodes): (&String, BTreeSet<&str>)| IncompleteRecord {
            metric: metric.clone(),
            nodes: nodes.into_iter().map(String::from).collect(),
        };
        missing.into_iter().map(record).collect()
    }
}

/// Returns whether a node may have an incomplete result that `read` selects.
fn may_have(holdings: &Holdings, read: &Read) -> bool {
    let is_recorded = |name: &String| holdings.incomplete.may_contain(name);
    let names = read.selector.possible_values(NAME_LABEL);
    read.start <= holdings.incomplete_until.as_millis()
        && names.is_none_or(|names| names.iter().any(is_recorded))
}

/// Describes a record for the warnings of an answer.
pub(crate) fn warning(record: &IncompleteRecord) -> String {
    format!(
        "{} did not answer when {} was recorded, so the result may be incomplete",
        record.nodes.join(", "),
        record.metric,
    )
}
