//! The work of a query, and the share of that work that one node is given.

use super::need::Need;
use super::outcome::Origin;
use super::window::SampleRead;
use peermon_api::query::ReadInputs;
use peermon_model::NodeId;
use peermon_promql::{self as promql, Part};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What one node is to do for a query.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Assignment {
    pub(crate) node: NodeId,
    /// The instances to evaluate. No other assignment of the query has them.
    pub(crate) instances: Arc<BTreeSet<String>>,
    /// Whether `node` has itself recorded series of `instances`, and so must read its own store.
    pub(crate) is_recorder: bool,
    /// The other stores that have series of `instances`.
    pub(crate) holders: Holders,
    /// The nodes that are down or have failed. If set, the holders with [`Origin::Any`] are read only for their
    /// copies of these nodes' logs, and for the copies that they expose.
    #[serde(default)]
    pub(crate) missing: Option<BTreeSet<NodeId>>,
    /// If set, the node also makes a survey: it lists the instances of which it stores matching series. The value
    /// says whether to search its own log, or all its copies of other nodes' logs too.
    pub(crate) survey: Option<Origin>,
    /// The sorted instances to survey, or `None` for all.
    pub(crate) survey_only: Option<Vec<String>>,
}

impl Assignment {
    /// Creates an assignment for `node` with no instances to evaluate and no survey.
    pub(crate) fn new(node: NodeId) -> Assignment {
        Assignment {
            node,
            instances: Arc::default(),
            is_recorder: false,
            survey_only: None,
            holders: Holders::new(),
            missing: None,
            survey: None,
        }
    }

    /// Adds an instance to evaluate, and the `holders` that store its series.
    pub(crate) fn add(&mut self, instance: &str, holders: impl IntoIterator<Item = Holder>) {
        Arc::make_mut(&mut self.instances).insert(instance.into());
        for holder in holders {
            if holder.node == self.node && holder.origin == Origin::Own {
                self.is_recorder = true;
                continue;
            }
            let instances = self.holders.entry(holder).or_default();
            instances.insert(instance.into());
        }
    }
}

/// For each store that an evaluator must fetch from, the names of the instances to fetch.
pub(crate) type Holders = BTreeMap<Holder, BTreeSet<String>>;

/// A store to read: a node, and whether to include its replicas of other logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) origin: Origin,
    pub(crate) node: NodeId,
}

/// What an evaluator does with the series of the instances assigned to it.
#[derive(Serialize, Deserialize)]
pub(crate) enum Work {
    /// Evaluate these parts of a PromQL query over the series.
    Parts(Vec<Part>),
    /// Send the samples of the series, or summaries of them, to the asking node without evaluating PromQL.
    Samples(SampleRead),
    /// Send the samples of the series to the asking node, which evaluates rules over them. Unlike `Samples`, this
    /// includes what an instant selector needs from before the range, such as the last sample of an hourly poll.
    Inputs(ReadInputs),
}

impl Work {
    pub(crate) fn parts(&self) -> &[Part] {
        match self {
            Work::Parts(parts) => parts,
            Work::Samples(_) | Work::Inputs(_) => &[],
        }
    }

    /// Returns whether any selector has a matcher for the special label that
    /// [`peermon_model::Selector::ignores_daemons`] checks. If so, the evaluator does not attach members' labels,
    /// such as `zone`, to their series.
    pub(crate) fn ignores_daemons(&self) -> bool {
        if let Work::Inputs(read) = self {
            return read
                .selectors
                .iter()
                .any(peermon_model::Selector::ignores_daemons);
        }
        let mut selectors = self.parts().iter().flat_map(|part| part.query.selectors());
        selectors.any(peermon_model::Selector::ignores_daemons)
    }

    pub(crate) fn needs(&self) -> Result<Vec<Need>, promql::Error> {
        let mut needs = Vec::new();
        match self {
            Work::Samples(read) => needs.push(Need::of_samples(read, read.window.as_ref())),
            Work::Inputs(read) => needs.push(Need::of_inputs(read)),
            Work::Parts(parts) => {
                for part in parts {
                    needs.extend(part.query.reads(part.grid)?.iter().map(Need::of_selector));
                }
            }
        }
        Ok(needs)
    }
}
