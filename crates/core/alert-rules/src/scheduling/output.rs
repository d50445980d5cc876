//! The work that the rules ask their caller to do.

use crate::definition::compiled::CompiledRule;
use crate::evaluation::buffer::Window;
use crate::query::EvaluateRule;
use crate::tracking::expansion::Expansion;
use crate::tracking::recording::Recording;
use peermon_api::history::HistoryGap;
use peermon_model::NodeId;
use peermon_targets::ListHeld;
use std::sync::Arc;
use std::time::Duration;

/// Work that the rules ask their caller to do.
#[derive(Clone, Debug)]
pub enum RuleOutput {
    /// Read the samples that lie within a rule's windows from this node's store, to fill the rule's buffer.
    FillWindows(FillWindows),
    /// Evaluate a rule over the whole cluster.
    Evaluate(Box<EvaluateRule>),
    /// Expand templates that run queries.
    Expand(Box<Expansion>),
    /// Ask a node which jobs and metrics it records for the given instances.
    ListHeld(NodeId, ListHeld),
    /// Publish the series of a rule on the bus.
    Publish(Recording),
}

/// A request to read past samples from this node's store into a rule's buffer, so that windows such as `[5m]` are
/// complete before the rule is evaluated.
#[derive(Clone, Debug)]
pub struct FillWindows {
    /// The rule whose buffer is to be filled.
    pub rule: Arc<CompiledRule>,
    /// The windows to read from the store.
    pub windows: Vec<Window>,
}

/// How an attempt at [`FillWindows`] has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowsRead {
    /// All stored samples of the windows were passed to the rule.
    Complete,
    /// Likewise, but the store lacks a period. That leaves the windows after this long.
    Partial(HistoryGap, Duration),
    /// The store did not answer.
    Failed,
    /// This node keeps no history.
    NoStore,
}
