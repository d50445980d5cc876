//! Finds out what is known about members that are not running.
//!
//! A member may have kept running after the last sample that the copies of its log contain. The member's state at a
//! given time is therefore *known* only if a copy covers that time, or if a running node saw then that the member was
//! gone. For any other time, queries must not show the member as down or idle.
//!
//! A node that saw the member gone is a *witness*. A member that is stopped or off is assumed to stay gone while
//! the witness reboots.

use super::catalogues::Places;
use crate::reading::context::evaluator::Evaluator;
use crate::reading::context::probes::HOLDER_PROBE_TIMEOUT;
use crate::reading::context::scope::Scope;
use crate::reading::context::witness::{Watch, running_periods};
use crate::reading::types::downtime::{Absence, Absences, gone};
use crate::reading::types::removals::Removal;
use crate::replication::ring;
use futures_util::StreamExt;
use peermon_api::history::UnansweredNode;
use peermon_api::{Call, Error, Route};
use peermon_model::names::UP_INTERVAL;
use peermon_model::{NodeEntry, NodeId, Snapshot, Timestamp};
use peermon_page_log::{Coverage, without};
use peermon_promql::Millis;
use peermon_runtime::now;
use peermon_storage::Store;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// The usual time from a crashed member's last sample until others see that it is gone.
const USUAL_DELAY: Millis = 3000;
/// Even a complete copy of a removed member's log can have a gap of this length.
const REMOVED_GAP_MAX: Millis = USUAL_DELAY + 3 * UP_INTERVAL.as_millis() as Millis;

/// Asks a node for its [`Evidence`] about each member in `names` that is not running or was removed: which periods the
/// node's copy of the member's log covers, and when the node saw that the member was gone.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListAbsences {
    names: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Evidence {
    copy: Coverage,
    /// For how long the answering node has seen, without a break, that the member is gone.
    gone_for: Duration,
    /// The periods in which the answering node saw that the member was gone, including those before its own last
    /// restart or sleep. Filled only if the member was already stopped or off when the answering node last started or
    /// woke up, and that node is not ephemeral. Otherwise only `gone_for` says what the node saw.
    #[serde(default)]
    watched: Coverage,
}

impl Call for ListAbsences {
    type Response = BTreeMap<String, Evidence>;
    const ROUTE: Route = Route::peer("history/absences").timeout(HOLDER_PROBE_TIMEOUT);
}

pub(crate) async fn serve_node(
    evaluator: Evaluator,
    _: NodeId,
    request: ListAbsences,
) -> Result<BTreeMap<String, Evidence>, Error> {
    let table = evaluator.cx.host.table();
    let nodes = gone(&table, &request.names).into_iter();
    let mut members = Vec::from_iter(nodes.map(|(name, node)| {
        let watch = interrupted_watch(&evaluator, &table, node);
        (name, gone_for(&evaluator, &table, node), watch)
    }));
    let mut removed = request.names;
    for node in &table.nodes {
        removed.remove(node.record.name.as_str());
    }
    members.extend(removed.into_iter().map(|name| (name, Duration::ZERO, None)));

    let describe = move |store: &mut Store| {
        let copies = Vec::from_iter(members.iter().map(|(name, ..)| store.coverage(name)));
        let watches = members.iter().zip(&copies);
        let watches = watches.filter_map(|((.., watch), copy)| Some((watch.as_ref()?, copy)));
        let running = running_periods(store, watches)?;

        let mut all = BTreeMap::new();
        for ((name, gone_for, watch), copy) in members.into_iter().zip(copies) {
            let watched = watch.map(|watch| watch.periods(&copy, &running));
            tracing::debug!(member = name, ?gone_for, ?watched, "describing an absence");
            let evidence = Evidence {
                copy,
                gone_for,
                watched: Coverage {
                    first: None,
                    periods: watched.unwrap_or_default(),
                },
            };
            all.insert(name, evidence);
        }
        Ok(all)
    };
    evaluator.worker.run(describe).await
}

