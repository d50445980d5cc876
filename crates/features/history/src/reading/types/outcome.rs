//! The results of a query's parts, and their combination.

use super::budget::{QueryBudget, api_error};
use peermon_api::Error;
use peermon_api::history::UnansweredNode;
use peermon_model::NodeId;
use peermon_promql::{self as promql, Budget, Combiner, Part, Partial};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Results up to this size are combined on the runtime thread, which is faster than changing threads.
pub(crate) const INLINE_BYTES_MAX: usize = 256 << 10;

/// Which logs in a node's store to read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// Only the log that the node recorded itself.
    Own,
    /// The node's replicas of other logs too.
    Any,
}

/// The complete answer of one node or zone.
pub(crate) struct Outcome {
    /// One partial result for each part of the query.
    pub(crate) partials: Vec<Partial>,
    pub(crate) report: Report,
    /// Holds the memory of the partials.
    pub(crate) budget: QueryBudget,
}

/// What an evaluation found out besides its result.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The nodes whose assignments are not in the result, and why.
    pub(crate) failed: BTreeMap<NodeId, String>,
    /// The other stores that could not be read, and the nodes whose history is off.
    pub(crate) unanswered: Vec<UnansweredNode>,
    /// The names of the replicas that supplied data, by instance.
    pub(crate) covered: BTreeMap<String, BTreeSet<String>>,
    /// What each surveyed node holds.
    pub(crate) surveyed: BTreeMap<NodeId, Survey>,
    /// The metric names in the selectors that matched a series.
    pub(crate) metrics: BTreeSet<String>,
    /// The names of the needed nodes whose history is off. They are also `unanswered`, unless the query is about
    /// the present.
    pub(crate) without_history: BTreeSet<String>,
}

/// The result of a survey: the instances of which a node stores data for one query.
pub(crate) type Survey = BTreeMap<String, Finding>;

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    /// Whether the series or polls of the instance are in the node's own log, its replicas, or both.
    pub(crate) origins: BTreeSet<Origin>,
    /// Whether a series matches the query. If not, the node only has polls of the instance, which can show that
    /// another poller's series has ended.
    pub(crate) has_series: bool,
}

impl Report {
    pub(crate) fn merge(&mut self, other: Report) {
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

    /// Adds an unanswered node. If the node is already listed, only its unknown periods are added.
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
        /// The memory of a text besides its characters.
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
    /// One combiner for each part of the query.
    pub(crate) combiners: Vec<Combiner>,
    pub(crate) report: Report,
    /// Holds the memory of the combiners.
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

    /// Adds the result of all parts. After an error, the combination is unusable.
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
