//! Attaches the labels of a member, such as `zone`, to its series.

use peermon_model::{LabelSet, Matcher, NodeEntry, Selector, SeriesKey, Snapshot};
use peermon_promql::{matches_series, series_labels};
use peermon_runtime::is_live;
use std::collections::{BTreeMap, BTreeSet, HashMap};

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

    /// Makes [`NodeLabels::matches`] hide a member's built-in series if a scraped target, such as a node_exporter
    /// on the same machine, supplies them too.
    pub(crate) fn with_host_targets(mut self, cx: &peermon_runtime::Context) -> NodeLabels {
        self.host_targets = cx.targets.of_hosts();
        self
    }

    /// Returns the labels of each member, by its name.
    pub(crate) fn by_instance(&self) -> &BTreeMap<String, LabelSet> {
        &self.by_instance
    }

    /// Returns whether any of the members has this label.
    pub(crate) fn has(&self, label: &str) -> bool {
        self.names.contains(label)
    }

    /// Returns whether the labels of the member `instance`, such as `zone`, satisfy `matcher`. Also returns true if
    /// they cannot decide: `instance` is not a known member, or no member has the label that `matcher` tests.
    pub(crate) fn allows(&self, instance: &str, matcher: &Matcher) -> bool {
        match self.by_instance.get(instance) {
            Some(labels) if self.has(matcher.label()) => {
                matcher.matches(labels.get(matcher.label()).unwrap_or_default())
            }
            _ => true,
        }
    }

    /// Returns `selector` without its matchers for members' labels, such as `zone`, because those labels are not
    /// stored with the series. The returned selector can match too much, so the caller must filter the series that it
    /// reads with [`NodeLabels::matches`].
    pub(crate) fn for_store(&self, selector: &Selector) -> Selector {
        selector.filtered(|matcher| !self.has(matcher.label()))
    }

    pub(crate) fn matches(&self, selector: &Selector, key: &SeriesKey) -> bool {
        matches_series(selector, key, self.of_node(key)) && !self.host_targets.hides(selector, key)
    }

    /// Returns whether any of `selectors` matches `key`. This is faster than [`NodeLabels::matches`], but requires
    /// that a store has already matched `key` against the result of [`NodeLabels::for_store`].
    pub(crate) fn matches_stored(&self, selectors: &[Selector], key: &SeriesKey) -> bool {
        match selectors {
            [only] if !self.names.iter().any(|name| only.mentions(name)) => {
                !self.host_targets.hides(only, key)
            }
            _ => selectors.iter().any(|one| self.matches(one, key)),
        }
    }

    /// Returns the labels of the series `key` as queries see them: those in `key` and, if the series is about a
    /// member, that member's labels, such as `zone`.
    pub(crate) fn of_series(&self, key: &SeriesKey) -> LabelSet {
        series_labels(key, self.of_node(key))
    }

    fn of_node(&self, key: &SeriesKey) -> &LabelSet {
        self.by_instance.get(&key.target).unwrap_or(&self.none)
    }
}

/// Returns the members of `table` whose names `is_wanted` accepts, keyed by name. If several members share a name,
/// the most recently live one is used.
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
