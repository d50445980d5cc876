//! Finds out whether a query reads results that a recording rule computed while some node did not answer. Such
//! results are called *incomplete*.
//!
//! For each incomplete result, the node that evaluates the rule records a sample of [`RULE_INCOMPLETE`]. It also
//! lists the rule's metric name in its gossiped holdings.

use peermon_api::query::{Evaluate, Evaluation, IncompleteRecord};
use peermon_model::names::{
    INSTANCE, MISSING_LABEL, NAME_LABEL, RECORD_LABEL, RULE_INCOMPLETE, RULES_INSTANCE,
    STORED_HISTORY,
};
use peermon_model::{Selector, Timestamp};
use peermon_promql::{Detail, LOOKBACK, Millis, Read};
use peermon_runtime::Context;
use peermon_targets::Holdings;
use std::collections::{BTreeMap, BTreeSet};

/// A check of whether a query reads results that a recording rule computed while some node did not answer. It has the
/// query's selectors that may match such results, and the period that those selectors read.
pub(super) struct Check {
    selectors: Vec<Selector>,
    start: Millis,
    end: Millis,
}

impl Check {
    /// Creates a check for those `reads` that, according to the nodes' holdings, may select a result that a recording
    /// rule computed from incomplete data. Returns `None` if there are no such reads.
    pub(super) fn new(cx: &Context, reads: impl FnOnce() -> Vec<Read>) -> Option<Check> {
        let table = cx.host.table();
        let holdings = table.nodes.iter().filter_map(Holdings::of);
        let holdings = Vec::from_iter(holdings.filter(|one| !one.incomplete.is_empty()));
        if holdings.is_empty() {
            return None;
        }

        let mut reads = reads();
        reads.retain(|read| holdings.iter().any(|one| may_have(one, read)));
        // For an instant selector, `read.start` includes the PromQL lookback. Leave the lookback out: the selector
        // uses only the newest result at each step, so it does not matter whether results before that one were
        // incomplete.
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

    /// Returns a query for the series of [`RULE_INCOMPLETE`] that have a value at any time from `self.start` to
    /// `self.end`.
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

    /// Converts the `answer` to the query of [`Check::request`] into one entry for each selected metric that a rule
    /// recorded from incomplete data. The entry names the nodes whose data the rule lacked.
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

/// Returns whether, according to a node's `holdings`, `read` may select a result that one of the node's recording
/// rules computed from incomplete data.
fn may_have(holdings: &Holdings, read: &Read) -> bool {
    let is_recorded = |name: &String| holdings.incomplete.may_contain(name);
    let names = read.selector.possible_values(NAME_LABEL);
    read.start <= holdings.incomplete_until.as_millis()
        && names.is_none_or(|names| names.iter().any(is_recorded))
}

/// Returns the text that warns a user that a rule recorded `record.metric` without the data of `record.nodes`.
pub(crate) fn warning(record: &IncompleteRecord) -> String {
    if record.nodes == [STORED_HISTORY] {
        let metric = &record.metric;
        return format!(
            "{metric} was recorded from a window of which the history lacked a part, so the result may be incomplete"
        );
    }
    format!(
        "{} did not answer when {} was recorded, so the result may be incomplete",
        record.nodes.join(", "),
        record.metric,
    )
}
