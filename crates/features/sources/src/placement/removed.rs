//! Ends a target that was removed while it had no poller.
//!
//! # Invariants
//!
//! - A target that a job lists again, or that this node was polling, is not ended here.
//! - A removal is forgotten after [`RETENTION`], when queries no longer see the target anyway.
//!
//! # Design
//!
//! Its poller may be dead, or may have handed it to a node that never polled it. No node can tell which,
//! and without an end the target's alerts would last for the whole lookback. So the node that would have
//! taken it over records the end, and so does each one that has handed it over lately.

use crate::definition::scrape_job::placement::{Hosts, Placement};
use crate::definition::scrape_job::{Job, Resolved, Target};
use crate::placement::discovery::EXPANDED_BYTES_MAX;
use crate::placement::endings::{Endings, RETENTION};
use crate::placement::manager::TargetId;
use peermon_model::names::{NAME_LABEL, SOURCE_LABEL, SOURCE_UP};
use peermon_model::{LabelSet, SeriesKey};
use peermon_runtime::{Context, now};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use tokio::time::Instant;

/// The targets that jobs have lost lately, and that this node has not ended.
#[derive(Default)]
pub(crate) struct Removed {
    batches: Vec<Batch>,
    /// The targets that this node has left to another, and when.
    handed_over: BTreeMap<TargetId, Instant>,
}

struct Batch {
    job: Arc<Job>,
    targets: Vec<Target>,
    time: Instant,
}

impl Removed {
    /// Notes the targets of `job` that are not among the `new` ones.
    pub(crate) fn add(&mut self, job: &Arc<Job>, old: &Resolved, new: Option<&Resolved>) {
        let kept = new.iter().flat_map(|new| &new.targets);
        let kept = HashSet::<_>::from_iter(kept.map(|target| &target.labels));
        let is_lost =
            |target: &&Target| target.instance().is_some() && !kept.contains(&target.labels);
        if job.spec.has_one_owner() {
            self.batches.push(Batch {
                job: Arc::clone(job),
                targets: old.targets.iter().filter(is_lost).cloned().collect(),
                time: Instant::now(),
            });
        }

        // A discovery can replace all its targets every second. The oldest then end with the lookback.
        let targets = self.batches.iter().flat_map(|batch| &batch.targets);
        let mut bytes: usize = targets.map(Target::memory_bytes).sum();
        while bytes > EXPANDED_BYTES_MAX {
            bytes -= self
                .batches
                .remove(0)
                .targets
                .iter()
                .map(Target::memory_bytes)
                .sum::<usize>();
        }
    }

    /// Notes that this node has stopped polling a target without ending its series.
    pub(crate) fn handle_handover(&mut self, id: TargetId) {
        self.handed_over.insert(id, Instant::now());
    }

    /// Lists the jobs as they were.
    pub(crate) fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.batches.iter().map(|batch| &*batch.job)
    }

    /// Ends the targets for which this node is responsible, unless it has `polled` them itself or they
    /// are among the `current` ones again.
    pub(crate) fn end<'a>(
        &mut self,
        cx: &Context,
        endings: &Endings,
        hosts: &Hosts<'_>,
        polled: &BTreeSet<TargetId>,
        current: impl Iterator<Item = &'a LabelSet>,
    ) {
        self.handed_over
            .retain(|_, time| time.elapsed() < RETENTION);
        self.batches
            .retain(|batch| batch.time.elapsed() < RETENTION && !batch.targets.is_empty());
        if self.batches.is_empty() {
            return;
        }
        let current = HashSet::<_>::from_iter(current);
        let time = now().whole_millis();
        for Batch { job, targets, .. } in &mut self.batches {
            targets.retain(|target| !current.contains(&target.labels));
            let placement = Placement::new(job, &[], hosts);
            let id = |target: &Target| (job.name().to_string(), target.labels.clone());
            let is_responsible = |target: &mut Target| {
                self.handed_over.remove(&id(target)).is_some()
                    || placement.is_ended_by(target, cx.host.id())
            };
            for target in targets.extract_if(.., is_responsible) {
                if !polled.contains(&id(&target)) {
                    endings.end_target(cx, &job.spec, source_up_key(job, &target), time);
                }
            }
        }
    }
}

fn source_up_key(job: &Job, target: &Target) -> SeriesKey {
    let mut labels = target.labels.to_map();
    labels.insert(NAME_LABEL.into(), SOURCE_UP.into());
    SeriesKey::from_labels(labels).with_label(SOURCE_LABEL, job.name())
}
