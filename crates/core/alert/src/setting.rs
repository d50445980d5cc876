//! What an evaluation of a rule knows besides its results.

use crate::moment::Moment;
use crate::rule::CompiledRule;
use crate::shared::Coverage;
use peermon_model::NodeEntry;
use std::time::Duration;

/// The circumstances of an evaluation.
#[derive(Clone, Copy)]
pub(crate) struct Setting<'a> {
    pub(crate) external_labels: &'a peermon_model::Labels,
    pub(crate) moment: &'a Moment<'a>,
    pub(crate) rule: &'a CompiledRule,
    /// Finds the member with a name.
    pub(crate) member: &'a dyn Fn(&str) -> Option<&'a NodeEntry>,
    /// Says how far the result for an instance can be trusted.
    pub(crate) doubt: &'a dyn Fn(&str) -> Option<Doubt>,
    /// The instances that the evaluation is about. The alerts of others stay as they are.
    pub(crate) coverage: &'a Coverage,
    /// Whether the previous evaluation lacked series that did not fit in memory.
    pub(crate) was_incomplete: bool,
    /// This node's uptime, if a member that has been gone for longer has had its alert since then.
    pub(crate) uptime: Option<Duration>,
}

/// A reason not to trust a result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Doubt {
    /// This node may be cut off, so nothing fires and nothing is resolved.
    Isolated,
    /// The series of a node are missing, so an empty result is no recovery.
    MissingNode,
    /// Some series did not fit in memory, so nothing is resolved.
    Incomplete,
}
