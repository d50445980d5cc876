//! Divides a read of many metrics from the external store into reads of a few metrics each.
//!
//! The store keeps its rows sorted by metric. A [portion](super::portions) has all selected series of some instances,
//! so each portion of `{job="site"}` would make the store scan the rows of every metric. With 800 targets, that is 45
//! scans of the whole table. A read of a few metrics scans only their rows.

use super::archive;
use crate::reading::context::task::Task;
use crate::reading::types::need::{Metrics, Need};
use peermon_api::archive::{KeyPart, ListArchivedKeys};
use peermon_model::names::{INSTANCE, NAME_LABEL};
use peermon_model::{Selector, Timestamp};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// A read gets one group of metrics for this many instances, because all their series fit in about one portion.
const INSTANCES_PER_GROUP: usize = 24;
/// With more groups, the fixed cost of their requests would outweigh the rows that they save.
const GROUPS_MAX: usize = 32;
/// The most metrics in a group. The external store does not filter by many more names in one statement.
const GROUP_METRICS_MAX: usize = 100;

/// Returns the selector of `need`, and the number of groups to divide its metrics into. Returns `None` if a read of
/// this many `instances` is better left whole.
pub(crate) fn plan(need: &Need, instances: usize) -> Option<(&Selector, usize)> {
    let [selector] = &need.selectors[..] else {
        return None;
    };
    let groups = (instances / INSTANCES_PER_GROUP).min(GROUPS_MAX);
    let is_broad = selector.possible_values(NAME_LABEL).is_none();
    (is_broad && groups > 1).then_some((selector, groups))
}

/// Lists at least the metrics that the external store has for `selector` within the times of `need`. Returns `None`
/// if the store cannot say by `deadline`.
pub(crate) async fn list(
    task: &Task,
    need: &Need,
    selector: &Selector,
    deadline: Instant,
) -> Option<BTreeSet<String>> {
    let request = ListArchivedKeys {
        // Other matchers would make the store list each series, and not only each metric.
        selector: selector.filtered(|matcher| match matcher.label() {
            NAME_LABEL => true,
            INSTANCE => false,
            _ => matcher.required_value().is_some(),
        }),
        parts: [KeyPart::Metric].into(),
        from: need.since(),
        to: Timestamp::from_millis(need.times.end().saturating_add(1)),
    };
    let mut failures = Vec::new();
    let listing = archive::call(&task.evaluator.cx, task.source, &request, &mut failures);
    let keys = timeout_at(deadline, listing).await.ok()?.ok()?;
    let names = BTreeSet::from_iter(keys.into_iter().map(|key| key.metric));
    (!names.is_empty()).then_some(names)
}

/// Returns needs that together select each series of `need` once: about `groups` for the `archived` metrics, and
/// one for the metrics that only the nodes have.
pub(crate) fn divide(need: &Need, archived: BTreeSet<String>, groups: usize) -> Vec<Need> {
    let size = archived.len().div_ceil(groups).clamp(1, GROUP_METRICS_MAX);
    let narrow = |names: &[&String]| {
        let selectors = need.selectors.iter();
        let values = || names.iter().map(|name| name.as_str());
        Need {
            selectors: selectors
                .map(|selector| selector.with_one_of(NAME_LABEL, values()))
                .collect(),
            metrics: Metrics::Only(Arc::new(values().map(String::from).collect())),
            ..need.clone()
        }
    };
    let mut needs = Vec::from_iter(Vec::from_iter(&archived).chunks(size).map(narrow));
    tracing::debug!(
        metrics = archived.len(),
        groups = needs.len(),
        "reading the external store by groups of metrics"
    );
    needs.push(Need {
        metrics: Metrics::Unarchived(Arc::new(archived)),
        ..need.clone()
    });
    needs
}
