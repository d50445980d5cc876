//! Decides where the series of targets take the place of the daemons' own.

use crate::names::{JOB, PUSHED_BY, UP};
use crate::{LabelSet, Registry, Selector, SeriesKey};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Starts the names of the host metrics that node_exporter also has.
pub const NODE_EXPORTER_PREFIX: &str = "node_";

/// The members, and the targets that stand for them.
///
/// Such a target records the member's `node_*` series again under its own labels. So that nothing is
/// counted twice, a selector that would match both sees only the target's. Clones share the labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostTargets {
    /// The labels of the targets, with `job` and `instance`, by the name of the member.
    by_member: Arc<BTreeMap<String, Vec<LabelSet>>>,
    builtin: Arc<Registry>,
}

impl HostTargets {
    /// Takes the names of all members, each with the labels of its targets, and the daemon's metrics.
    pub fn new(by_member: BTreeMap<String, Vec<LabelSet>>, builtin: &Registry) -> HostTargets {
        HostTargets {
            by_member: by_member.into(),
            builtin: builtin.clone().into(),
        }
    }

    /// Returns whether `key` is a member's own series, and `selector` either matches a target's copy too,
    /// or [ignores daemons](Selector::ignores_daemons).
    pub fn hides(&self, selector: &Selector, key: &SeriesKey) -> bool {
        let Some(targets) = self.by_member.get(&key.target) else {
            return false;
        };
        if key.labels.contains_key(JOB) || key.labels.contains_key(PUSHED_BY) {
            return false;
        }

        let is_copied = key.metric.starts_with(NODE_EXPORTER_PREFIX) || key.metric == UP;
        let is_copy = |target: &LabelSet| target.iter().all(|(k, value)| key.label(k) == value);
        let matches_copy = |target: &LabelSet| {
            selector.matchers().iter().all(|matcher| {
                let name = matcher.label();
                matcher.matches(target.get(name).unwrap_or_else(|| key.label(name)))
            })
        };
        let is_hidden = match selector.ignores_daemons() {
            true => self.is_built_in(key),
            false => is_copied && targets.iter().any(matches_copy),
        };
        is_hidden && !targets.iter().any(is_copy)
    }

    /// A target can have a member's job and instance too. Its series then differ in another label.
    fn is_built_in(&self, key: &SeriesKey) -> bool {
        self.builtin
            .find(&key.metric)
            .is_some_and(|metric| key.labels.keys().all(|name| metric.labels.contains(&name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selector_that_ignores_daemons_sees_only_what_targets_and_rules_have() {
        let same = LabelSet::from([("job", "node"), ("instance", "n2")]);
        let members = [("n1".into(), vec![]), ("n2".into(), vec![same])];
        let targets = HostTargets::new(members.into(), &Registry::new([]));
        let selector = r#"{job="node",__daemon__=""}"#.parse().expect("a selector");
        let load = |instance| SeriesKey::new(instance, "peermon_load_1");

        assert!(targets.hides(&selector, &load("n1")));
        for key in [
            load("n1:9100"),
            load("n2"),
            load("n1").with_label("rack", "a"),
            SeriesKey::new("n1", "node_load1:max"),
        ] {
            assert!(!targets.hides(&selector, &key), "{key:?}");
        }
    }

    #[test]
    fn own_series_is_hidden_only_where_its_copy_is_selected() {
        let labels = [("job", "hosts"), ("instance", "n1:9100"), ("rack", "a")];
        let targets = HostTargets::new(
            [("n1".into(), vec![labels.into()])].into(),
            &Registry::new([]),
        );
        for (selector, member, metric, is_hidden) in [
            ("node_load1", "n1", "node_load1", true),
            (r#"up{rack=~"a|"}"#, "n1", "up", true),
            (r#"node_load1{job="node"}"#, "n1", "node_load1", false),
            (r#"node_load1{instance="n1"}"#, "n1", "node_load1", false),
            ("node_load1", "n2", "node_load1", false),
            ("*", "n1", "peermon_cpu_busy_ratio", false),
        ] {
            let key = SeriesKey::new(member, metric);
            let hides = targets.hides(&selector.parse().expect("a selector"), &key);
            assert_eq!(hides, is_hidden, "{selector} {member}");
        }
    }
}
