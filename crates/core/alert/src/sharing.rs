//! Decides for which instances a node's own samples are all that a rule would read.
//!
//! An instance is *shared* if another node has series of it that the rule may select: that node polls
//! another source about it, or polled this one within the rule's window. The rule then runs as a
//! query for that instance. Gossip says which nodes may have such series. Each is asked for its jobs
//! and metric names, and again only when they change.

use crate::live::Jobs;
use crate::moment::{Moment, is_live};
use crate::protocol::Output;
use crate::rule::CompiledRule;
use peermon_model::names::NODE_JOB;
use peermon_model::{Instant, NodeId, Selector, Timestamp};
use peermon_promql::LOOKBACK;
use peermon_targets::{HeldJob, Holdings, ListHeld};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The least time between two requests to one node.
const REQUEST_PAUSE: Duration = Duration::from_secs(2);
/// Starts the names of the metrics that only a node itself can report about itself.
const RESERVED_PREFIX: &str = "peermon_";

/// What the other nodes hold.
#[derive(Debug, Default)]
pub(crate) struct Sharing {
    holders: BTreeMap<NodeId, Holder>,
    /// Whether a running node does not know its holdings yet.
    has_loading: bool,
    /// Whether this node has not heard from some members since it started.
    has_awaited: bool,
}

#[derive(Debug, Default)]
struct Holder {
    holdings: Holdings,
    /// Since when it has been down or stopped.
    lost: Option<Timestamp>,
    answer: Option<Answer>,
    /// The instances that rules have asked about since its holdings last changed.
    wanted: BTreeSet<String>,
    /// The version that a request in progress is for.
    asking: Option<u32>,
    next_request: Instant,
}

#[derive(Debug)]
struct Answer {
    version: u32,
    instances: BTreeSet<String>,
    /// `None` if it may hold anything.
    jobs: Option<Vec<HeldJob>>,
}

/// What a rule reads of one instance.
struct Interest<'a> {
    instance: &'a str,
    is_own: bool,
    selectors: &'a [&'a Selector],
    /// The only jobs that matter, if the rule treats each series by itself.
    jobs: Option<&'a BTreeSet<&'a str>>,
    since: Timestamp,
}

impl Sharing {
    pub(crate) fn handle_table_change(&mut self, moment: &Moment<'_>) {
        let mut previous = std::mem::take(&mut self.holders);
        self.has_loading =
            (moment.members()).any(|node| is_live(node) && Holdings::is_loading(node));
        self.has_awaited = moment.table.nodes.iter().any(|node| node.awaited);
        for node in moment
            .members()
            .filter(|node| node.record.id != moment.table.me)
        {
            let id = node.record.id;
            // A node that is starting says nothing for a moment.
            let known = previous.get(&id).filter(|_| Holdings::is_loading(node));
            let Some(holdings) = Holdings::of(node).or(known.map(|known| known.holdings)) else {
                continue;
            };
            let mut holder = previous.remove(&id).unwrap_or_default();
            if holder.holdings != holdings {
                holder.wanted.clear();
            }
            holder.holdings = holdings;
            holder.lost = (!is_live(node)).then(|| moment.wall - node.in_state);
            self.holders.insert(id, holder);
        }
    }

