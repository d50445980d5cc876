//! Gives each instance of a query exactly one evaluator, and combines the results.

use super::budget::before;
use super::choice::{Choice, NodeLabels};
use super::outcome::Combination;
use super::promql::{all_reads, api_error};
use super::scope::{SECONDS_MAX, Scope, unanswered};
use super::series::HOUR;
use super::task::{Assignment, Holder, Origin, Task};
use crate::replication::ring;
use peermon_api::Error;
use peermon_api::history::HistorySource;
use peermon_model::{MemberState, NodeId, Snapshot, Timestamp};
use peermon_promql::{self as promql, Read};
use peermon_runtime::is_live;
use peermon_storage::{RangeQuery, SeriesFilter};
use peermon_targets::Summary;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// With more nodes than this, each other zone combines its own results.
const DIRECT_NODES_MAX: usize = 64;
/// Instances without an evaluator whose copies this node fetches together.
const BATCH_INSTANCES: usize = 16;
/// The shares of the remaining time for a survey, and for an evaluation that has a fallback.
const SURVEY_SHARE: f64 = 0.25;
const EVALUATION_SHARE: f64 = 0.7;

/// Evaluates the parts of `task` over the instances of `scope`.
///
/// [`Report::unanswered`](super::outcome::Report::unanswered) of the result names every node that
/// the query needed and that did not answer.
pub(super) async fn distribute(
    task: &Task,
    scope: &Scope,
    deadline: Instant,
) -> Result<Combination, Error> {
    let reads = all_reads(&task.parts).map_err(api_error)?;
    let selectors: Vec<_> = reads.iter().map(|read| read.selector.clone()).collect();
    let mut distribution = Distribution {
        choice: Choice::new(scope, &selectors),
        total: Combination::new(&task.parts, task.budget(deadline)),
        holders: BTreeMap::new(),
        failed: BTreeMap::new(),
        done: BTreeSet::new(),
        task,
        scope,
        reads,
        deadline,
    };
    if task.parts.is_empty() {
        return Ok(distribution.total);
    }

    if task.source != HistorySource::Archive {
        distribution.survey_pollers().await?;
        distribution.evaluate_members().await?;
        distribution.survey_replicas().await?;
        distribution.evaluate_at_pollers().await?;
    }
    distribution.evaluate_remaining().await?;
    Ok(distribution.finish())
}

/// Groups the nodes of each other zone if there are many nodes. The first of a group combines it.
pub(super) fn group_by_zone(table: &Snapshot, nodes: &[NodeId]) -> Vec<Vec<NodeId>> {
    let own_zone = table.node(&table.me).map(|node| &node.record.zone);
    let mut groups = Vec::new();
    let mut zones = BTreeMap::<_, Vec<_>>::new();
    for id in nodes {
        match table.node(id) {
            Some(node) if nodes.len() > DIRECT_NODES_MAX && Some(&node.record.zone) != own_zone => {
                zones.entry(&node.record.zone).or_default().push(node);
            }
            _ => groups.push(vec![*id]),
        }
    }

    // Zones come first because they take longest.
    let zones = zones.into_values().map(|mut members| {
        // Each asking node has its own choice, whose connections then stay open.
        let own = members.partition_point(|node| node.record.id < table.me) % members.len();
        members.rotate_left(own);
        members.sort_by_key(|node| node.state != MemberState::Alive);
        members.iter().map(|node| node.record.id).collect()
    });
    zones.chain(groups).collect()
}

/// The state of one query on the asking node.
struct Distribution<'a> {
    task: &'a Task,
    scope: &'a Scope,
    reads: Vec<Read>,
    deadline: Instant,
    choice: Choice,
    total: Combination,
    /// The stores that surveys found, by instance. A member's own store is not listed.
    holders: BTreeMap<String, BTreeSet<Holder>>,
    /// The nodes that have failed, and are not asked again.
    failed: BTreeMap<NodeId, String>,
    /// The instances that are in `total`.
    done: BTreeSet<String>,
}

