//! The context needed to turn a rule's query results into alerts, such as the cluster table and template settings.

use crate::cluster::snapshot::{NodeSnapshot, is_live};
use crate::definition::compiled::series_group::GroupFilter;
use crate::definition::compiled::{CompiledRule, Scope};
use peermon_alert_template as template;
use peermon_model::{InstanceAndJob, NodeEntry, Principal};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::time::Duration;

static ALL_GROUPS: GroupFilter = GroupFilter::ALL;
static NO_NAMES: BTreeSet<&str> = BTreeSet::new();
static NO_PLACEMENT: Placement = Placement {
    movable_sources: BTreeSet::new(),
    unpolled: BTreeSet::new(),
    taken: BTreeSet::new(),
    is_cut_off: false,
};

/// The rule, the cluster state and the settings with which the results of an evaluation are interpreted.
#[derive(Clone, Copy)]
pub struct EvalContext<'a> {
    /// This node's view at the evaluation, including its wall-clock time, monotonic time and cluster table.
    pub snapshot: &'a NodeSnapshot<'a>,
    /// The rule that is evaluated.
    pub rule: &'a CompiledRule,
    /// The index by which [`EvalContext::member`] finds members.
    pub members: &'a MemberIndex,
    /// The settings that templates can read, such as the external URL.
    pub context: &'a template::Context,
    /// Which polled targets can move, have moved to this node, or have no poller.
    pub placement: &'a Placement,
    /// If this node is isolated, the names of the members that it has lost contact with. They may still be running.
    pub isolated_from: &'a BTreeSet<&'a str>,
    /// The series groups that the evaluation covers. The alerts of other groups stay as they are.
    pub group_filter: &'a GroupFilter,
    /// Whether this evaluation lacks series that did not fit in memory.
    pub is_incomplete: bool,
    /// Whether the previous evaluation lacked series that did not fit in memory.
    pub was_incomplete: bool,
    /// Whether a past time is being replayed. If so, a change of an alert's value alone does not refresh the alert's
    /// message and annotations.
    pub is_past: bool,
    /// This node's uptime if the rule's alerts may be backdated, and otherwise `None`. Backdating applies to an alert
    /// about a member that stopped before this node started: the rule's `for` counts from when the member stopped.
    pub uptime: Option<Duration>,
    /// The wall-clock time at which this node's daemon started.
    pub started: peermon_model::Timestamp,
}

/// What rules need to know about the assignment of polled targets to nodes. The code that runs sources reports it.
#[derive(Clone, Debug, Default)]
pub struct Placement {
    /// The names of the sources whose targets can move between nodes.
    pub movable_sources: BTreeSet<String>,
    /// The targets that exist, but that no running node may poll. While this node is cut off,
    /// the targets that do not answer it are listed too.
    pub unpolled: BTreeSet<InstanceAndJob>,
    /// The targets that have moved to this node from another poller. This node's first poll can
    /// come up to one polling interval after the move.
    pub taken: BTreeSet<InstanceAndJob>,
    /// Whether this node may have lost its network. If so, nodes that it cannot reach may be polling the targets in
    /// `unpolled`.
    pub is_cut_off: bool,
}

/// The positions of the members in the cluster table, sorted by name on first use.
#[derive(Debug, Default)]
pub struct MemberIndex(OnceCell<Vec<usize>>);

impl<'a> EvalContext<'a> {
    /// Returns the context of an evaluation of `rule` that covers all series groups and lacks no data. `context` has
    /// the settings that templates can read, such as the external URL.
    pub(crate) fn new(
        snapshot: &'a NodeSnapshot<'a>,
        rule: &'a CompiledRule,
        members: &'a MemberIndex,
        context: &'a template::Context,
    ) -> EvalContext<'a> {
        EvalContext {
            snapshot,
            rule,
            members,
            context,
            placement: &NO_PLACEMENT,
            isolated_from: &NO_NAMES,
            group_filter: &ALL_GROUPS,
            is_incomplete: false,
            was_incomplete: false,
            is_past: false,
            uptime: None,
            started: snapshot.wall,
        }
    }

    /// Finds the member called `name`. If several members have that name, as after a reinstallation, prefers this node,
    /// then a live member, and then the member whose state changed most recently.
    pub fn member(&self, name: &str) -> Option<&'a NodeEntry> {
        let table = self.snapshot.table;
        if name == self.snapshot.name && !name.is_empty() {
            return table.node(&table.me);
        }

        let nodes = &table.nodes;
        let name_at = |index: &usize| nodes[*index].record.name.as_str();
        let sorted = self.members.0.get_or_init(|| {
            let mut sorted =
                Vec::from_iter((0..nodes.len()).filter(|index| !nodes[*index].record.listen_only));
            sorted.sort_by_key(|index| {
                (
                    name_at(index),
                    !is_live(&nodes[*index]),
                    nodes[*index].in_state,
                )
            });
            sorted
        });
        let index = sorted.get(sorted.partition_point(|index| name_at(index) < name))?;
        (name_at(index) == name).then(|| &nodes[*index])
    }
}

impl Placement {
    /// Returns whether another node can take over the evaluation of `rule` for the series of `producer`. `is_own` means
    /// that the instance of the series is this node.
    pub(crate) fn can_move(
        &self,
        rule: &CompiledRule,
        is_own: bool,
        producer: Option<&Principal>,
    ) -> bool {
        match (rule.scope(), producer) {
            (Scope::Cluster, _) => true,
            (Scope::Local, Some(Principal::Source(name))) => {
                self.movable_sources.contains(&**name)
                    && (!is_own || (rule.is_per_job() && !rule.has_action()))
            }
            (Scope::Local, Some(Principal::Rule(_) | Principal::UntrustedRule(_))) => !is_own,
            _ => false,
        }
    }
}
