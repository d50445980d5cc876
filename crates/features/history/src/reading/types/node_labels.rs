//! Attaches the labels of a member, such as `zone`, to its series. Each sample gets those of its own time.

use super::label_changes;
use super::label_periods::{self, Period};
use peermon_model::{LabelSet, Matcher, NodeEntry, Selector, SeriesKey, Snapshot, Timestamp};
use peermon_promql::{
    self as promql, Millis, Read, StoredSeries, Visitor, matches_series, series_labels,
};
use peermon_runtime::{Context, is_live};
use peermon_storage::TieredSeries;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The labels that queries attach to the series of members.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeLabels {
    by_instance: BTreeMap<String, LabelSet>,
    /// The labels that instances had before, each with the time until which it had them, oldest first.
    former: BTreeMap<String, Vec<(Millis, LabelSet)>>,
    names: BTreeSet<String>,
    none: LabelSet,
    host_targets: peermon_model::HostTargets,
}

impl NodeLabels {
    /// Collects the present labels of the members for whose names `is_wanted` is true.
    pub(crate) fn new(table: &Snapshot, is_wanted: impl Fn(&str) -> bool) -> NodeLabels {
        let mut all = NodeLabels::default();
        for (name, node) in by_name(table, is_wanted) {
            let labels = node.record.target_labels();
            all.names.extend(labels.keys().map(String::from));
            all.by_instance.insert(name.into(), labels);
        }
        all
    }

    /// Like [`NodeLabels::new`], with all labels that they and removed members have had since `start`.
    pub(crate) fn since(
        cx: &Context,
        table: &Snapshot,
        start: Timestamp,
        is_wanted: impl Fn(&str) -> bool,
    ) -> NodeLabels {
        let mut all = NodeLabels::new(table, &is_wanted);
        label_changes::visit(cx, table, start, |former, node| {
            // History follows a node to its present name.
            let name = node.map_or(former.name, |node| node.record.name.as_str());
            if is_wanted(name) {
                let labels = former.labels.iter();
                let labels = LabelSet::from_iter(labels.map(|(k, v)| (k.as_str(), v.as_str())));
                let periods = all.former.entry(name.into()).or_default();
                periods.push((former.until.as_millis(), labels));
                all.names.extend(former.labels.keys().cloned());
            }
        });
        all
    }

    /// Leaves out the labels that members got only after `end`.
    pub(crate) fn until(mut self, end: Timestamp) -> NodeLabels {
        for (name, periods) in &mut self.former {
            let ended = periods.partition_point(|(until, _)| *until <= end.as_millis());
            if let Some((_, labels)) = periods.drain(ended..).next() {
                self.by_instance.insert(name.clone(), labels);
            }
        }
        self
    }

    /// Makes [`NodeLabels::matches`] hide a member's built-in series if a scraped target, such as a node_exporter
    /// on the same machine, supplies them too.
    pub(crate) fn with_host_targets(mut self, cx: &Context) -> NodeLabels {
        self.host_targets = cx.targets.of_hosts();
        self
    }

    /// Returns the labels of each member whose labels have not changed, by its name.
    pub(crate) fn into_unchanged(mut self) -> BTreeMap<String, LabelSet> {
        let former = &self.former;
        self.by_instance
            .retain(|name, _| !former.contains_key(name));
        self.by_instance
    }

    /// Returns whether any of the members has had other labels.
    pub(crate) fn has_changes(&self) -> bool {
        !self.former.is_empty()
    }

    /// Returns whether any of the members has this label.
    pub(crate) fn has(&self, label: &str) -> bool {
        self.names.contains(label)
    }

    /// Returns whether the labels of the member `instance`, such as `zone`, satisfy `matcher`. Also returns true if
    /// they cannot decide: `instance` is not a known member, or no member has the label that `matcher` tests.
    pub(crate) fn allows(&self, instance: &str, matcher: &Matcher) -> bool {
        let matches =
            |labels: &LabelSet| matcher.matches(labels.get(matcher.label()).unwrap_or_default());
        !self.by_instance.contains_key(instance)
            || !self.has(matcher.label())
            || self.of_instance(instance).any(matches)
    }

