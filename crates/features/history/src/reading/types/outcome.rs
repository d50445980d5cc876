//! The results of a query's parts, and their combination.

use super::budget::{QueryBudget, api_error};
use peermon_api::Error;
use peermon_api::history::{HistoryGap, UnansweredNode};
use peermon_model::NodeId;
use peermon_promql::{self as promql, Budget, Combiner, Part, Partial};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Results of up to this many bytes are combined on the current thread, because handing so little work to a blocking
/// thread would take longer than doing it.
pub(crate) const INLINE_BYTES_MAX: usize = 256 << 10;

/// Which logs in a node's store to read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// Only the log that the node recorded itself.
    Own,
    /// The node's own log, and its copies of other nodes' logs.
    Any,
}

/// An evaluator's complete answer to its assignment, or a relay's combination of the answers from its zone.
pub(crate) struct Outcome {
    /// One partial result for each part of the query.
    pub(crate) partials: Vec<Partial>,
    pub(crate) report: Report,
    /// Keeps the memory of `partials` reserved until the outcome is dropped.
    pub(crate) budget: QueryBudget,
}

/// What an evaluator tells the asking node besides the result: which data was missing, which stores supplied data,
/// and what a survey found.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The evaluators that failed or timed out, each with its error message. The result lacks their instances.
    pub(crate) failed: BTreeMap<NodeId, String>,
    /// The nodes and stores to warn about because their data may be missing from the result, for example because they
    /// could not be read or have history disabled. Sorted by name.
    pub(crate) unanswered: Vec<UnansweredNode>,
    /// Which stores have *covered* each instance, that is, supplied data about it to its evaluator. The key is the
    /// instance, and the value has the names of those nodes or of the external store.
    pub(crate) covered: BTreeMap<String, BTreeSet<String>>,
    /// For each node that was sent a survey, the instances of which it has data for the query.
    pub(crate) surveyed: BTreeMap<NodeId, Survey>,
    /// The metric names in the query's selectors for which a series was found. If the result is empty, these names
    /// are not reported to the user as possible misspellings.
    pub(crate) metrics: BTreeSet<String>,
    /// The names of the nodes that the query needed, but that have history disabled. They are also listed in
    /// `unanswered`, unless the query asks only for current values, which such a node supplies from its bus.
    pub(crate) without_history: BTreeSet<String>,
    /// The period for which the stores lack samples that the query may select. Only the asking node finds that out.
    #[serde(skip)]
    pub(crate) gap: Option<HistoryGap>,
}

/// The result of a survey: the instances of which a node stores data for one query.
pub(crate) type Survey = BTreeMap<String, Finding>;

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    /// Where the surveyed node found data of the instance: in its own log, in a search that included its replicas, or
    /// both.
    pub(crate) origins: BTreeSet<Origin>,
    /// Whether the node has a series of the instance that matches the query. If false, it has only series such as
    /// `up` that show when the instance was polled. Those still matter: a poll that did not return a series shows
    /// that the series, as recorded by the previous poller, has ended.
    pub(crate) has_series: bool,
}

impl Report {
    pub(crate) fn merge(&mut self, other: Report) {
        self.gap = HistoryGap::either(self.gap, other.gap);
        self.failed.extend(other.failed);
        self.surveyed.extend(other.surveyed);
        self.metrics.extend(other.metrics);
        self.without_history.extend(other.without_history);
        for (instance, holders) in other.covered {
            self.covered.entry(instance).or_default().extend(holders);
        }
        for entry in other.unanswered {
            self.add_unanswered(entry);
        }
    }

    /// Inserts `entry` into `self.unanswered`, which stays sorted by node name. If that list already has
    /// `entry.node`, only adds the periods in `entry.unknown` to the existing entry.
    pub(crate) fn add_unanswered(&mut self, entry: UnansweredNode) {
        let position = self
            .unanswered
            .binary_search_by(|known| known.node.cmp(&entry.node));
        match position {
            Ok(position) => {
                let unknown = &mut self.unanswered[position].unknown;
                unknown.extend(entry.unknown);
                unknown.sort();
                unknown.dedup();
            }
            Err(position) => self.unanswered.insert(position, entry),
        }
    }

    /// Estimates the memory of the report, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        /// The estimated memory overhead, in bytes, of each string in the report, in addition to its characters.
        const ENTRY_BYTES: usize = 64;
        let texts = self
            .surveyed
            .values()
            .flat_map(BTreeMap::keys)
            .chain(self.covered.values().flatten())
            .chain(self.covered.keys())
            .chain(self.failed.values())
            .chain(&self.metrics)
            .chain(&self.without_history)
            .chain(self.unanswered.iter().flat_map(|u| [&u.node, &u.error]));
        texts.map(|text| text.len() + ENTRY_BYTES).sum()
    }
}

/// The combined outcomes of several assignments.
pub(crate) struct Combination {
    /// For each part of the query, the `Combiner` that accumulates the evaluators' partial results.
    pub(crate) combiners: Vec<Combiner>,
    pub(crate) report: Report,
    /// Keeps the memory of `combiners` reserved.
    pub(crate) budget: QueryBudget,
}

impl Combination {
    pub(crate) fn new(parts: &[Part], budget: QueryBudget) -> Combination {
        Combination {
            combiners: parts.iter().map(Part::combiner).collect(),
            report: Report::default(),
            budget,
        }
    }

    /// Merges the partial results and the report of `outcome` into this combination. If this fails, the results
    /// combined so far may be lost, so the combination must not be used further.
    pub(crate) async fn add(&mut self, outcome: Outcome) -> Result<(), Error> {
        drop(outcome.budget);
        let report_bytes = outcome.report.memory_bytes();
        self.budget.reserve(report_bytes).map_err(api_error)?;
        self.report.merge(outcome.report);

        let partials = outcome.partials;
        let bytes: usize = partials.iter().map(Partial::memory_bytes).sum();
        let mut combiners = std::mem::take(&mut self.combiners);
        let add_all = move |budget: &QueryBudget| -> Result<_, promql::Error> {
            for (combiner, partial) in combiners.iter_mut().zip(partials) {
                budget.reserve(combiner.add(partial)?)?;
            }
            Ok(combiners)
        };
        self.combiners = if bytes <= INLINE_BYTES_MAX {
            add_all(&self.budget).map_err(api_error)?
        } else {
            self.budget.run(add_all).await?
        };
        Ok(())
    }

    pub(crate) fn finish(self) -> Outcome {
        Outcome {
            partials: self.combiners.into_iter().map(Combiner::finish).collect(),
            report: self.report,
            budget: self.budget,
        }
    }
}
