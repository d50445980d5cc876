//! The nodes that may poll each target of the jobs in the cluster settings.

use crate::names::INSTANCE;
use crate::{LabelSet, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The two labels by which rules know a target.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InstanceAndJob {
    /// The label `instance`, such as `db1:9100`.
    pub instance: String,
    /// The label `job`, which is empty if the target has none.
    pub job: String,
}

impl InstanceAndJob {
    /// Copies the values of the two labels.
    pub fn new(instance: &str, job: &str) -> InstanceAndJob {
        InstanceAndJob {
            instance: instance.into(),
            job: job.into(),
        }
    }
}

/// A target of such a job.
#[derive(Debug)]
pub struct PolledTarget {
    /// Its labels, which include `instance`.
    pub labels: LabelSet,
    /// The nodes that may poll it.
    pub pollers: Arc<BTreeSet<NodeId>>,
    /// The member whose machine it measures.
    pub member: Option<NodeId>,
    /// The time between its polls.
    pub interval: Duration,
}

/// All such targets, as this node has derived them from the settings and its table.
#[derive(Debug, Default)]
pub struct PolledTargets {
    /// In order of their instances.
    targets: Vec<PolledTarget>,
}

impl PolledTargets {
    /// Indexes the targets.
    pub fn new(mut targets: Vec<PolledTarget>) -> PolledTargets {
        targets.sort_by(|a, b| a.labels.get(INSTANCE).cmp(&b.labels.get(INSTANCE)));
        PolledTargets { targets }
    }

    /// Returns all targets, in order of their instances.
    pub fn all(&self) -> &[PolledTarget] {
        &self.targets
    }

    /// Returns the targets with this instance.
    pub fn of(&self, instance: &str) -> &[PolledTarget] {
        let instance = Some(instance);
        let start = self
            .targets
            .partition_point(|target| target.labels.get(INSTANCE) < instance);
        let end = self
            .targets
            .partition_point(|target| target.labels.get(INSTANCE) <= instance);
        &self.targets[start..end]
    }
}
