//! Finds the nodes that store the series of a query. It uses cached catalogues where possible, to avoid sending every
//! node a request for every query.

use super::choice::Choice;
use crate::reading::context::catalogue_cache::{Asker, Consulted};
use crate::reading::context::scope::Scope;
use crate::reading::merge::runs;
use crate::reading::types::assignment::Holder;
use crate::reading::types::limits::{DIRECT_NODES_MAX, SILENCE_MAX};
use crate::reading::types::need::Need;
use crate::reading::types::outcome::Origin;
use crate::recording::holdings::Catalogue;
use crate::replication::ring;
use peermon_model::NodeId;
use peermon_model::names::JOB;
use peermon_runtime::is_live;
use peermon_targets::{Holdings, Summary};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// The nodes that store the series of a query. The series that a member records about itself are not listed.
#[derive(Default)]
pub(super) struct Places {
    /// For each node, the non-member instances of which it is the sole recorder. It can evaluate those without
    /// fetching from other nodes.
    pub(super) sole: BTreeMap<NodeId, Vec<String>>,
    /// For each instance that is not in `sole`, the stores that recorded it within the times of the query.
    pub(super) holders: BTreeMap<String, BTreeSet<Holder>>,
    /// The instances in `holders` that may have series matching the query, because a catalogue lists one of the
    /// selected metrics for their job.
    pub(super) with_series: BTreeSet<String>,
    /// The nodes that must be sent a survey, each with the instances to check. `None` means all instances.
    pub(super) surveys: BTreeMap<NodeId, Option<Vec<String>>>,
    /// The nodes whose catalogues list at least one instance that the query may need to read.
    pub(super) nodes: BTreeSet<NodeId>,
    /// The instances that the query names, that are not members ([`Choice::named`]), and that some catalogue lists.
    pub(super) listed: BTreeSet<String>,
    consulted: Consulted,
}

/// One entry of the catalogue of `node`, which says that the node stores series of `instance` for `job`.
struct Listed<'a> {
    instance: &'a String,
    job: &'a str,
    node: NodeId,
    is_copy: bool,
    /// Whether the node's samples of the instance reach the start of the query's range, less [`runs::MARGIN`]. If
    /// they end before that, they can still matter for a series with a long interval: the last sample of an hourly
    /// poll, for example, may still be its current value.
    is_recent: bool,
}

impl Places {
    /// Finds out, from the running nodes' catalogues, which nodes store the series that `needs` select for the
    /// instances in `choice`. Nodes that do not answer in time are added to `failed`, each with its error.
    pub(super) async fn find(
        scope: &Scope,
        choice: &Choice,
        needs: &[Need],
        deadline: Instant,
        failed: &mut BTreeMap<NodeId, String>,
    ) -> Places {
        let catalogues = &scope.evaluator.catalogues;
        let holders = choice.holders(scope);
        if holders.len() > DIRECT_NODES_MAX {
            // There are too many nodes to fetch each one's catalogue, which takes a connection per node. Passing
            // `None` as a node's catalogue makes `Places::new` plan a survey of that node instead. Surveys can be
            // relayed, and then take only one connection to each other zone.
            return Places::new(
                scope,
                choice,
                needs,
                holders.into_iter().map(|node| (node, None)).collect(),
            );
        }

        // Consult all live nodes and not only `holders`, because a node may have begun to record an instance that its
        // gossiped holdings do not show yet. To save requests in a large cluster, or if the query selects only
        // members' built-in metrics, limit these additional nodes to those whose catalogues are cached.
        let mut nodes = BTreeSet::from_iter(ring::live_nodes(&scope.table));
        if nodes.len() > DIRECT_NODES_MAX || (choice.is_about_hosts && !choice.has_others()) {
            catalogues.retain_cached(&mut nodes);
        }
        nodes.extend(holders);
        nodes.insert(scope.table.me);

        let deadline = deadline.min(Instant::now() + SILENCE_MAX);
        let asker = Asker {
            cx: &scope.cx,
            table: &scope.table,
            held: &scope.evaluator.held,
            probes: scope.probes.as_ref(),
        };
        let consulted = catalogues.consult(&asker, nodes, deadline, failed).await;
        Places::new(scope, choice, needs, consulted)
    }

    /// Returns the catalogue of a node, if it has one and was consulted.
    pub(super) fn catalogue(&self, node: NodeId) -> Option<&Catalogue> {
        self.consulted.get(&node)?.as_deref()
    }