    /// Returns `selector` without its matchers for members' labels, such as `zone`, because those labels are not
    /// stored with the series. The returned selector can match too much, so the caller must filter the series that it
    /// reads with [`NodeLabels::matches`].
    pub(crate) fn for_store(&self, selector: &Selector) -> Selector {
        selector.filtered(|matcher| !self.has(matcher.label()))
    }

    /// Returns whether `selector` matches `key` with the labels of any time.
    pub(crate) fn matches(&self, selector: &Selector, key: &SeriesKey) -> bool {
        let mut all = self.of_instance(&key.target);
        all.any(|labels| matches_series(selector, key, labels))
            && !self.host_targets.hides(selector, key)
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

    /// Lists the labels that the series `key` has had and that any of `selectors` matches: those in `key` and, if the
    /// series is about a member, that member's labels, such as `zone`.
    pub(crate) fn of_series(&self, key: &SeriesKey, selectors: &[Selector]) -> Vec<LabelSet> {
        let has_changed = self.former.contains_key(&key.target);
        let all = self.of_instance(&key.target).filter(|labels| {
            !has_changed || selectors.iter().any(|one| matches_series(one, key, labels))
        });
        all.map(|labels| series_labels(key, labels)).collect()
    }

    /// Gives a series its labels, and passes it to `visit`. If they have changed, it becomes one series for each set of
    /// labels that `read` selects.
    pub(crate) fn visit_labelled(
        &self,
        key: &SeriesKey,
        read: &Read,
        mut series: StoredSeries,
        visit: &mut Visitor<'_>,
    ) -> Result<(), promql::Error> {
        if !self.former.contains_key(&key.target) {
            series.labels = series_labels(key, self.latest(&key.target));
            return visit(series);
        }
        let is_removed = !self.by_instance.contains_key(&key.target);
        let periods = self.periods(&key.target).map(|(until, labels)| Period {
            until,
            follows_removal: is_removed && until == Millis::MAX,
            labels: matches_series(&read.selector, key, labels).then(|| series_labels(key, labels)),
        });
        let divided = label_periods::divide(&series, periods.collect(), read.detail);
        divided.into_iter().try_for_each(visit)
    }

    /// Removes the samples at whose time none of `selectors` matches the series.
    pub(crate) fn retain_matching(&self, selectors: &[Selector], data: &mut TieredSeries) {
        let key = &data.series.key;
        if !self.former.contains_key(&key.target) {
            return;
        }
        let matches = |labels| selectors.iter().any(|one| matches_series(one, key, labels));
        let periods = self.periods(&key.target);
        let periods = Vec::from_iter(periods.map(|(until, labels)| (until, matches(labels))));
        let matches_at = |time: Millis| {
            let period = periods.iter().find(|(until, _)| time < *until);
            period.is_some_and(|(_, matches)| *matches)
        };
        data.rollups.retain(|(_, bucket)| matches_at(bucket.time));
        data.samples.retain(|(time, _)| matches_at(*time));
    }

    /// Lists the labels that an instance has had, oldest first. Those of a target that is no member are empty.
    pub(crate) fn of_instance(&self, name: &str) -> impl Iterator<Item = &LabelSet> {
        self.periods(name).map(|(_, labels)| labels)
    }

    fn periods(&self, name: &str) -> impl Iterator<Item = (Millis, &LabelSet)> {
        let former = self.former.get(name).into_iter().flatten();
        let former = former.map(|(until, labels)| (*until, labels));
        former.chain([(Millis::MAX, self.latest(name))])
    }

    fn latest(&self, name: &str) -> &LabelSet {
        self.by_instance.get(name).unwrap_or(&self.none)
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
