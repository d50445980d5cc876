//! Finds out what is known about members that are not running.
//!
//! The end of a copy is not the end of its node. A time is known only if a copy covers it, or if a running node has
//! seen that the member was gone. Any other time is unknown: the member was neither down nor idle.

use super::copies::PROBE_TIMEOUT;
use super::evaluator::Evaluator;
use super::scope::Scope;
use crate::replication::ring;
use futures_util::StreamExt;
use peermon_api::history::UnansweredNode;
use peermon_api::{Call, Error, Route};
use peermon_log::{Coverage, without};
use peermon_model::names::UP_INTERVAL;
use peermon_model::{NodeEntry, NodeId, Snapshot, Timestamp};
use peermon_promql::Millis;
use peermon_runtime::now;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// The members of one query that are not running, by name.
#[derive(Default)]
pub(super) struct Absences(BTreeMap<String, Absence>);

/// What is known about one of them.
pub(super) struct Absence {
    /// It has not run since this time.
    pub(super) since: Millis,
    /// The time of its oldest data, if the copies were asked and have any.
    pub(super) first: Option<Millis>,
    /// The earlier periods that no copy covers, in order.
    pub(super) unknown: Vec<Range<Millis>>,
    pub(super) is_off: bool,
}

/// Asks a node what it knows about the members with these names.
#[derive(Serialize, Deserialize)]
pub(super) struct ListAbsences {
    names: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Evidence {
    copy: Coverage,
    /// For how long the node has seen that the member is gone.
    gone_for: Duration,
}

impl Call for ListAbsences {
    type Response = BTreeMap<String, Evidence>;
    const ROUTE: Route = Route::peer("history/absences").timeout(PROBE_TIMEOUT);
}

pub(super) async fn serve_node(
    evaluator: Evaluator,
    _: NodeId,
    request: ListAbsences,
) -> Result<BTreeMap<String, Evidence>, Error> {
    let table = evaluator.cx.host.table();
    let nodes = gone(&table, &request.names).into_iter();
    let times =
        Vec::from_iter(nodes.map(|(name, node)| (name, gone_for(&evaluator, &table, node))));
    evaluator
        .worker
        .run(move |store| {
            let describe = |(name, gone_for): (String, _)| {
                let copy = store.coverage(&name);
                (name, Evidence { copy, gone_for })
            };
            Ok(times.into_iter().map(describe).collect())
        })
        .await
}

impl Absences {
    /// Finds what is known from the time `start` on about those of `entries` that are not running. It asks their
    /// holders and the `others`, unless they were gone by then.
    pub(super) async fn find(
        scope: &Scope,
        entries: &[UnansweredNode],
        start: Millis,
        mut others: BTreeSet<NodeId>,
    ) -> Absences {
        let table = &scope.table;
        let nodes = gone(
            table,
            &entries.iter().map(|entry| entry.node.clone()).collect(),
        );
        let mut all = BTreeMap::new();
        for (name, node) in &nodes {
            all.insert(
                name.clone(),
                (
                    (now() - gone_for(&scope.evaluator, table, node)).as_millis(),
                    Coverage::default(),
                ),
            );
        }

        let recent = all.iter().filter(|(_, (since, _))| *since > start);
        let names = Vec::from_iter(recent.map(|(name, _)| name.clone()));
        if !names.is_empty() {
            others.extend(ring::holders(table, &names));
            let request = ListAbsences {
                names: names.into_iter().collect(),
            };
            let mut answers = scope.fan_out(others.into_iter().collect(), &request);
            while let Some((_, answer)) = answers.next().await {
                for (name, evidence) in answer.into_iter().flatten() {
                    if let Some((since, copy)) = all.get_mut(&name) {
                        *since = (now() - evidence.gone_for).as_millis().max(0).min(*since);
                        copy.merge(evidence.copy);
                    }
                }
            }
        }

        let all = all.into_iter().zip(nodes.values());
        Absences(
            all.map(|((name, (since, copy)), node)| (name, Absence::new(node, since, &copy)))
                .collect(),
        )
    }

    pub(super) fn get(&self, name: &str) -> Option<&Absence> {
        self.0.get(name)
    }

    /// Returns whether a member is off, and has recorded nothing since `time`.
    pub(super) fn is_off_since(&self, name: &str, time: Millis) -> bool {
        self.get(name)
            .is_some_and(|one| one.is_off && one.since <= time)
    }

    /// Adds the unknown parts of `times` to an entry. Returns whether it is worth a warning, which a member that is
    /// off is not by itself.
    pub(super) fn explain(&self, entry: &mut UnansweredNode, times: &Range<Millis>) -> bool {
        let Some(absence) = self.get(&entry.node) else {
            return true;
        };
        let periods = absence
            .unknown
            .iter()
            .map(|one| [one.start.max(times.start), one.end.min(times.end)]);
        entry.unknown = periods
            .filter(|[start, end]| start < end)
            .map(|period| period.map(Timestamp::from_millis))
            .collect();
        !absence.is_off || !entry.unknown.is_empty()
    }
}

/// Applies [`Absences::explain`] to the entries of a read that needs nothing else of it.
pub(super) async fn explain_all(
    scope: &Scope,
    entries: &mut Vec<UnansweredNode>,
    times: Range<Timestamp>,
) {
    let times = times.start.as_millis()..times.end.as_millis();
    let absences = Absences::find(scope, entries, times.start, BTreeSet::new()).await;
    entries.retain_mut(|entry| absences.explain(entry, &times));
}

impl Absence {
    fn new(node: &NodeEntry, since: Millis, copy: &Coverage) -> Absence {
        // A whole copy ends within an interval of the announced stop. Gossip takes longer to find any other.
        let delay = if node.record.left {
            UP_INTERVAL
        } else {
            3 * (UP_INTERVAL + node.period)
        };
        let mut unknown = without(0..since, &copy.periods);
        unknown.retain(|period| period.end - period.start > delay.as_millis() as Millis);
        let last = copy.periods.last().map_or(0, |period| period.end);
        Absence {
            since: since.max(last.min(now().as_millis())),
            first: copy.first,
            unknown,
            is_off: node.is_off() && !node.awaited,
        }
    }
}

/// Returns the members with these names that are not running. A reinstalled machine replaces its former self.
pub(super) fn gone<'a>(
    table: &'a Snapshot,
    names: &BTreeSet<String>,
) -> BTreeMap<String, &'a NodeEntry> {
    let mut nodes = Vec::from_iter(
        table
            .nodes
            .iter()
            .filter(|node| names.contains(node.record.name.as_str())),
    );
    nodes.sort_by_key(|node| {
        (
            node.record.name.as_str(),
            node.state.is_gone(),
            node.in_state,
        )
    });
    nodes.dedup_by_key(|node| node.record.name.as_str());
    nodes.retain(|node| node.state.is_gone());
    nodes
        .into_iter()
        .map(|node| (node.record.name.to_string(), node))
        .collect()
}

/// Returns for how long this node has seen that another is gone. That one may have run while this one was off.
fn gone_for(evaluator: &Evaluator, table: &Snapshot, node: &NodeEntry) -> Duration {
    let time = node.in_state + (evaluator.cx.host.now() - table.taken);
    match table.node(&table.me).filter(|me| me.record.is_ephemeral()) {
        Some(_) => time.min(now().since(*evaluator.present_since.lock())),
        None => time,
    }
}