    fn new(scope: &Scope, choice: &Choice, needs: &[Need], consulted: Consulted) -> Places {
        let mut places = Places::default();
        let without_catalogue = consulted
            .iter()
            .filter(|(_, catalogue)| catalogue.is_none());
        places
            .surveys
            .extend(without_catalogue.map(|(node, _)| (*node, None)));
        let mut unlisted = Summary::default();
        for node in &scope.table.nodes {
            if !is_live(node) || places.surveys.contains_key(&node.record.id) {
                unlisted.merge(&Holdings::since(node, choice.since));
            }
        }

        let (mut all, jobs) = list(&consulted, choice, needs);
        let named = all
            .iter()
            .map(|one| one.instance)
            .filter(|name| choice.named.contains(*name));
        places.listed.extend(named.cloned());
        // `jobs` has the jobs for which any node stores a selected metric. Keep all pollers of those jobs, even one
        // that lacks the metric: if it took over a target, its polls show that the previous poller's series has
        // ended. Also keep instances that a node without an available catalogue may store (`unlisted`).
        all.retain(|one| jobs.contains(one.job) || unlisted.may_contain(one.instance));
        all.sort_by_key(|one| one.instance);

        for group in all.chunk_by(|a, b| a.instance == b.instance) {
            let Listed { instance, node, .. } = group[0];
            places.nodes.extend(group.iter().map(|one| one.node));

            let is_sole = group.iter().all(|one| one.node == node && !one.is_copy);
            if is_sole && choice.is_other(instance) && !unlisted.may_contain(instance) {
                places.sole.entry(node).or_default().push(instance.clone());
                continue;
            }
            // Divide the stores of this instance into those to read without a check (`known`) and those to survey
            // first (`doubtful`). If a store has recent samples of a target, a survey would cost as much as simply
            // reading them. If the instance is a running member, a survey pays off: a single one usually shows that
            // the store has no matching series of any member, which each member would otherwise find by a read.
            let is_member = choice.live.contains_key(instance);
            let (known, doubtful): (Vec<_>, Vec<_>) =
                group.iter().partition(|one| one.is_recent && !is_member);
            for one in known {
                let origin = if one.is_copy {
                    Origin::Any
                } else {
                    Origin::Own
                };
                let holders = places.holders.entry(instance.clone()).or_default();
                holders.insert(Holder {
                    origin,
                    node: one.node,
                });
                if jobs.contains(one.job) {
                    places.with_series.insert(instance.clone());
                }
            }
            for of_node in doubtful.chunk_by(|a, b| a.node == b.node) {
                let names = places.surveys.entry(of_node[0].node).or_default();
                names.get_or_insert_default().push(instance.clone());
            }
        }

        Places {
            consulted,
            ..places
        }
    }
}

/// Returns two things from the `consulted` catalogues. The first is the entries for instances that the query can
/// match and whose samples are recent enough to matter, sorted by the node that stores them. The second is the names
/// of the jobs for which any node stores a metric that the query selects.
fn list<'a>(
    consulted: &'a Consulted,
    choice: &Choice,
    needs: &[Need],
) -> (Vec<Listed<'a>>, BTreeSet<&'a str>) {
    let names = BTreeSet::from_iter(choice.chosen_members().chain(&choice.named));
    let is_chosen = |name: &String| {
        names.contains(name)
            || (choice.is_other(name) && needs.iter().any(|need| need.selects_instance(name)))
    };
    let since = choice.since.as_millis() - runs::MARGIN;
    let starts = needs.iter().map(|need| *need.times.start());
    let start = starts.min().unwrap_or(since) - runs::MARGIN;

    let mut all = Vec::new();
    let mut matching = BTreeSet::new();
    for (&node, catalogue) in consulted {
        for (job, held, is_copy) in catalogue.iter().flat_map(|catalogue| catalogue.jobs()) {
            let mut found: Vec<_> = match choice.is_open {
                true => held
                    .instances
                    .iter()
                    .filter(|(name, _)| is_chosen(name))
                    .collect(),
                false => names
                    .iter()
                    .filter_map(|name| held.instances.get_key_value(*name))
                    .collect(),
            };
            found.retain(|(_, seen)| seen.until().is_none_or(|until| until.as_millis() >= since));

            let mut selectors = needs.iter().flat_map(|need| &need.selectors);
            if !found.is_empty()
                && selectors.any(|one| one.matches_label(JOB, job) && held.has_metric(one))
            {
                matching.insert(job);
            }
            all.extend(found.into_iter().map(|(instance, seen)| Listed {
                is_recent: seen.until().is_none_or(|until| until.as_millis() >= start),
                instance,
                job,
                node,
                is_copy,
            }));
        }
    }
    (all, matching)
}
