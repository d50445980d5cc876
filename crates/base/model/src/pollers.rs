//! The nodes that may poll each target of the jobs in the cluster settings.

use crate::names::{INSTANCE, JOB};
use crate::{LabelSet, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A target of such a job.
#[derive(Debug)]
pub struct PolledTarget {
    /// Its labels. Without an `instance`, it stands for the series that a job takes over with their own
    /// labels, as from a Pushgateway.
    pub labels: LabelSet,
    /// The nodes that may poll it.
    pub pollers: Arc<BTreeSet<NodeId>>,
    /// The member whose machine it measures.
    pub member: Option<NodeId>,
}

/// All such targets, as this node has derived them from the settings and its table.
#[derive(Debug, Default)]
pub struct PolledTargets {
    /// In order of their instances.
    targets: Vec<PolledTarget>,
    jobs: BTreeSet<String>,
}

impl PolledTargets {
    /// Indexes the targets.
    pub fn new(mut targets: Vec<PolledTarget>) -> PolledTargets {
        targets.sort_by(|a, b| a.labels.get(INSTANCE).cmp(&b.labels.get(INSTANCE)));
        let jobs = BTreeSet::from_iter(targets.iter().filter_map(|target| target.labels.get(JOB)));
        let jobs = jobs.into_iter().map(String::from).collect();
        PolledTargets { targets, jobs }
    }

    /// Returns the targets with this instance, or those with none.
    pub fn of(&self, instance: Option<&str>) -> &[PolledTarget] {
        let start = self
            .targets
            .partition_point(|target| target.labels.get(INSTANCE) < instance);
        let end = self
            .targets
            .partition_point(|target| target.labels.get(INSTANCE) <= instance);
        &self.targets[start..end]
    }

    /// Returns whether any target has this `job`.
    pub fn has_job(&self, job: &str) -> bool {
        self.jobs.contains(job)
    }
}
