//! The targets of jobs that take the host metrics of members from their daemons.

use crate::names::{JOB, PUSHED_BY, UP};
use crate::{LabelSet, Selector, SeriesKey};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Starts the names of the host metrics that node_exporter also has.
pub const NODE_EXPORTER_PREFIX: &str = "node_";

/// The labels of those targets, with `job` and `instance`, by the name of the member.
///
/// Such a target records the member's `node_*` series again under its own labels. So that nothing is
/// counted twice, a selector that would match both sees only the target's. Clones share the labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostTargets(Arc<BTreeMap<String, Vec<LabelSet>>>);

impl HostTargets {
    /// Returns whether `key` is a member's own series, and `selector` also matches a target's copy.
    pub fn hides(&self, selector: &Selector, key: &SeriesKey) -> bool {
        let Some(targets) = self.0.get(&key.target) else {
            return false;
        };
        let is_copied = (key.metric.starts_with(NODE_EXPORTER_PREFIX) || key.metric == UP)
            && !key.labels.contains_key(JOB)
            && !key.labels.contains_key(PUSHED_BY);
        let is_copy = |target: &LabelSet| target.iter().all(|(k, value)| key.label(k) == value);
        let matches_copy = |target: &LabelSet| {
            selector.matchers().iter().all(|matcher| {
                let name = matcher.label();
                matcher.matches(target.get(name).unwrap_or_else(|| key.label(name)))
            })
        };
        is_copied && !targets.iter().any(is_copy) && targets.iter().any(matches_copy)
    }
}

impl FromIterator<(String, LabelSet)> for HostTargets {
    fn from_iter<I: IntoIterator<Item = (String, LabelSet)>>(targets: I) -> HostTargets {
        let mut by_member = BTreeMap::<_, Vec<_>>::new();
        for (member, labels) in targets {
            by_member.entry(member).or_default().push(labels);
        }
        HostTargets(Arc::new(by_member))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_series_is_hidden_only_where_its_copy_is_selected() {
        let labels = [("job", "hosts"), ("instance", "n1:9100"), ("rack", "a")];
        let targets = HostTargets::from_iter([("n1".into(), labels.into())]);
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
