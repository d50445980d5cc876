//! Chooses the instances that selectors can match.

use crate::reading::context::scope::Scope;
use crate::reading::types::need::{Latest, Need};
use crate::reading::types::node_labels::NodeLabels;
use crate::reading::types::removals::{self, Removal};
use peermon_api::history::UnansweredNode;
use peermon_model::names::{INSTANCE, NO_INSTANCE, RESERVED_LABELS};
use peermon_model::{Matcher, NodeEntry, NodeId, Registry, Selector, Timestamp};
use peermon_runtime::is_live;
use peermon_targets::Holdings;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// The instances that the scope of a query allows and that its selectors can match. These are called *chosen*.
pub(crate) struct Choice {
    /// The running members that the query can match, as a map from name to ID.
    pub(crate) live: BTreeMap<String, NodeId>,
    /// The members that the query can match, but that are not running.
    pub(crate) down: Vec<UnansweredNode>,
    /// The instances that the query names and that are not members.
    pub(crate) named: BTreeSet<String>,
    /// Whether the set of instances is open-ended: the query can match non-members that it does not name, such as
    /// polled targets and former members. True for `up`, and false for `up{instance="db1"}`.
    pub(crate) is_open: bool,
    /// Whether the query can match only what members measure about their own hosts. This is true if it selects only
    /// built-in metrics, and the cluster has no movable source (one that another node can take over), which could
    /// supply metrics with the same names.
    pub(crate) is_about_hosts: bool,
    /// The names of all members in the scope, whether or not the query's selectors can match them.
    members: BTreeSet<String>,
    /// The timestamp of the oldest sample that can affect the result of the query.
    pub(crate) since: Timestamp,
}

impl Choice {
    pub(crate) fn new(scope: &Scope, selectors: &[Selector], since: Timestamp) -> Choice {
        let builtin = scope.cx.bus.builtin();
        // Collect the members' labels, such as `zone`, only on first use, because most queries do not match on them.
        let labels = LazyCell::new(|| NodeLabels::since(&scope.cx, &scope.table, since, |_| true));
        let is_chosen = |name: &str| {
            selectors.iter().any(|selector| {
                let mut matchers = node_matchers(selector, builtin);
                selector.matches_label(INSTANCE, name)
                    && matchers.all(|matcher| labels.allows(name, matcher))
            })
        };

        let mut live: BTreeMap<_, _> = scope.live.iter().map(|id| (scope.name(*id), *id)).collect();
        let mut down = scope.down.clone();
        let members = live.keys().chain(down.iter().map(|entry| &entry.node));
        let members: BTreeSet<_> = members.cloned().collect();
        live.retain(|name, _| is_chosen(name));
        down.retain(|entry| is_chosen(&entry.node));

        let lists = selectors.iter().map(|one| one.possible_values(INSTANCE));
        let is_open = scope.targets.is_none() && lists.clone().any(|list| list.is_none());
        let candidates: Vec<_> = match scope.targets {
            Some(_) => scope.unknown.iter().collect(),
            None => lists.flatten().flatten().collect(),
        };
        let named = candidates
            .into_iter()
            .filter(|name| !members.contains(*name) && is_chosen(name));
        let named = named.map(|name| if name.is_empty() { NO_INSTANCE } else { name });
        let mut metrics = selectors.iter().map(|one| builtin.find(one.name()?));
        Choice {
            is_about_hosts: scope.cx.targets.state().movable_sources.is_empty()
                && metrics.all(|metric| metric.is_some()),
            named: named.map(String::from).collect(),
            live,
            down,
            is_open,
            members,
            since,
        }
    }

    /// Returns whether the query can match instances other than members, such as polled targets.
    pub(crate) fn has_others(&self) -> bool {
        self.is_open || !self.named.is_empty()
    }

    /// Returns whether the query can match the instance `name`, and that instance is not a member.
    pub(crate) fn is_other(&self, name: &str) -> bool {
        self.named.contains(name) || (self.is_open && !self.members.contains(name))
    }

    /// Returns the former members whose `up` the `needs` may read for a time before their removal, and when each was
    /// removed. That series has values even where no store has a sample.
    pub(crate) fn removals(&self, scope: &Scope, needs: &[Need]) -> BTreeMap<String, Removal> {
        let mut all = BTreeMap::new();
        for need in needs.iter().filter(|need| need.latest != Latest::Only) {
            if self.has_others() && need.reads_up_of_members() {
                let start = Timestamp::from_millis(*need.times.start());
                let removals = removals::since(&scope.cx, &scope.table, start).into_iter();
                all.extend(
                    removals.filter(|(name, _)| self.is_other(name) && need.selects_instance(name)),
                );
            }
        }
        all
    }

    /// Lists the names of the members that the query can match, whether or not they are running.
    pub(crate) fn chosen_members(&self) -> impl Iterator<Item = &String> {
        self.live
            .keys()
            .chain(self.down.iter().map(|entry| &entry.node))
    }

    /// Returns whether the holdings of `node` say that it may store series of an instance that the query can match.
    /// The series that `node` records about itself do not count.
    pub(crate) fn may_hold(&self, node: &NodeEntry) -> bool {
        let held = Holdings::since(node, self.since);
        let mut names = self.chosen_members().chain(&self.named);
        !held.is_empty() && (self.is_open || names.any(|name| held.may_contain(name)))
    }

    /// Returns the live nodes whose holdings say that they may store series of an instance that the query can match.
    /// The series that a node records about itself do not count.
    pub(crate) fn holders(&self, scope: &Scope) -> BTreeSet<NodeId> {
        let nodes = scope.table.nodes.iter();
        let nodes = nodes.filter(|node| is_live(node) && self.may_hold(node));
        // Check this node's holdings directly too, because a change to them takes a moment to reach the cluster
        // table.
        let me = scope.evaluator.held.has_any() && self.has_others();
        let me = me.then_some(scope.table.me);
        nodes.map(|node| node.record.id).chain(me).collect()
    }
}

/// Lists the matchers that only the label of a node can satisfy, such as `zone="a"` in `cpu.busy{zone="a"}`.
///
/// The list is empty unless the metric is built in, because any other series could have its own `zone` label.
fn node_matchers<'a>(
    selector: &'a Selector,
    builtin: &Registry,
) -> impl Iterator<Item = &'a Matcher> + use<'a> {
    let metric = selector.name().and_then(|name| builtin.find(name));
    let metric = metric.filter(|_| !selector.ignores_daemons());
    selector.matchers().iter().filter(move |matcher| {
        let label = matcher.label();
        !RESERVED_LABELS.contains(&label) && metric.is_some_and(|m| !m.labels.contains(&label))
    })
}
