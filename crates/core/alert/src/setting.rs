//! What an evaluation of a rule knows besides its results.

use crate::moment::Moment;
use crate::rule::CompiledRule;
use crate::shared::Coverage;
use peermon_api::Alert;
use peermon_model::NodeEntry;
use peermon_model::names::JOB;
use std::collections::BTreeSet;
use std::sync::Arc;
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
    pub(crate) unpolled: &'a Unpolled,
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

/// The instance and job of each target that exists, but that no running node may poll. Nobody knows what
/// has become of such a target, so the lack of its data closes no alert. Clones share the set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unpolled(pub(crate) Arc<BTreeSet<(String, String)>>);

impl Unpolled {
    /// Returns whether an alert may be about one of the targets.
    pub(crate) fn includes(&self, alert: &Alert) -> bool {
        let following = self.0.range((alert.node.clone(), String::new())..);
        let mut targets = following.take_while(|(instance, _)| *instance == alert.node);
        targets.any(|(_, job)| alert.labels.get(JOB).is_none_or(|own| own == job))
    }
}
