//! Gives each instance of a query exactly one evaluator, and combines the results.

use super::absence;
use super::catalogues::Places;
use super::choice::Choice;
use super::gaps;
use crate::reading::context::probes::{HOLDER_PROBE_TIMEOUT, Probes};
use crate::reading::context::scope::{Scope, unanswered};
use crate::reading::context::task::Task;
use crate::reading::evaluate::local::SAFE_MODE;
use crate::reading::fetch::archive;
use crate::reading::types::assignment::{Assignment, Holder, Work};
use crate::reading::types::budget::{api_error, before};
use crate::reading::types::limits::DIRECT_NODES_MAX;
use crate::reading::types::need::{self, Latest, Need};
use crate::reading::types::node_labels::NodeLabels;
use crate::reading::types::outcome::{Combination, Origin};
use crate::reading::types::removals::Removal;
use crate::reading::types::time::HOUR;
use crate::recording::holdings::Catalogue;
use crate::replication::ring;
use peermon_api::Error;
use peermon_api::archive::ListArchivedTargets;
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_model::{MemberState, NodeId, Snapshot, Timestamp};
use peermon_promql as promql;
use peermon_runtime::is_live;
use peermon_targets::{Holdings, Summary};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// The number of instances that the asking node evaluates at once from replicas and the external store.
const BATCH_INSTANCES: usize = 1000;
/// How much history every node is assumed to keep, however many targets it polls. If a query reaches back further,
/// `archived_instances` also asks the external store for instances, because the nodes may have evicted some.
const RETENTION_MIN: promql::Millis = 6 * HOUR;
/// The fraction of the time left until the query's deadline that a survey may take.
const SURVEY_SHARE: f64 = 0.25;
/// The fraction of the time left until the query's deadline that evaluators may take. The remainder is kept for
/// reading replicas if an evaluator fails.
const EVALUATION_SHARE: f64 = 0.7;

/// Runs `task` across the cluster: assigns each instance in `scope` that the query can match to one evaluator, and
/// returns the evaluators' combined results. Instances without a working evaluator are evaluated on this node, from
/// replicas and the external store.
///
/// [`Report::unanswered`](crate::reading::types::outcome::Report::unanswered) of the result names every node that
/// the query needed and that did not answer.
pub(crate) async fn distribute(
    task: &Task,
    scope: &Scope,
    deadline: Instant,
) -> Result<Combination, Error> {
    let needs = task.work.needs().map_err(api_error)?;
    let selectors = Vec::from_iter(needs.iter().flat_map(|need| need.selectors.clone()));
    let choice = Choice::new(scope, &selectors, need::since(&needs));
    let mut distribution = Distribution {
        removals: choice.removals(scope, &needs),
        choice,
        total: task.combination(deadline),
        places: Places::default(),
        holders: BTreeMap::new(),
        with_series: BTreeSet::new(),
        failed: scope.evaluator.silent.list(&scope.cx, &scope.table),
        done: HashSet::new(),
        task: task.clone(),
        scope,
        needs,
        deadline,
    };
    if selectors.is_empty() {
        return Ok(distribution.total);
    }

    scope.cx.count("query.reads", 1);
    if task.source != HistorySource::Archive {
        distribution.locate().await?;
        let surveyed = distribution.survey_replicas(&BTreeSet::new()).await?;
        distribution.evaluate_at_holders().await?;
        distribution.survey_replicas(&surveyed).await?;
        distribution.find_absences().await;
    }
    if distribution
        .needs
        .iter()
        .any(|need| need.latest != Latest::Only)
    {
        distribution.evaluate_remaining().await?;
    }
    if task.source != HistorySource::Archive {
        distribution.find_gap().await;
    }
    Ok(distribution.finish())
}

