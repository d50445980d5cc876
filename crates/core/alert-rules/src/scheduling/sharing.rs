//! Decides whether this node has all the samples that a rule reads of a series group.
//!
//! A series group is *shared* if another node records series in it that the rule may select. The rule then runs as a
//! query. Gossip says which peers may have such series. Each of these peers is asked for its jobs and metric names, and
//! is asked again only when its holdings change.

use super::output::RuleOutput;
use crate::cluster::snapshot::{NodeSnapshot, is_live};
use crate::definition::compiled::series_group::SeriesGroup;
use crate::evaluation::context::EvalContext;
use peermon_model::names::NODE_JOB;
use peermon_model::{Instant, NodeId, Selector};
use peermon_targets::{HeldJob, Holdings, ListHeld, Summary};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The minimum time between two [`ListHeld`] requests to the same peer. In a failover, a peer gains targets one by one,
/// and each change of its holdings would otherwise cause a request.
const REQUEST_PAUSE: Duration = Duration::from_secs(2);

/// Whether another node records series of a series group that a rule may select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overlap {
    Shared,
    Exclusive,
    /// Not known yet: a peer's holdings suggest that it records the instance, but it has not answered [`ListHeld`].
    Unknown,
}

/// What the other running nodes are recording.
#[derive(Debug, Default)]
pub struct Sharing {
    holders: BTreeMap<NodeId, Holder>,
    version: u64,
}

#[derive(Debug, Default)]
struct Holder {
    instances: Summary,
    version: u32,
    answer: Option<Answer>,
    has_failed: bool,
    /// The instances for which rules want to know which jobs this peer records. Cleared when the peer's holdings
    /// change.
    wanted: BTreeSet<String>,
    /// While this node is asking the peer for its jobs ([`ListHeld`]): the version of the peer's holdings when the
    /// request was sent. `None` if no request is in progress.
    asking: Option<u32>,
    next_request: Instant,
}

#[derive(Debug)]
struct Answer {
    version: u32,
    instances: BTreeSet<String>,
    jobs: Vec<HeldJob>,
}

impl Sharing {
    /// Returns a counter that increases whenever the results of [`Sharing::overlap`] may have changed.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn handle_member_change(&mut self) {
        self.version += 1;
    }

    pub(crate) fn handle_table_change(&mut self, snapshot: &NodeSnapshot<'_>) {
        let mut previous = std::mem::take(&mut self.holders);
        for node in snapshot
            .members()
            .filter(|node| is_live(node) && node.record.id != snapshot.table.me)
        {
            let Some(holdings) = Holdings::of(node) else {
                continue;
            };
            let mut holder = previous.remove(&node.record.id).unwrap_or_default();
            if (holder.instances, holder.version) != (holdings.current, holdings.version) {
                holder.instances = holdings.current;
                holder.version = holdings.version;
                holder.wanted.clear();
                self.version += 1;
            }
            self.holders.insert(node.record.id, holder);
        }
        self.version += previous.len() as u64;
    }

    /// Returns whether another node records selected series of `group`. `is_assigned` means that this node is the
    /// group's assigned poller and already has series of it.
    pub(crate) fn overlap(
        &mut self,
        eval: &EvalContext<'_>,
        group: &SeriesGroup,
        is_assigned: bool,
    ) -> Overlap {
        let rule = eval.rule;
        let is_own = group.instance == eval.snapshot.name;
        let is_host = group.job.as_deref() == Some(NODE_JOB);
        // If the group's instance is another member, treat the group as shared (evaluated by queries) in two cases.
        // Either the rule may combine the group's series with that member's host metrics, which are not on this node's
        // bus. Or the member has node labels, which queries add to its series but this node's buffer does not.
        if let Some(member) = eval.member(&group.instance).filter(|_| !is_own)
            && ((!rule.is_per_series() && (is_host || group.job.is_none()))
                || !member.record.target_labels().is_empty())
        {
            return Overlap::Shared;
        }
        let selectors = Vec::from_iter(rule.selectors_for(&group.instance));
        if selectors.is_empty()
            || (is_own && is_host && rule.is_per_series())
            || (is_assigned && rule.is_threshold())
        {
            return Overlap::Exclusive;
        }

        let mut overlap = Overlap::Exclusive;
        for holder in self.holders.values_mut() {
            match holder.overlap(group, &selectors) {
                Overlap::Shared => return Overlap::Shared,
                Overlap::Unknown if !holder.has_failed => overlap = Overlap::Unknown,
                // The request to this peer has failed, so assume that the group is shared, with two exceptions. Alerts
                // about this node itself must not depend on a peer. And a group that is limited to one job has only one
                // poller, so the peer is unlikely to record it.
                Overlap::Unknown if !is_own && group.job.is_none() => return Overlap::Shared,
                Overlap::Unknown | Overlap::Exclusive => {}
            }
        }
        overlap
    }

    /// Adds a [`RuleOutput::ListHeld`] request to `outputs` for each peer that has not yet listed its jobs for the
    /// instances that rules need, or whose holdings have changed since it did.
    pub(crate) fn poll(&mut self, now: Instant, outputs: &mut Vec<RuleOutput>) {
        for (id, holder) in &mut self.holders {
            let is_answered = holder.answer.as_ref().is_some_and(|answer| {
                answer.version == holder.version && holder.wanted.is_subset(&answer.instances)
            });
            if holder.asking.is_none()
                && !is_answered
                && !holder.wanted.is_empty()
                && now >= holder.next_request
            {
                holder.asking = Some(holder.version);
                holder.next_request = now + REQUEST_PAUSE;
                let instances = holder.wanted.clone();
                outputs.push(RuleOutput::ListHeld(*id, ListHeld { instances }));
            }
        }
    }

    /// Stores the answer of peer `from` to a [`RuleOutput::ListHeld`] request, or notes that the request failed.
    pub fn handle_held(
        &mut self,
        from: NodeId,
        request: ListHeld,
        result: Result<Vec<HeldJob>, peermon_api::Error>,
    ) {
        let Some(holder) = self.holders.get_mut(&from) else {
            return;
        };
        self.version += u64::from(result.is_ok() || !holder.has_failed);
        holder.has_failed = result.is_err();
        if let (Some(version), Ok(jobs)) = (holder.asking.take(), result) {
            holder.answer = Some(Answer {
                version,
                instances: request.instances,
                jobs,
            });
        }
    }
}

impl Holder {
    /// Returns whether this peer records a series of `group` that `selectors` may match.
    fn overlap(&mut self, group: &SeriesGroup, selectors: &[&Selector]) -> Overlap {
        let instance = &group.instance;
        if !self.instances.may_contain(instance) {
            return Overlap::Exclusive;
        }
        if !self.wanted.contains(instance) {
            self.wanted.insert(instance.clone());
        }

        let answer = self.answer.as_ref().filter(|answer| {
            answer.instances.contains(instance)
                && (answer.version == self.version || self.has_failed)
        });
        let Some(answer) = answer else {
            return Overlap::Unknown;
        };
        let has_series = answer.jobs.iter().any(|held| {
            held.instances.contains(instance)
                && group.job.as_ref().is_none_or(|job| *job == held.job)
                && selectors.iter().any(|selector| held.may_match(selector))
        });
        match has_series {
            true => Overlap::Shared,
            false => Overlap::Exclusive,
        }
    }
}
