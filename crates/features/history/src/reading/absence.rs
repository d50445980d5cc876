//! Finds out what is known about members that are not running.
//!
//! The end of a copy is not the end of its node. A time is known only if a copy covers it, or if a running node has
//! seen that the member was gone. Any other time is unknown: the member was neither down nor idle.

use super::catalogues::Places;
use super::copies::PROBE_TIMEOUT;
use super::evaluator::Evaluator;
use super::scope::Scope;
use crate::host_selector;
use crate::recording::recorder::HEARTBEAT;
use crate::replication::ring;
use futures_util::StreamExt;
use peermon_api::history::UnansweredNode;
use peermon_api::{Call, Error, Route};
use peermon_model::names::UP_INTERVAL;
use peermon_model::{NodeEntry, NodeId, Snapshot, Timestamp};
use peermon_page_log::{Coverage, without};
use peermon_promql::Millis;
use peermon_runtime::now;
use peermon_storage::{RangeQuery, SeriesFilter, Store};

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
    /// The periods before its own last outage in which it also saw that.
    #[serde(default)]
    watched: Coverage,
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
    let times = Vec::from_iter(
        nodes.map(|(name, node)| (name, node.in_state, gone_for(&evaluator, &table, node))),
    );
    // An ephemeral node also runs on other networks, where it sees nothing.
    let interrupted = times
        .iter()
        .filter(|(_, in_state, gone_for)| in_state > gone_for && !is_ephemeral(&table));
    let start = interrupted.map(|(_, in_state, _)| now() - *in_state).min();

    let describe = move |store: &mut Store| {
        let running = start
            .map(|start| running_periods(store, start))
            .transpose()?
            .unwrap_or_default();
        let mut all = BTreeMap::new();
        for (name, in_state, gone_for) in times {
            let start = (now() - in_state).as_millis();
            let periods = running
                .periods
                .iter()
                .map(|period| period.start.max(start)..period.end)
                .collect();
            let copy = store.coverage(&name);
            all.insert(
                name,
                Evidence {
                    copy,
                    gone_for,
                    watched: Coverage {
                        first: None,
                        periods,
                    },
                },
            );
        }
        Ok(all)
    };
    evaluator.worker.run(describe).await
}

/// Returns the periods since `start` in which this node ran, from its heartbeats. The value of each is its time.
fn running_periods(
    store: &mut Store,
    start: Timestamp,
) -> Result<Coverage, peermon_storage::Error> {
    let query = RangeQuery {
        filter: SeriesFilter {
            selectors: vec![host_selector(&HEARTBEAT.name)],
            ..SeriesFilter::default()
        },
        range: start..now(),
        step: Duration::from_mins(1),
        totals: true,
    };
    let found = store.read(&query, usize::MAX)?;
    let buckets = found.iter().flat_map(|data| &data.buckets);
    let periods = buckets
        .map(|bucket| bucket.min as Millis * 1000..(bucket.max as Millis + 1) * 1000)
        .collect();
    let mut running = Coverage::default();
    running.merge(Coverage {
        first: None,
        periods,
    });
    Ok(running)
}

