//! Decides where the `job` label takes part in a join.
//!
//! `errors / requests` must stay within each job that has these metrics, while `queue / workers`
//! must work if each comes from a different source. So the job of an operand is ignored if it has
//! only one on a target, and no operand with several jobs has that one.

use super::Instance;
use super::input::Input;
use peermon_model::names::{JOB, NODE_JOB};
use std::collections::{BTreeMap, BTreeSet};

/// The jobs of the series of one input.
#[derive(Clone, Debug, Default)]
pub(super) struct Jobs {
    /// The number of series by target and job.
    counts: BTreeMap<String, BTreeMap<String, usize>>,
    /// The job to ignore on each target.
    sole: BTreeMap<String, String>,
    /// The targets that have gained or lost a job since the last [`update`].
    changed: BTreeSet<String>,
}

impl Jobs {
    /// Returns the job of all series on `target`, if joins ignore it.
    pub(super) fn sole(&self, target: &str) -> Option<&String> {
        self.sole.get(target)
    }

    pub(super) fn add(&mut self, instance: &Instance) {
        let jobs = self.counts.entry(instance.target.clone()).or_default();
        let count = jobs.entry(job(instance).into()).or_default();
        *count += 1;
        if *count == 1 {
            self.changed.insert(instance.target.clone());
        }
    }

    pub(super) fn remove(&mut self, instance: &Instance) {
        let Some(jobs) = self.counts.get_mut(&instance.target) else {
            return;
        };
        if let Some(count @ 2..) = jobs.get_mut(job(instance)) {
            *count -= 1;
            return;
        }
        jobs.remove(job(instance));
        if jobs.is_empty() {
            self.counts.remove(&instance.target);
        }
        self.changed.insert(instance.target.clone());
    }

    fn on(&self, target: &str) -> impl Iterator<Item = &String> {
        self.counts.get(target).into_iter().flat_map(BTreeMap::keys)
    }
}

/// Brings [`Jobs::sole`] up to date after series were added or removed.
pub(super) fn update(inputs: &mut [Input]) {
    let changed: BTreeSet<_> = (inputs.iter_mut())
        .flat_map(|input| std::mem::take(&mut input.jobs.changed))
        .collect();
    for target in changed {
        let distinguishing: BTreeSet<_> = (inputs.iter())
            .filter(|input| input.jobs.on(&target).count() > 1)
            .flat_map(|input| input.jobs.on(&target).cloned())
            .collect();
        for Input { jobs, .. } in inputs.iter_mut() {
            let first = jobs.on(&target).next().cloned();
            match first.filter(|job| job != NODE_JOB && !distinguishing.contains(job)) {
                Some(job) => jobs.sole.insert(target.clone(), job),
                None => jobs.sole.remove(&target),
            };
        }
    }
}

fn job(instance: &Instance) -> &str {
    instance.labels.get(JOB).map_or(NODE_JOB, String::as_str)
}
