//! Aggregates over the nodes of the cluster table.

use crate::ast::AggregateFunction;
use crate::{Condition, Measure, NodeKey, NodeRow};
use peermon_model::MemberState;

#[derive(Clone, Debug)]
pub(super) struct Aggregate {
    pub(super) function: AggregateFunction,
    /// The number to aggregate. `count` has none.
    pub(super) measure: Option<Measure<NodeKey>>,
    pub(super) filter: Option<Condition<NodeKey>>,
}

impl Aggregate {
    /// Aggregates over the nodes that are up, or over all nodes if the filter tests `state`.
    pub(super) fn value(&self, local: NodeRow<'_>) -> Option<f64> {
        let filter = self.filter.as_ref();
        let any_state = filter.is_some_and(|filter| filter.names().any(|name| name == "state"));
        let values = (local.snapshot.nodes.iter())
            .filter(|node| !node.record.listen_only)
            .filter(|node| {
                any_state || matches!(node.state, MemberState::Alive | MemberState::Suspect)
            })
            .map(|node| NodeRow { node, ..local })
            .filter(|row| filter.is_none_or(|filter| filter.evaluate(row) == Some(true)))
            .filter_map(|row| self.measure.as_ref().map_or(Some(1.0), |m| m.value(&row)));

        match self.function {
            AggregateFunction::Count => Some(values.count() as f64),
            AggregateFunction::Sum => values.reduce(|sum, value| sum + value),
            AggregateFunction::Avg => Some(values.clone().sum::<f64>() / values.count() as f64),
            AggregateFunction::Min => values.reduce(f64::min),
            AggregateFunction::Max => values.reduce(f64::max),
        }
    }
}