impl Absences {
    /// Finds what is known from the time `start` on about those of `entries` that are not running. It asks their
    /// holders and the `others`, unless they were gone by then.
    pub(super) async fn find(
        scope: &Scope,
        entries: &[UnansweredNode],
        start: Millis,
        mut others: BTreeSet<NodeId>,
        places: &Places,
    ) -> Absences {
        let table = &scope.table;
        let names = entries.iter().map(|entry| entry.node.clone()).collect();
        let nodes = gone(table, &names).into_iter();
        let mut all =
            BTreeMap::from_iter(nodes.map(|(name, node)| (name, Findings::new(scope, node))));

        let recent = all.iter().filter(|(_, found)| found.since > start);
        let (names, authors): (Vec<_>, Vec<_>) = recent
            .map(|(name, found)| (name.clone(), found.node.record.id))
            .unzip();
        if !names.is_empty() {
            let lacks_copies = |node: &NodeId| {
                places
                    .catalogue(*node)
                    .is_some_and(|catalogue| !catalogue.authors().any(|id| authors.contains(id)))
            };
            let (witnesses, holders): (BTreeSet<_>, _) = ring::holders(table, &names)
                .into_iter()
                .partition(lacks_copies);
            others.extend(holders);
            others.insert(table.me);
            let request = ListAbsences {
                names: names.into_iter().collect(),
            };
            collect_evidence(scope, &request, &others, &mut all).await;

            // A node without a copy can still have seen that the member was gone.
            if all.values().any(|found| found.is_unknown_after(start)) {
                collect_evidence(scope, &request, &(&witnesses - &others), &mut all).await;
            }
        }

        let all = all.into_iter().map(|(name, found)| (name, found.absence()));
        Absences(all.collect())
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
    let absences = Absences::find(
        scope,
        entries,
        times.start,
        BTreeSet::new(),
        &Places::default(),
    )
    .await;
    entries.retain_mut(|entry| absences.explain(entry, &times));
}

/// The combined evidence about one member.
struct Findings<'a> {
    node: &'a NodeEntry,
    /// Some node has seen since this time that it is gone.
    since: Millis,
    copy: Coverage,
    watched: Coverage,
}

async fn collect_evidence(
    scope: &Scope,
    request: &ListAbsences,
    nodes: &BTreeSet<NodeId>,
    all: &mut BTreeMap<String, Findings<'_>>,
) {
    let mut answers = scope.fan_out(nodes.iter().copied().collect(), request);
    while let Some((_, answer)) = answers.next().await {
        for (name, evidence) in answer.into_iter().flatten() {
            if let Some(found) = all.get_mut(&name) {
                found.since = (now() - evidence.gone_for)
                    .as_millis()
                    .max(0)
                    .min(found.since);
                found.copy.merge(evidence.copy);
                found.watched.merge(evidence.watched);
            }
        }
    }
}

impl<'a> Findings<'a> {
    fn new(scope: &Scope, node: &'a NodeEntry) -> Self {
        Findings {
            node,
            since: (now() - gone_for(&scope.evaluator, &scope.table, node)).as_millis(),
            copy: Coverage::default(),
            watched: Coverage::default(),
        }
    }

    fn is_unknown_after(&self, time: Millis) -> bool {
        self.absence()
            .unknown
            .iter()
            .any(|period| period.end > time)
    }

    fn absence(&self) -> Absence {
        let Findings {
            node,
            since,
            ref copy,
            ..
        } = *self;
        let mut known = self.watched.clone();
        // A whole copy ends within an interval of the announced stop. Gossip takes longer to find any other.
        let delay = if node.record.left {
            UP_INTERVAL
        } else {
            3 * (UP_INTERVAL + node.period)
        };
        let first_seen = known
            .periods
            .first()
            .map_or(since, |period| period.start.min(since));
        known.merge(copy.clone());
        let mut unknown = without(0..since, &known.periods);
        unknown.retain(|period| period.end - period.start > delay.as_millis() as Millis);
        let since = unknown
            .last()
            .map_or(first_seen, |period| period.end.max(first_seen));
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

/// Returns for how long this node has seen without a break that another is gone. An ephemeral node comes and goes by itself, so
/// either of them may have run while the other was off.
fn gone_for(evaluator: &Evaluator, table: &Snapshot, node: &NodeEntry) -> Duration {
    let time = node.in_state + (evaluator.cx.host.now() - table.taken);
    if node.is_off() || is_ephemeral(table) {
        return time.min(now().since(*evaluator.present_since.lock()));
    }
    time
}

fn is_ephemeral(table: &Snapshot) -> bool {
    table
        .node(&table.me)
        .is_some_and(|me| me.record.is_ephemeral())
}