/// Returns a `Watch` if the member `node` was already stopped or off when the local node last started or woke up,
/// and the local node is not ephemeral. Otherwise returns `None`, and [`gone_for`] alone says for how long the
/// local node has seen that the member is gone.
fn interrupted_watch(evaluator: &Evaluator, table: &Snapshot, node: &NodeEntry) -> Option<Watch> {
    let counted = node.in_state + (evaluator.cx.host.now() - table.taken);
    // `present_since` is when this node last started or woke up, rounded down to a whole second. Add a second, so
    // that the rounding does not overstate how long this node has been running.
    let present_since = *evaluator.present_since.lock() + Duration::from_secs(1);
    let is_interrupted = counted > now().since(present_since);
    // If the local node is ephemeral, it does not count as a witness: it may have been on another network, from
    // which even a running member would have seemed gone.
    let is_witness = !is_ephemeral(table) && (node.is_off() || node.record.left);
    (is_interrupted && is_witness).then(|| Watch {
        now: now().as_millis(),
        counted: counted.as_millis() as Millis,
    })
}

/// Finds out since when the members in `entries` have been gone, and for which periods after `start` their history is
/// unknown. `places` has the catalogues that the query has fetched, which show who has copies of their logs.
///
/// Asks the holders of those members' logs, and the nodes in `others`. If this node has itself seen a member gone
/// since `start` or earlier, no period after `start` can be unknown, so no node is asked about that member.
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
    let mut all = BTreeMap::from_iter(nodes.map(|(name, node)| (name, Findings::new(scope, node))));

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

        // If some period is still unknown, also ask the `witnesses`, which were skipped because they have no copy of
        // the members' logs. They may still have seen that a member was gone during that period.
        if all.values().any(|found| found.is_unknown_after(start)) {
            collect_evidence(scope, &request, &(&witnesses - &others), &mut all).await;
        }
    }

    let all = all.into_iter().map(|(name, found)| (name, found.absence()));
    Absences::new(all.collect())
}

/// Returns the absence of each member in `removals` whose log has a copy. It lasts from the end of that log until the
/// removal, because a member is removed only if its copies are whole, or after it has been revoked.
///
/// Asks the holders of those logs, and the nodes in `others`.
pub(super) async fn find_removed(
    scope: &Scope,
    removals: &BTreeMap<String, Removal>,
    mut others: BTreeSet<NodeId>,
) -> Vec<(String, Absence)> {
    if removals.is_empty() {
        return Vec::new();
    }
    let names = Vec::from_iter(removals.keys().cloned());
    others.extend(ring::holders(&scope.table, &names));
    let request = ListAbsences {
        names: names.into_iter().collect(),
    };
    let mut copies = BTreeMap::<String, Coverage>::new();
    let mut answers = scope.fan_out(others.into_iter().collect(), &request);
    while let Some((_, answer)) = answers.next().await {
        for (name, evidence) in answer.into_iter().flatten() {
            copies.entry(name).or_default().merge(evidence.copy);
        }
    }

    let absences = copies.into_iter().filter_map(|(name, copy)| {
        let last = copy.periods.last()?.end;
        let until = removals.get(&name)?.membership_end(last);
        let mut unknown = without(0..last, &copy.periods);
        unknown.retain(|period| period.end - period.start > REMOVED_GAP_MAX);
        let absence = Absence {
            since: until.min(last + USUAL_DELAY),
            first: copy.first,
            unknown,
            is_off: false,
            until: Some(until),
        };
        Some((name, absence))
    });
    absences.collect()
}

/// `entries` lists the nodes that did not answer a read of the period `times`. For each one that is not running,
/// fills in the parts of `times` for which its history is unknown. Removes the entries of ephemeral members that are
/// off and have no such parts, because they need no warning. See [`Absences::explain`].
pub(crate) async fn explain_all(
    scope: &Scope,
    entries: &mut Vec<UnansweredNode>,
    times: Range<Timestamp>,
) {
    let times = times.start.as_millis()..times.end.as_millis();
    let absences = find(
        scope,
        entries,
        times.start,
        BTreeSet::new(),
        &Places::default(),
    )
    .await;
    entries.retain_mut(|entry| absences.explain(entry, &times));
}

/// The [`Evidence`] about one member that is not running, merged from all nodes that have answered so far.
struct Findings<'a> {
    node: &'a NodeEntry,
    /// The earliest time since which any witness has seen that the member is gone.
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
        // `delay` is how long after a member's last sample other nodes may first see that it is gone. Even a complete
        // copy of its log leaves such a gap, so gaps up to `delay` do not count as unknown. The delay is short after
        // a clean stop (`left`), which the member announces, and longer after a crash, which gossip must detect.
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
            until: None,
        }
    }
}

/// Returns for how long this node has seen, without a break, that `node` is gone.
///
/// If `node` is off (and so ephemeral), or if the local node is ephemeral, the result is at most the time since the
/// local node last started or woke up. For example, if `node` is a laptop, it may have run and stopped again while
/// the local node was not there to see it.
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