    /// Returns the shared instances among those of which `rule` has samples here. A node that
    /// `is_starting` can poll any target for a moment, before it has heard of the present poller.
    pub(crate) fn find(
        &mut self,
        moment: &Moment<'_>,
        rule: &CompiledRule,
        local: &Jobs<'_>,
        is_starting: bool,
    ) -> BTreeSet<String> {
        let is_unsure = self.has_loading || (is_starting && self.has_awaited);
        let all = Vec::from_iter(rule.selectors());
        let is_open = |s: &&Selector| !s.name().is_some_and(|n| n.starts_with(RESERVED_PREFIX));
        let open = Vec::from_iter(all.iter().copied().filter(is_open));
        let is_per_series = rule.is_per_series();
        let members = std::cell::LazyCell::new(|| moment.members_by_name());

        let mut shared = BTreeSet::new();
        for (&instance, jobs) in local {
            let is_own = instance == moment.name;
            let interest = Interest {
                instance,
                is_own,
                selectors: if is_own { &open } else { &all },
                jobs: is_per_series.then_some(jobs),
                since: moment.wall - rule.window() - Duration::from_millis(LOOKBACK as u64),
            };
            // A member has series of its own, and labels that only queries attach to the others.
            let member = (!is_own).then(|| members.get(instance)).flatten();
            let needs_member = member
                .is_some_and(|node| !is_per_series || !node.record.target_labels().is_empty());
            let mut holders = self.holders.values_mut();
            if needs_member
                || (is_unsure && !is_own && rule.reads_beyond_one_sample())
                || holders.any(|holder| holder.may_have(&interest))
            {
                shared.insert(instance.into());
            }
        }
        shared
    }

    /// Returns whether a running node records series of the instance now.
    pub(crate) fn is_recorded_elsewhere(&self, instance: &str) -> bool {
        let mut running = self.holders.values().filter(|holder| holder.lost.is_none());
        running.any(|holder| holder.holdings.current.may_contain(instance))
    }

    /// Asks the nodes whose answers are missing or out of date.
    pub(crate) fn poll(&mut self, now: Instant, outputs: &mut Vec<Output>) {
        for (id, holder) in &mut self.holders {
            let version = holder.holdings.version;
            let is_answered = holder.answer.as_ref().is_some_and(|answer| {
                answer.version == version && holder.wanted.is_subset(&answer.instances)
            });
            let can_ask = holder.lost.is_none() && holder.asking.is_none();
            if can_ask && !is_answered && !holder.wanted.is_empty() && now >= holder.next_request {
                holder.asking = Some(version);
                holder.next_request = now + REQUEST_PAUSE;
                let instances = holder.wanted.clone();
                outputs.push(Output::ListHeld(*id, ListHeld { instances }));
            }
        }
    }

    /// Takes the result of [`Output::ListHeld`].
    pub(crate) fn handle_held(
        &mut self,
        from: NodeId,
        request: ListHeld,
        result: Result<Option<Vec<HeldJob>>, peermon_api::Error>,
    ) {
        let Some(holder) = self.holders.get_mut(&from) else {
            return;
        };
        if let (Some(version), Ok(jobs)) = (holder.asking.take(), result) {
            let instances = request.instances;
            holder.answer = Some(Answer {
                version,
                instances,
                jobs,
            });
        }
    }
}

impl Holder {
    fn may_have(&mut self, interest: &Interest<'_>) -> bool {
        let Interest {
            instance, since, ..
        } = *interest;
        let is_only_host = |jobs: &BTreeSet<&str>| jobs.iter().all(|job| *job == NODE_JOB);
        if interest.selectors.is_empty()
            || (interest.is_own && interest.jobs.is_some_and(is_only_host))
            || self.lost.is_some_and(|lost| lost < since)
            || !self.holdings.instances_since(since).may_contain(instance)
        {
            return false;
        }
        if !self.wanted.contains(instance) {
            self.wanted.insert(instance.into());
        }

        // An older answer will do for this node itself. Otherwise each change on a node that reports
        // on all members would make all their rules run as queries at once.
        let is_usable = |answer: &&Answer| {
            answer.instances.contains(instance)
                && (answer.version == self.holdings.version || interest.is_own)
        };
        let jobs = self.answer.as_ref().filter(is_usable);
        let jobs = jobs.and_then(|answer| answer.jobs.as_ref());
        jobs.is_none_or(|jobs| jobs.iter().any(|job| interest.includes(job)))
    }
}

impl Interest<'_> {
    fn includes(&self, held: &HeldJob) -> bool {
        let until = held.instances.get(self.instance);
        until.is_some_and(|until| until.is_none_or(|until| until >= self.since))
            && self
                .jobs
                .is_none_or(|jobs| jobs.contains(held.job.as_str()))
            && self
                .selectors
                .iter()
                .any(|selector| held.may_match(selector))
    }
}
