//! Ends the series of a target that was removed while its poller was dead.
//!
//! The node that would have taken the target over records the end of its `up`. Queries then end all
//! its series there, as they do wherever the next poller lacks one.

use crate::buffer::{SOURCE_UP, TARGET_UP};
use crate::job::placement::{Hosts, Placement};
use crate::job::{Job, Resolved, Target};
use crate::manager::TargetId;
use peermon_model::names::{NAME_LABEL, SOURCE_LABEL};
use peermon_model::{LabelSet, NodeId, Principal, Series, SeriesId, SeriesKey};
use peermon_runtime::{Context, FirstPoll, now};
use peermon_targets::Summary;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// After the lookback, a series has no value anyway.
const RETENTION: Duration = Duration::from_millis(peermon_promql::LOOKBACK.unsigned_abs());

/// The targets that jobs have lost lately, and that this node has not ended.
#[derive(Default)]
pub(crate) struct Removed {
    batches: Vec<Batch>,
    /// The instances that this node has ended, and when it ended the last.
    ended: Option<(Summary, Instant)>,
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
    }

    /// Returns the instances that this node has ended lately. While it advertises them as its
    /// targets, the alerts of their dead poller can be closed.
    pub(crate) fn ended(&self) -> Option<Summary> {
        let ended = self.ended.filter(|(_, time)| time.elapsed() < RETENTION);
        ended.map(|(instances, _)| instances)
    }

    /// Lists the jobs as they were.
    pub(crate) fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.batches.iter().map(|batch| &*batch.job)
    }

    /// Ends the targets that would now be placed on the node `me`, unless it has `polled` them itself
    /// or they are among the `current` ones again.
    pub(crate) fn end<'a>(
        &mut self,
        cx: &Context,
        hosts: &Hosts<'_>,
        me: NodeId,
        polled: &BTreeSet<TargetId>,
        current: impl Iterator<Item = &'a LabelSet>,
    ) {
        self.batches
            .retain(|batch| batch.time.elapsed() < RETENTION && !batch.targets.is_empty());
        if self.batches.is_empty() {
            return;
        }
        let current = HashSet::<_>::from_iter(current);
        let mut ended = self.ended().unwrap_or_default();
        for Batch { job, targets, .. } in &mut self.batches {
            targets.retain(|target| !current.contains(&target.labels));
            let placement = Placement::new(job, &[], hosts);
            for target in targets.extract_if(.., |target| placement.is_ended_by(target, me)) {
                if !polled.contains(&(job.name().into(), target.labels.clone())) {
                    tracing::debug!(source = job.name(), target = target.instance(), "ending");
                    end_polls(cx, job.name(), &target);
                    ended.insert(target.instance().unwrap_or_default());
                    self.ended = Some((ended, Instant::now()));
                }
            }
        }
    }
}

fn end_polls(cx: &Context, source: &str, target: &Target) {
    let key = |name: &str| {
        let mut labels = target.labels.to_map();
        labels.insert(NAME_LABEL.into(), name.into());
        SeriesKey::from_labels(labels)
    };
    let source_up = key(&SOURCE_UP.name).with_label(SOURCE_LABEL, source);
    let keys = [key(&TARGET_UP.name), source_up.clone()];
    let time = now().whole_millis();
    let series = keys.map(|key| Series {
        id: SeriesId(0),
        key,
        unit: TARGET_UP.unit,
        kind: TARGET_UP.kind,
        producer: Some(Principal::Source(source.into())),
    });
    cx.bus.end_foreign(series.map(|series| (series, time)));
    let poll = FirstPoll {
        key: source_up,
        time,
        is_up: false,
    };
    cx.first_polls.send(Arc::new(poll)).ok();
}