impl Distribution<'_> {
    /// Finds the nodes that poll members, for example through a batch scheduler.
    async fn survey_pollers(&mut self) -> Result<(), Error> {
        let nodes = self.scope.table.nodes.iter();
        let pollers = nodes
            .filter(|node| is_live(node) && Summary::may_poll(node, self.choice.chosen_members()));
        let pollers = pollers.map(|node| node.record.id).collect();
        self.survey(pollers, Origin::Own).await
    }

    /// Has each member evaluate its own instance, and finds the instances that are not members.
    async fn evaluate_members(&mut self) -> Result<(), Error> {
        let first = self.member_assignments();
        self.evaluate(first.clone()).await?;

        // A former poller of a member shows only now.
        let again = self.member_assignments();
        let has_new_holder = |(id, new): (&NodeId, &Assignment)| {
            (first.get(id)).is_some_and(|old| {
                new.holders
                    .keys()
                    .any(|holder| !old.holders.contains_key(holder))
            })
        };
        if again.iter().any(has_new_holder) {
            self.total = Combination::new(&self.task.parts, self.task.budget(self.deadline));
            self.done.clear();
            self.evaluate(again).await?;
        }
        Ok(())
    }

    fn member_assignments(&self) -> BTreeMap<NodeId, Assignment> {
        let others = self.choice.holders_of_others(&self.scope.table);
        let mut assignments = surveys(others, Origin::Own);
        for (name, &node) in &self.choice.live {
            let mut assignment = Assignment::new(node);
            let origin = Origin::Own;
            assignment.add(name, [Holder { origin, node }]);
            assignment.add(name, self.holders_of(name));
            assignment.survey = self.choice.has_others().then_some(origin);
            assignments.insert(node, assignment);
        }
        assignments.retain(|node, _| !self.failed.contains_key(node));
        assignments
    }

    /// Finds the replicas of what the missing nodes polled.
    async fn survey_replicas(&mut self) -> Result<(), Error> {
        let table = &self.scope.table;
        let missing = table.nodes.iter().filter(|node| {
            let is_missing = !is_live(node) || self.failed.contains_key(&node.record.id);
            is_missing && self.choice.is_poller(node)
        });
        let missing: Vec<_> = missing.collect();
        if missing.is_empty() || !self.choice.has_others() {
            return Ok(());
        }
        let names = missing.iter().map(|node| node.record.name.to_string());
        let holders = ring::holders(table, &Vec::from_iter(names));
        (self.survey(holders.into_iter().collect(), Origin::Any)).await?;

        // The holders also list what they poll themselves, and their replicas of running pollers.
        for (name, holders) in &mut self.holders {
            let is_affected = missing.iter().any(|node| Summary::may_poll(node, [name]));
            if !is_affected && holders.iter().any(|holder| holder.origin == Origin::Own) {
                holders.retain(|holder| holder.origin == Origin::Own);
            }
        }
        Ok(())
    }

    /// Has each instance that is not a member evaluated by a node that has its series.
    async fn evaluate_at_pollers(&mut self) -> Result<(), Error> {
        let mut assignments = BTreeMap::new();
        for name in self.holders.keys() {
            let holders = self.holders_of(name);
            // The own stores sort first. Replicas are not streamed, so they gain nothing.
            let poller = holders.first().filter(|first| first.origin == Origin::Own);
            if let Some(&Holder { node, .. }) = poller.filter(|_| self.choice.is_other(name)) {
                let entry = assignments.entry(node);
                entry.or_insert(Assignment::new(node)).add(name, holders);
            }
        }
        self.evaluate(assignments).await
    }

    /// Evaluates the instances that no node has answered for, from replicas and the external store.
    async fn evaluate_remaining(&mut self) -> Result<(), Error> {
        let mut remaining = self.archived_instances().await?;
        let found = (self.holders.keys()).filter(|name| self.choice.is_other(name));
        let chosen = self.choice.chosen_members().chain(&self.choice.named);
        remaining.extend(chosen.chain(found).cloned());
        remaining.retain(|name| !self.done.contains(name));

        let remaining = Vec::from_iter(remaining);
        let mut batches: Vec<_> = remaining.chunks(BATCH_INSTANCES).collect();
        let deadline = before(self.deadline, EVALUATION_SHARE);
        while let Some(batch) = batches.pop() {
            let assignment = self.fallback(batch);
            match self.task.evaluate_locally(assignment, deadline).await {
                Ok(outcome) => self.total.add(outcome).await?,
                Err(Error::TooMany(_)) if batch.len() > 1 => {
                    batches.extend(batch.chunks(batch.len() / 2));
                }
                Err(error @ Error::Conflict(_)) => return Err(error),
                Err(error) if self.task.source == HistorySource::Archive => return Err(error),
                Err(error) => {
                    for name in batch {
                        let problem = format!("its copies could not be read: {error}");
                        self.total.report.add_unanswered(unanswered(name, problem));
                    }
                }
            }
        }
        Ok(())
    }

    fn fallback(&self, instances: &[String]) -> Assignment {
        let table = &self.scope.table;
        let mut nodes = BTreeSet::new();
        if self.task.source != HistorySource::Archive {
            nodes.extend(ring::holders(table, instances));
            let known = instances.iter().flat_map(|name| self.holders_of(name));
            nodes.extend(known.map(|holder| holder.node));
            nodes.retain(|node| !self.failed.contains_key(node));
        }

        let mut assignment = Assignment::new(table.me);
        let origin = Origin::Any;
        for name in instances {
            assignment.add(name, nodes.iter().map(|&node| Holder { origin, node }));
        }
        assignment
    }

    /// Lists the instances in the external store that are not members, if the nodes may lack some.
    async fn archived_instances(&mut self) -> Result<BTreeSet<String>, Error> {
        let start = self.reads.iter().map(|read| read.start).min().unwrap_or(0);
        let end = self.reads.iter().map(|read| read.end).max().unwrap_or(0);
        let is_needed = match self.task.source {
            _ if !self.choice.is_open || end < 0 => false,
            HistorySource::Embedded => false,
            HistorySource::Archive => true,
            HistorySource::Auto => {
                !self.failed.is_empty()
                    || !self.scope.down.is_empty()
                    || start < self.task.evaluator.recorded_since().await
            }
        };
        if !is_needed {
            return Ok(BTreeSet::new());
        }

        let labels = NodeLabels::new(&self.scope.table, |_| true);
        let selectors = (self.reads.iter()).map(|read| labels.for_store(&read.selector));
        // Rollups list the series cheaply, but only for whole hours.
        let end = (end + HOUR).min(SECONDS_MAX * 1000);
        let start = (start / HOUR * HOUR).clamp(0, end - 1);
        let query = RangeQuery {
            filter: SeriesFilter {
                selectors: Vec::from_iter(selectors.collect::<BTreeSet<_>>()),
                ..SeriesFilter::default()
            },
            range: Timestamp::from_millis(start)..Timestamp::from_millis(end),
            step: Duration::from_secs(SECONDS_MAX as u64),
            totals: true,
        };
        let deadline = before(self.deadline, SURVEY_SHARE);
        let report = &mut self.total.report;
        let found = self.task.read_archive(&query, deadline, report).await?;
        let names = found.iter().map(|data| &data.series.key.target);
        let names = names.filter(|name| self.choice.is_other(name));
        Ok(names.cloned().collect())
    }

    async fn survey(&mut self, mut nodes: BTreeSet<NodeId>, origin: Origin) -> Result<(), Error> {
        nodes.retain(|node| !self.failed.contains_key(node));
        let deadline = before(self.deadline, SURVEY_SHARE);
        self.run(surveys(nodes, origin), origin, deadline).await
    }

    async fn evaluate(&mut self, assignments: BTreeMap<NodeId, Assignment>) -> Result<(), Error> {
        let me = self.scope.table.me;
        let is_local = !assignments.is_empty() && assignments.keys().all(|node| *node == me);
        let share = if is_local { 1.0 } else { EVALUATION_SHARE };
        let deadline = before(self.deadline, share);
        let nodes: Vec<_> = assignments.keys().copied().collect();
        self.run(assignments, Origin::Own, deadline).await?;

        // If no node finishes in time, not even this one, the query is too large.
        let have_all_failed = nodes.iter().all(|node| self.failed.contains_key(node));
        if nodes.contains(&me) && have_all_failed && Instant::now() >= deadline {
            return Err(api_error(promql::Error::Timeout));
        }
        Ok(())
    }

    /// Runs assignments whose surveys are of `origin`, and notes what became of them.
    async fn run(
        &mut self,
        assignments: BTreeMap<NodeId, Assignment>,
        origin: Origin,
        deadline: Instant,
    ) -> Result<(), Error> {
        let nodes: Vec<_> = assignments.keys().copied().collect();
        let groups = group_by_zone(&self.scope.table, &nodes).into_iter();
        let groups = groups.map(|nodes| nodes.iter().map(|id| assignments[id].clone()).collect());
        (self.task.run(groups.collect(), deadline, &mut self.total)).await?;

        self.failed.append(&mut self.total.report.failed);
        for assignment in assignments.into_values() {
            if !self.failed.contains_key(&assignment.node) {
                self.done.extend(assignment.instances);
            }
        }
        for (node, instances) in std::mem::take(&mut self.total.report.surveyed) {
            for name in instances {
                let holders = self.holders.entry(name).or_default();
                holders.insert(Holder { origin, node });
            }
        }
        Ok(())
    }

    fn holders_of(&self, instance: &str) -> BTreeSet<Holder> {
        let holders = self.holders.get(instance).into_iter().flatten();
        let working = holders.filter(|holder| !self.failed.contains_key(&holder.node));
        working.copied().collect()
    }

    /// Completes the list of the nodes that did not answer.
    fn finish(mut self) -> Combination {
        let mut missing = Vec::new();
        if self.task.source != HistorySource::Archive {
            missing.clone_from(&self.choice.down);
            let chosen: BTreeSet<_> = self.choice.live.values().collect();
            let holders = self.holders.values().flatten();
            let holders = holders.filter(|holder| holder.origin == Origin::Own);
            let holders: BTreeSet<_> = holders.map(|holder| &holder.node).collect();
            for node in &self.scope.table.nodes {
                let id = &node.record.id;
                let error = match self.failed.get(id) {
                    Some(error) => error.clone(),
                    None if !is_live(node) && !node.hidden => format!("state: {}", node.state),
                    None => continue,
                };
                if chosen.contains(id) || holders.contains(id) || self.choice.is_poller(node) {
                    missing.push(unanswered(node.record.name.as_str(), error));
                }
            }
        }

        // A name that only a matcher has is not a mistake if it has no series.
        let report = &mut self.total.report;
        for name in &self.scope.unknown {
            let is_found = self.holders.contains_key(name) || report.covered.contains_key(name);
            if self.choice.named.contains(name) && !is_found {
                missing.push(unanswered(name, "not a member".into()));
            }
        }

        for entry in missing {
            report.add_unanswered(entry);
        }
        for entry in &mut report.unanswered {
            let holders = report.covered.remove(&entry.node).unwrap_or_default();
            entry.covered_by = holders.into_iter().collect();
        }
        self.total
    }
}

fn surveys(nodes: BTreeSet<NodeId>, origin: Origin) -> BTreeMap<NodeId, Assignment> {
    let survey = |node| Assignment {
        survey: Some(origin),
        ..Assignment::new(node)
    };
    nodes.into_iter().map(|node| (node, survey(node))).collect()
}