/// Divides `nodes` into groups that each get one request. The first node of a group relays it to the others.
///
/// If `nodes` has more than [`DIRECT_NODES_MAX`] entries, the nodes of each remote zone form one group, and each node
/// in the local zone is a group by itself. Otherwise every node is a group by itself.
pub(crate) fn group_by_zone(table: &Snapshot, nodes: &[NodeId]) -> Vec<Vec<NodeId>> {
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

    // Put the groups for whole zones before the single nodes, so that their requests are sent first. A relayed
    // request takes longer than a direct one.
    let zones = zones.into_values().map(|mut members| {
        // The first node of the group is the relay. Choose the first alive member whose ID comes after this node's
        // ID, wrapping around. Different asking nodes thus tend to use different relays, which spreads the load,
        // while each asking node keeps the same relay and can reuse its connection.
        let own = members.partition_point(|node| node.record.id < table.me) % members.len();
        members.rotate_left(own);
        members.sort_by_key(|node| node.state != MemberState::Alive);
        members.iter().map(|node| node.record.id).collect()
    });
    zones.chain(groups).collect()
}

/// An estimate of how many of the needed samples of one instance a node stores. The variants are ordered from most to
/// fewest, so the node with the lowest variant is the best evaluator.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Share {
    /// The node polled or imported the instance in the past, and those samples may reach the middle of the query's
    /// range or beyond. It therefore probably has at least the first half of the range.
    FirstHalf,
    /// The node records the instance now.
    Present,
    Little,
}

/// The state of one query on the asking node.
struct Distribution<'a> {
    task: Task,
    scope: &'a Scope,
    needs: Vec<Need>,
    deadline: Instant,
    choice: Choice,
    /// See [`Choice::removals`]. This node evaluates those instances, as it does members that are down.
    removals: BTreeMap<String, Removal>,
    total: Combination,
    places: Places,
    /// For each instance, the stores that have data about it according to catalogues and surveys. If the instance is
    /// a member, its own store is not listed.
    holders: BTreeMap<String, BTreeSet<Holder>>,
    /// The instances for which some store may have series that match the query. This excludes instances for which
    /// only series like `up` were found, which show that the instance was polled, but which the query does not
    /// select.
    with_series: BTreeSet<String>,
    /// The nodes that are silent or have failed a request of this query, each with its error. This query sends them
    /// no further assignments.
    failed: BTreeMap<NodeId, String>,
    /// The instances whose results have been added to `total`.
    done: HashSet<String>,
}

