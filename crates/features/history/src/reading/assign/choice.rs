//! Chooses the instances that selectors can match.

use crate::reading::context::scope::Scope;
use crate::reading::types::node_labels::NodeLabels;
use peermon_api::history::UnansweredNode;
use peermon_model::names::{INSTANCE, NO_INSTANCE, RESERVED_LABELS};
use peermon_model::{Matcher, NodeEntry, NodeId, Registry, Selector, Timestamp};
use peermon_runtime::is_live;
use peermon_targets::Holdings;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// The instances of a query.
pub(crate) struct Choice {
    /// The chosen members that can be asked, by name.
    pub(crate) live: BTreeMap<String, NodeId>,
    /// The chosen members that are not running.
    pub(crate) down: Vec<UnansweredNode>,
    /// The instances that the query names and that are not members.
    pub(crate) named: BTreeSet<String>,
    /// Whether the query can match non-members that it does not name, such as polled targets and former members.
    /// True for `up`, and false for `up{instance="db1"}`.
    pub(crate) is_open: bool,
    /// Whether only built-in metrics are selected, and no source of the cluster could also supply them.
    pub(crate) is_about_hosts: bool,
    /// The names of all members in the scope, chosen or not.
    members: BTreeSet<String>,
    /// The time of the oldest sample that matters.
    pub(crate) since: Timestamp,
}

impl Choice {
    pub(crate) fn new(scope: &Scope, selectors: &[Selector], since: Timestamp) -> Choice {
        let builtin = scope.cx.bus.builtin();
        // Most queries have no matcher for the label of a node.
        let labels = LazyCell::new(|| NodeLabels::new(&scope.table, |_| true));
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
            is_about_hosts: scope.cx.movable_sources.borrow().is_empty()
                && metrics.all(|metric| metric.is_some()),
            named: named.map(String::from).collect(),
            live,
            down,
            is_open,
            members,
            since,
        }
    }

    /// Returns whether instances that are not members can match.
    pub(crate) fn has_others(&self) -> bool {
        self.is_open || !self.named.is_empty()
    }

    /// Returns whether the query can match the instance `name`, and that instance is not a member.
    pub(crate) fn is_other(&self, name: &str) -> bool {
        self.named.contains(name) || (self.is_open && !self.members.contains(name))
    }

    /// Lists the names of the chosen members.
    pub(crate) fn chosen_members(&self) -> impl Iterator<Item = &String> {
        self.live
            .keys()
            .chain(self.down.iter().map(|entry| &entry.node))
    }

    /// Returns whether `node` may have series of a chosen instance other than itself.
    pub(crate) fn may_hold(&self, node: &NodeEntry) -> bool {
        let held = Holdings::since(node, self.since);
        let mut names = self.chosen_members().chain(&self.named);
        !held.is_empty() && (self.is_open || names.any(|name| held.may_contain(name)))
    }

    /// Returns the live nodes that may have series of a chosen instance other than themselves.
    pub(crate) fn holders(&self, scope: &Scope) -> BTreeSet<NodeId> {
        let nodes = scope.table.nodes.iter();
        let nodes = nodes.filter(|node| is_live(node) && self.may_hold(node));
        // The table shows this node's holdings a little late.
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
