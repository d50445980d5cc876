//! Chooses the instances that selectors can match, and attaches the labels of their nodes.

use super::scope::Scope;
use peermon_api::history::UnansweredNode;
use peermon_model::names::{INSTANCE, NO_INSTANCE, RESERVED_LABELS};
use peermon_model::{
    LabelSet, Matcher, NodeEntry, NodeId, Registry, Selector, SeriesKey, Snapshot, Timestamp,
};
use peermon_promql::{matches_series, series_labels};
use peermon_runtime::is_live;
use peermon_targets::Holdings;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The instances of a query.
pub(super) struct Choice {
    /// The chosen members that can be asked, by name.
    pub(super) live: BTreeMap<String, NodeId>,
    /// The chosen members that cannot.
    pub(super) down: Vec<UnansweredNode>,
    /// The instances that the query names and that are not members.
    pub(super) named: BTreeSet<String>,
    /// Whether other instances can match, such as polled targets and former members.
    pub(super) is_open: bool,
    /// Whether only built-in metrics are selected, and no source of the cluster could also supply them.
    pub(super) is_about_hosts: bool,
    /// The names of all members in the scope, chosen or not.
    members: BTreeSet<String>,
    /// The time of the oldest sample that matters.
    pub(super) since: Timestamp,
}

impl Choice {
    pub(super) fn new(scope: &Scope, selectors: &[Selector], since: Timestamp) -> Choice {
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
    pub(super) fn has_others(&self) -> bool {
        self.is_open || !self.named.is_empty()
    }

    /// Returns whether an instance that a store has is chosen, and is not a member.
    pub(super) fn is_other(&self, name: &str) -> bool {
        self.named.contains(name) || (self.is_open && !self.members.contains(name))
    }

    /// Lists the names of the chosen members.
    pub(super) fn chosen_members(&self) -> impl Iterator<Item = &String> {
        self.live
            .keys()
            .chain(self.down.iter().map(|entry| &entry.node))
    }

    /// Returns whether `node` may have series of a chosen instance other than itself.
    pub(super) fn may_hold(&self, node: &NodeEntry) -> bool {
        let held = Holdings::since(node, self.since);
        let mut names = self.chosen_members().chain(&self.named);
        !held.is_empty() && (self.is_open || names.any(|name| held.may_contain(name)))
    }

    /// Returns the live nodes that may have such series.
    pub(super) fn holders(&self, scope: &Scope) -> BTreeSet<NodeId> {
        let nodes = scope.table.nodes.iter();
        let nodes = nodes.filter(|node| is_live(node) && self.may_hold(node));
        // The table shows this node's holdings a little late.
        let me = scope.evaluator.held.has_any() && self.has_others();
        let me = me.then_some(scope.table.me);
        nodes.map(|node| node.record.id).chain(me).collect()
    }
}

/// Lists the matchers that only the label of a node can satisfy. There are some only if the metric
/// is built in, because any other series can have a label of its own that hides that of the node.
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

/// Returns the wanted members by name. Of several with one name, it is the most recently live one.
fn by_name(table: &Snapshot, is_wanted: impl Fn(&str) -> bool) -> HashMap<&str, &NodeEntry> {
    let mut nodes = HashMap::new();
    for node in table
        .nodes
        .iter()
        .filter(|node| is_wanted(node.record.name.as_str()))
    {
        let best = nodes.entry(node.record.name.as_str()).or_insert(node);
        *best = std::cmp::min_by_key(*best, node, |node| (!is_live(node), node.in_state));
    }
    nodes
}

/// The labels that queries attach to the series of members.
#[derive(Default)]
pub(crate) struct NodeLabels {
    by_instance: BTreeMap<String, LabelSet>,
    names: BTreeSet<String>,
    none: LabelSet,
    host_targets: peermon_model::HostTargets,
}

impl NodeLabels {
    /// Collects the labels of the members for whose names `is_wanted` is true.
    pub(crate) fn new(table: &Snapshot, is_wanted: impl Fn(&str) -> bool) -> NodeLabels {
        let mut all = NodeLabels::default();
        for (name, node) in by_name(table, is_wanted) {
            let labels = node.record.target_labels();
            all.names.extend(labels.keys().map(String::from));
            all.by_instance.insert(name.into(), labels);
        }
        all
    }

    /// Makes [`NodeLabels::matches`] hide the series that targets have copies of.
    pub(super) fn with_host_targets(mut self, cx: &peermon_runtime::Context) -> NodeLabels {
        self.host_targets = cx.host_targets.borrow().clone();
        self
    }

    /// Returns the labels of each member, by its name.
    pub(crate) fn by_instance(&self) -> &BTreeMap<String, LabelSet> {
        &self.by_instance
    }

    /// Returns whether any of the members has this label.
    pub(super) fn has(&self, label: &str) -> bool {
        self.names.contains(label)
    }

    /// Returns false if `matcher` is for a label of nodes, and rejects the member `instance`.
    fn allows(&self, instance: &str, matcher: &Matcher) -> bool {
        match self.by_instance.get(instance) {
            Some(labels) if self.has(matcher.label()) => {
                matcher.matches(labels.get(matcher.label()).unwrap_or_default())
            }
            _ => true,
        }
    }

    /// Removes the matchers that a store cannot decide. Use [`NodeLabels::matches`] afterwards.
    pub(crate) fn for_store(&self, selector: &Selector) -> Selector {
        selector.filtered(|matcher| !self.has(matcher.label()))
    }

    pub(crate) fn matches(&self, selector: &Selector, key: &SeriesKey) -> bool {
        matches_series(selector, key, self.of_node(key)) && !self.host_targets.hides(selector, key)
    }

    /// Like [`NodeLabels::matches`] for any of `selectors`, if one of them is known to match [in a store](NodeLabels::for_store).
    pub(super) fn matches_stored(&self, selectors: &[Selector], key: &SeriesKey) -> bool {
        match selectors {
            [only] if !self.names.iter().any(|name| only.mentions(name)) => {
                !self.host_targets.hides(only, key)
            }
            _ => selectors.iter().any(|one| self.matches(one, key)),
        }
    }

    /// Returns all labels of a series, as queries see them.
    pub(super) fn of_series(&self, key: &SeriesKey) -> LabelSet {
        series_labels(key, self.of_node(key))
    }

    fn of_node(&self, key: &SeriesKey) -> &LabelSet {
        self.by_instance.get(&key.target).unwrap_or(&self.none)
    }
}