impl Distribution<'_> {
    /// Finds the running nodes that store series about instances other than themselves. Uses their catalogues, and
    /// surveys the nodes whose catalogues are missing or inconclusive.
    async fn locate(&mut self) -> Result<(), Error> {
        self.task.evaluator.catch_up().await;
        let deadline = before(self.deadline, SURVEY_SHARE);
        self.places = Places::find(
            self.scope,
            &self.choice,
            &self.needs,
            deadline,
            &mut self.failed,
        )
        .await;
        self.holders = std::mem::take(&mut self.places.holders);
        self.with_series = std::mem::take(&mut self.places.with_series);
        let surveys = std::mem::take(&mut self.places.surveys);
        self.survey(surveys, Origin::Own).await
    }

    /// Finds replicas of the targets that were recorded by nodes that are down or have failed.
    ///
    /// Returns the IDs of the down or failed nodes that may have had data for the query. [`distribute`] calls this
    /// method before and after the evaluation, and passes the first result to the second call as `known`. The
    /// replicas of the nodes in `known` are not surveyed a second time.
    async fn survey_replicas(
        &mut self,
        known: &BTreeSet<NodeId>,
    ) -> Result<BTreeSet<NodeId>, Error> {
        let table = &self.scope.table;
        let missing = table.nodes.iter().filter(|node| {
            let is_missing = !is_live(node) || self.failed.contains_key(&node.record.id);
            is_missing && self.choice.may_hold(node)
        });
        let missing = Vec::from_iter(missing);
        let ids = missing.iter().map(|node| node.record.id).collect();
        let new = missing
            .iter()
            .filter(|node| !known.contains(&node.record.id));
        let (authors, names): (Vec<_>, Vec<_>) = new
            .map(|node| (node.record.id, node.record.name.to_string()))
            .unzip();
        if names.is_empty() || !self.choice.has_others() {
            return Ok(ids);
        }

        let earlier = self.holders.clone();
        let mut holders = ring::holders(table, &names);
        // Survey a holder only if its catalogue is unavailable, or if it has a copy of a missing node's log (one of
        // `authors`) whose contents the catalogue omits. Otherwise, `locate` has already learnt from the catalogue
        // what the holder's copies contain.
        holders.retain(|node| {
            self.places
                .catalogue(*node)
                .is_none_or(|catalogue| authors.iter().any(|id| catalogue.has_unlisted_copy(*id)))
        });
        let only = (!self.choice.is_open).then(|| Vec::from_iter(self.choice.named.clone()));
        let surveys = holders.into_iter().map(|node| (node, only.clone()));
        self.survey(surveys.collect(), Origin::Any).await?;

        // A survey covers all logs on a holder, so it also adds instances to `self.holders` that have nothing to do
        // with the missing nodes. Keep only the non-members that a missing node may have recorded, and then restore
        // the entries from before the survey (`earlier`).
        let since = need::since(&self.needs);
        let held = Vec::from_iter(missing.iter().map(|node| Holdings::since(node, since)));
        let is_affected = |name: &String| held.iter().any(|held| held.may_contain(name));
        self.holders
            .retain(|name, _| self.choice.is_other(name) && is_affected(name));
        for (name, holders) in earlier {
            self.holders.entry(name).or_default().extend(holders);
        }
        Ok(ids)
    }

    /// Chooses the evaluators and runs their assignments. Each running member evaluates its own instance. An instance
    /// that is not a member, such as a target, is evaluated by one of the nodes that recorded it.
    async fn evaluate_at_holders(&mut self) -> Result<(), Error> {
        let mut assignments = BTreeMap::new();
        let origin = Origin::Own;
        for (node, mut names) in std::mem::take(&mut self.places.sole) {
            // According to the catalogues, only `node` recorded the instances in `names`. An instance still cannot be
            // left to `node` alone if `node` has failed, or if a survey found the instance in a second store. Move
            // such instances to `self.holders`, so that their evaluator is chosen with all stores in view.
            for name in names
                .extract_if(.., |name| {
                    self.failed.contains_key(&node)
                        || self.holders.contains_key(name)
                        || self.removals.contains_key(name)
                })
                .collect::<Vec<_>>()
            {
                self.with_series.insert(name.clone());
                self.holders
                    .entry(name)
                    .or_default()
                    .insert(Holder { origin, node });
            }
            if !names.is_empty() {
                let instances = Arc::new(names.into_iter().collect());
                assignments.insert(
                    node,
                    Assignment {
                        instances,
                        is_recorder: true,
                        ..Assignment::new(node)
                    },
                );
            }
        }
        for (name, &node) in &self.choice.live {
            let assignment = assignments.entry(node).or_insert(Assignment::new(node));
            assignment.add(name, [Holder { origin, node }]);
            assignment.add(name, self.holders_of(name));
        }
        assignments.retain(|node, _| !self.failed.contains_key(node));

        for name in self
            .holders
            .keys()
            .filter(|name| self.choice.is_other(name) && !self.removals.contains_key(*name))
        {
            let holders = self.holders_of(name);
            // Choose as evaluator the node that has probably recorded the most samples of the instance, because all
            // other samples must be fetched into the evaluator's memory. Replicas do not count here: an evaluator
            // reads only its own log directly, and fetches even a replica on its own disk like a remote store.
            let recorders = holders.iter().filter(|holder| holder.origin == Origin::Own);
            let best = recorders.min_by_key(|holder| self.share_of(holder.node, name));
            if let Some(&Holder { node, .. }) = best {
                let entry = assignments.entry(node);
                entry.or_insert(Assignment::new(node)).add(name, holders);
            }
        }

        // A node's own log is read wherever it has an instance, so its copies are needed only if the node is missing.
        let down = self.scope.table.nodes.iter().filter(|node| !is_live(node));
        let missing = down
            .map(|node| node.record.id)
            .chain(self.failed.keys().copied());
        for assignment in assignments
            .values_mut()
            .filter(|one| !one.holders.is_empty())
        {
            assignment.missing = Some(missing.clone().collect());
        }
        self.evaluate(assignments).await
    }

    /// Finds out since when each needed node that is not running has been gone, and stores that in `task.absences`.
    /// Holders that are slow to answer are pinged, and the results stay in `task.probes`. If a holder hangs,
    /// `evaluate_remaining` can then skip it without waiting for a second timeout.
    async fn find_absences(&mut self) {
        let missing = self.missing();
        if missing.is_empty() && self.removals.is_empty() {
            return;
        }
        let mut scope = self.scope.clone();
        self.task.probes = Some(
            scope
                .probes
                .get_or_insert(Probes::new(HOLDER_PROBE_TIMEOUT))
                .clone(),
        );
        let start = missing
            .iter()
            .map(|entry| self.times_of(&entry.node).start)
            .min()
            .unwrap_or(0);
        let names = missing.iter().map(|entry| &entry.node);
        let others: BTreeSet<_> = names
            .chain(self.removals.keys())
            .flat_map(|name| self.holders_of(name))
            .map(|holder| holder.node)
            .collect();
        let mut absences =
            absence::find(&scope, &missing, start, others.clone(), &self.places).await;
        absences.extend(absence::find_removed(&scope, &self.removals, others).await);
        self.task.absences = Arc::new(absences);
    }

    /// Finds the period for which the stores lack samples. This comes last, because they delete pages all the time.
    async fn find_gap(&mut self) {
        let has_failed = |node: &NodeId| self.failed.contains_key(node);
        let Some(gap) = gaps::find(self.scope, &self.choice, &self.needs, has_failed).await else {
            return;
        };
        let is_archived = archive::is_used(&self.scope.cx, self.task.source)
            && gap.until.as_millis() <= self.task.evaluator.complete_since().await;
        self.total.report.gap = (!is_archived).then_some(gap);
    }

    /// Returns the period in which missing data of the member `name` could affect the result.
    ///
    /// If the member was polling targets, the period includes the PromQL lookback before the query's start, because a
    /// target's last sample stays valid after its poller stops. Otherwise the lookback is left out, because a
    /// member's own series end as soon as the member stops.
    fn times_of(&self, name: &str) -> Range<promql::Millis> {
        let is_poller = !self.last_targets(name).is_empty();
        let starts = self.needs.iter().map(|need| {
            if is_poller {
                *need.times.start()
            } else {
                need.first
            }
        });
        let ends = self
            .needs
            .iter()
            .map(|need| need.times.end().saturating_add(1));
        starts.min().unwrap_or(0)..ends.max().unwrap_or(0)
    }

    /// Returns a Bloom filter of the other instances, such as targets, that the member `name` was recording according
    /// to its last gossiped holdings. The filter is empty if the query selects only members' built-in series.
    fn last_targets(&self, name: &str) -> Summary {
        let mut targets = Summary::default();
        for node in self
            .scope
            .table
            .nodes
            .iter()
            .filter(|node| !self.choice.is_about_hosts && node.record.name.as_str() == name)
        {
            targets.merge(&Holdings::since(node, peermon_runtime::now()));
        }
        targets
    }

    /// `entry` names a node that did not answer. Sets `entry.unknown` to the periods of the query for which that
    /// node's history is unknown, and returns whether the query should warn about that node.
    ///
    /// An ephemeral node that is off usually needs no warning. The exception is a node that ran within the times of
    /// the query, and polled a target that no other node has taken over.
    fn explain(&self, entry: &mut UnansweredNode) -> bool {
        let times = self.times_of(&entry.node);
        let targets = self.last_targets(&entry.node);
        let has_unpolled = self
            .scope
            .cx
            .targets
            .state()
            .unpolled
            .iter()
            .any(|target| targets.may_contain(&target.instance));
        self.task.absences.explain(entry, &times)
            || (has_unpolled && !self.task.absences.is_off_since(&entry.node, times.start))
    }

    /// Estimates, from the gossiped holdings of `node`, how much of the query's range `node` has recorded for
    /// `instance`.
    fn share_of(&self, node: NodeId, instance: &str) -> Share {
        let Some(holdings) = self.scope.table.node(&node).and_then(Holdings::of) else {
            return Share::Little;
        };
        let middle = |need: &Need| need.times.start().midpoint(*need.times.end());
        let covers_half = |need: &Need| holdings.until.as_millis() >= middle(need);
        if holdings.former.may_contain(instance) && self.needs.iter().all(covers_half) {
            Share::FirstHalf
        } else if holdings.current.may_contain(instance) {
            Share::Present
        } else {
            Share::Little
        }
    }

    /// Evaluates on this node the instances for which no evaluator has returned a result, such as members that are
    /// down. Their series are read from replicas and the external store.
    async fn evaluate_remaining(&mut self) -> Result<(), Error> {
        let mut remaining = self.archived_instances().await?;
        let found = self
            .with_series
            .iter()
            .filter(|name| self.choice.is_other(name));
        let chosen = self.choice.chosen_members().chain(&self.choice.named);
        let removed = self.task.absences.removed().map(|(name, _)| name);
        remaining.extend(chosen.chain(found).chain(removed).cloned());
        let has_archive = archive::is_used(&self.scope.cx, self.task.source);
        let is_empty = |name: &str| self.lacks_series(name) || self.copies_lack_series(name);
        remaining.retain(|name| !self.done.contains(name) && (has_archive || !is_empty(name)));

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
                // If a rule made the query (there is no client) and the batch includes a non-member such as a target,
                // fail instead of warning. The warning would name the target, but rules detect missing data only by
                // the names of unanswered nodes. The rule would wrongly conclude that the target has no series.
                Err(error)
                    if self.task.caller.client().is_none()
                        && batch.iter().any(|name| self.choice.is_other(name)) =>
                {
                    return Err(error);
                }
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

    /// Returns whether the instance `name` is known to have no series that match the query: a catalogue lists the
    /// instance, no store was found to have such series, and no node with data for the query has failed.
    fn lacks_series(&self, name: &str) -> bool {
        self.places.listed.contains(name)
            && !self.with_series.contains(name)
            && !self.removals.contains_key(name)
            && !self
                .failed
                .keys()
                .any(|node| self.places.nodes.contains(node))
    }

    /// Returns whether `name` is a member that is down, and the catalogues of its holders show that it has no series
    /// that match the query. That is usual for a query about a job.
    fn copies_lack_series(&self, name: &str) -> bool {
        let is_down = self.choice.down.iter().any(|entry| entry.node == name);
        if !is_down
            || self.with_series.contains(name)
            || !self.failed.is_empty()
            || self.needs.iter().any(Need::reads_up_of_members)
        {
            return false;
        }
        let holders = ring::holders(&self.scope.table, &[name.into()]).into_iter();
        let catalogues = holders.map(|node| self.places.catalogue(node));
        let Some(catalogues) = catalogues.collect::<Option<Vec<_>>>() else {
            return false;
        };
        let is_whole = |catalogue: &&Catalogue| {
            let mut unlisted = catalogue
                .authors()
                .filter(|id| catalogue.has_unlisted_copy(**id));
            unlisted.all(|id| self.places.catalogue(*id).is_some())
        };
        let mut jobs = catalogues.iter().flat_map(|catalogue| catalogue.jobs());
        catalogues.iter().all(is_whole)
            && jobs.any(|(_, job, is_copy)| is_copy && job.instances.contains_key(name))
    }

    /// Returns whether `node` may store series of the instances that no evaluator has answered for. Returns false
    /// only if the catalogue of `node` lists nothing for the query, and every log that `node` has a copy of belongs
    /// to a node that has supplied its own catalogue and has not failed.
    fn may_have_remaining(&self, node: NodeId) -> bool {
        let is_missing = |author: &NodeId| {
            self.places.catalogue(*author).is_none() || self.failed.contains_key(author)
        };
        self.places.nodes.contains(&node)
            || self
                .places
                .catalogue(node)
                .is_none_or(|catalogue| catalogue.authors().any(is_missing))
    }

    fn fallback(&self, instances: &[String]) -> Assignment {
        let table = &self.scope.table;
        let mut nodes = BTreeSet::new();
        if self.task.source != HistorySource::Archive {
            let mut recorded = instances.to_vec();
            recorded.retain(|name| {
                !self
                    .task
                    .absences
                    .is_off_since(name, self.times_of(name).start)
            });
            recorded.retain(|name| !self.lacks_series(name));
            nodes.extend(ring::holders(table, &recorded));
            nodes.retain(|node| *node == table.me || self.may_have_remaining(*node));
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

    /// Asks the external store for the instances that match the query and are not members, such as former targets.
    /// Returns an empty set without asking if the query names all its instances, if the external store is not used,
    /// or if the query reads the nodes' own stores and those can be expected to have every instance.
    async fn archived_instances(&mut self) -> Result<BTreeSet<String>, Error> {
        let start = self
            .needs
            .iter()
            .map(|need| *need.times.start())
            .min()
            .unwrap_or(0);
        let end = self
            .needs
            .iter()
            .map(|need| *need.times.end())
            .max()
            .unwrap_or(0);
        let is_needed = match self.task.source {
            _ if !self.choice.is_open || end < 0 => false,
            source if !archive::is_used(&self.scope.cx, source) => false,
            HistorySource::Archive => true,
            _ => {
                !self.failed.is_empty()
                    || !self.scope.down.is_empty()
                    || start < peermon_runtime::now().as_millis() - RETENTION_MIN
                    || start < self.task.evaluator.complete_since().await
            }
        };
        if !is_needed {
            return Ok(BTreeSet::new());
        }

        let from = need::since(&self.needs);
        let labels = NodeLabels::since(&self.scope.cx, &self.scope.table, from, |_| true);
        let selectors = self.needs.iter().flat_map(|need| &need.selectors);
        let selectors = selectors.map(|selector| labels.for_store(selector));
        let request = ListArchivedTargets {
            selectors: selectors.collect(),
            from,
            to: Timestamp::from_millis(end + 1),
        };
        let mut failures = Vec::new();
        let listing = archive::call(&self.scope.cx, self.task.source, &request, &mut failures);
        let answer = timeout_at(before(self.deadline, SURVEY_SHARE), listing)
            .await
            .ok();
        let report = &mut self.total.report;
        let mut names = match self.task.accept_archive_answer(answer, failures, report) {
            Err(error @ Error::TooMany(_)) if self.task.source == HistorySource::Auto => {
                report.add_unanswered(unanswered(archive::NAME, error.to_string()));
                Vec::new()
            }
            found => found?,
        };
        names.retain(|name| self.choice.is_other(name));
        names.retain(|name| self.needs.iter().any(|need| need.selects_instance(name)));
        Ok(names.into_iter().collect())
    }

    /// Sends a survey to each of `nodes` that has not failed, to learn of which instances it has data for the query.
    /// The value in `nodes` lists the instances that the node should check, or is `None` for all instances.
    ///
    /// `origin` says whether each node searches only its own log, or all its replicas too.
    async fn survey(
        &mut self,
        nodes: BTreeMap<NodeId, Option<Vec<String>>>,
        origin: Origin,
    ) -> Result<(), Error> {
        let nodes = nodes
            .into_iter()
            .filter(|(node, _)| !self.failed.contains_key(node));
        let surveys = nodes.map(|(node, survey_only)| {
            (
                node,
                Assignment {
                    survey: Some(origin),
                    survey_only,
                    ..Assignment::new(node)
                },
            )
        });
        let surveys = surveys.collect();
        self.run(surveys, before(self.deadline, SURVEY_SHARE)).await
    }

    async fn evaluate(&mut self, assignments: BTreeMap<NodeId, Assignment>) -> Result<(), Error> {
        for (node, assignment) in &assignments {
            tracing::debug!(%node, instances = ?assignment.instances, assignment.is_recorder, holders = ?assignment.holders, "chose the evaluator for a part of a query");
        }
        let me = self.scope.table.me;
        let is_local = !assignments.is_empty() && assignments.keys().all(|node| *node == me);
        let share = if is_local { 1.0 } else { EVALUATION_SHARE };
        let deadline = before(self.deadline, share);
        let nodes: Vec<_> = assignments.keys().copied().collect();
        self.run(assignments, deadline).await?;

        // If the deadline has passed and every evaluator has failed, including this node, the likely cause is the
        // cost of the query and not the network. Report a timeout instead of falling back to replicas.
        let have_all_failed = nodes.iter().all(|node| self.failed.contains_key(node));
        if nodes.contains(&me) && have_all_failed && Instant::now() >= deadline {
            return Err(api_error(promql::Error::Timeout));
        }
        Ok(())
    }

    /// Runs `assignments`, and records which nodes failed, which instances are done, and what the surveys found.
    async fn run(
        &mut self,
        assignments: BTreeMap<NodeId, Assignment>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let nodes: Vec<_> = assignments.keys().copied().collect();
        let groups = match *self.task.work {
            Work::Parts(_) => group_by_zone(&self.scope.table, &nodes),
            // Ask each node directly. A relay helps by combining its zone's PromQL results into a smaller one, but
            // these kinds of work return samples, which a relay could only forward.
            Work::Samples(_) | Work::Inputs(_) => nodes.iter().map(|node| vec![*node]).collect(),
        };
        let groups = groups
            .into_iter()
            .map(|nodes| nodes.iter().map(|id| assignments[id].clone()).collect());
        self.task
            .run(groups.collect(), deadline, &mut self.total)
            .await?;

        self.failed.append(&mut self.total.report.failed);
        for assignment in assignments.into_values() {
            let names = Arc::unwrap_or_clone(assignment.instances).into_iter();
            if self.failed.contains_key(&assignment.node) {
                self.with_series
                    .extend(names.filter(|name| self.choice.is_other(name)));
            } else {
                self.done.extend(names);
            }
        }
        for (node, instances) in std::mem::take(&mut self.total.report.surveyed) {
            for (name, finding) in instances {
                self.with_series
                    .extend(finding.has_series.then(|| name.clone()));
                let found = finding
                    .origins
                    .iter()
                    .map(|&origin| Holder { origin, node });
                self.holders.entry(name).or_default().extend(found);
            }
        }
        Ok(())
    }

    fn holders_of(&self, instance: &str) -> BTreeSet<Holder> {
        let holders = self
            .holders
            .get(instance)
            .filter(|_| self.with_series.contains(instance));
        let holders = holders.into_iter().flatten();
        let working = holders.filter(|holder| !self.failed.contains_key(&holder.node));
        working.copied().collect()
    }

    /// Lists the nodes that the query needs, and that are not running or have failed.
    fn missing(&self) -> Vec<UnansweredNode> {
        let mut missing = Vec::new();
        if self.task.source != HistorySource::Archive {
            missing.clone_from(&self.choice.down);
            let chosen: BTreeSet<_> = self.choice.live.values().collect();
            for node in &self.scope.table.nodes {
                // Report a node in safe mode as missing if the query reads the history of non-members, such as
                // targets. In safe mode the daemon runs without opening its store, so nobody can tell which targets
                // that store has.
                if is_live(node)
                    && node.record.is_in_safe_mode()
                    && self.choice.has_others()
                    && !self.needs.iter().all(Need::is_present)
                {
                    missing.push(unanswered(node.record.name.as_str(), SAFE_MODE.into()));
                }
                let id = &node.record.id;
                let error = match self.failed.get(id) {
                    Some(error) => error.clone(),
                    None if !is_live(node) && !node.hidden => format!("state: {}", node.state),
                    None => continue,
                };
                if chosen.contains(id)
                    || self.places.nodes.contains(id)
                    || self.choice.may_hold(node)
                {
                    missing.push(unanswered(node.record.name.as_str(), error));
                }
            }
        }

        missing
    }

    /// Returns the combined result, after adding to its report the nodes that the user should be warned about. Also
    /// starts pinging the nodes that failed, so that later queries can skip those that hang.
    fn finish(mut self) -> Combination {
        for node in self.failed.keys() {
            self.scope.evaluator.silent.watch(&self.scope.cx, *node);
        }

        let mut missing = self.missing();
        missing.retain_mut(|entry| self.explain(entry));

        // Warn about each name in the request's `nodes` parameter that is not a member and for which no data was
        // found, because it may be misspelt. Names that appear only in an `instance` matcher get no warning, since it
        // is normal in PromQL for a matcher to find nothing.
        let report = &mut self.total.report;
        for name in &self.scope.unknown {
            let is_found = self.done.contains(name)
                || self.with_series.contains(name)
                || report.covered.contains_key(name);
            if self.choice.named.contains(name) && !is_found {
                missing.push(unanswered(name, "not a member".into()));
            }
        }

        for entry in missing {
            report.add_unanswered(entry);
        }
        for entry in &mut report.unanswered {
            let holders = report.covered.remove(&entry.node).unwrap_or_default();
            // If the external store supplied data about this node, assume that the data also covers the periods that
            // the replicas lack (`unknown`). This cannot be checked, because that store does not report its gaps.
            if holders.contains(archive::NAME) {
                entry.unknown.clear();
            }
            entry.covered_by = holders.into_iter().collect();
        }
        self.total
    }
}
