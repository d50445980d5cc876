//! Finds out what is known about members that are not running.
//!
//! A member may have kept running after the last sample that the copies of its log contain. The member's state at a
//! given time is therefore *known* only if a copy covers that time, or if a running node saw then that the member was
//! gone. For any other time, queries must not show the member as down or idle.
//!
//! A node that saw the member gone is a *witness*. A member that is stopped or off is assumed to stay gone while
//! the witness reboots.

use super::catalogues::Places;
use crate::host_selector;
use crate::reading::context::evaluator::Evaluator;
use crate::reading::context::probes::HOLDER_PROBE_TIMEOUT;
use crate::reading::context::scope::Scope;
use crate::reading::types::downtime::{Absence, Absences, gone};
use crate::reading::types::time::MINUTE;
use crate::recording::recorder::HEARTBEAT;
use crate::replication::ring;
use futures_util::StreamExt;
use peermon_api::history::UnansweredNode;
use peermon_api::{Call, Error, Route};
use peermon_model::duty::REBOOT_MAX;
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

/// The largest factor by which a witness can underestimate how long a member has been gone.
///
/// A witness writes that duration to disk after a minute, and then whenever the duration has doubled. If the witness
/// crashes, it continues from the saved value, which can be only half of the true one. This factor allows for two
/// such crashes.
const UNDERCOUNT_MAX: Millis = 3;

/// Asks a node for its [`Evidence`] about each member in `names` that is not running: which periods the node's copy
/// of the member's log covers, and when the node saw that the member was gone.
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
    let members = Vec::from_iter(nodes.map(|(name, node)| {
        let watch = Watch::if_interrupted(&evaluator, &table, node);
        (name, gone_for(&evaluator, &table, node), watch)
    }));

    let describe = move |store: &mut Store| {
        let starts = members.iter().filter_map(|(name, _, watch)| {
            let watch = watch.as_ref()?;
            Some(watch.earliest_start(&store.coverage(name)))
        });
        let running = match starts.min() {
            // Begin `REBOOT_MAX` before `start`, the earliest time at which one of the members can have stopped. If
            // this node crashed soon after `start`, its last saved heartbeat can be older than `start`.
            // `Watch::periods` needs that heartbeat to recognise the gap after it as a reboot.
            Some(start) => running_periods(store, Timestamp::from_millis(start) - REBOOT_MAX)?,
            None => Coverage::default(),
        };

        let mut all = BTreeMap::new();
        for (name, gone_for, watch) in members {
            let copy = store.coverage(&name);
            let watched = watch.map(|watch| watch.periods(&copy, &running.periods));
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

/// What a witness remembers of a member that was already gone when the witness last started or woke up.
struct Watch {
    now: Millis,
    /// For how long the witness has counted the member as gone, excluding the witness's own outages.
    counted: Millis,
}

impl Watch {
    /// Returns a `Watch` if the member `node` was already stopped or off when the local node last started or woke up,
    /// and the local node is not ephemeral. Otherwise returns `None`, and [`gone_for`] alone says for how long the
    /// local node has seen that the member is gone.
    fn if_interrupted(evaluator: &Evaluator, table: &Snapshot, node: &NodeEntry) -> Option<Watch> {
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

    /// Returns the periods in which the witness can confirm that the member was gone. `copy` is what the witness's
    /// copy of the member's log covers, and `running` lists the periods in which the witness itself ran.
    fn periods(&self, copy: &Coverage, running: &[Range<Millis>]) -> Vec<Range<Millis>> {
        // Decide whether the copy reaches up to the time at which the member stopped (`is_whole`). If it does, the
        // witness's running time since the end of the copy should be close to `counted`, the time for which the
        // witness has seen the member gone. If the two are, say, 100 and 10 minutes, the member must have kept
        // running after the copy ended, and only the last 10 minutes are confirmed.
        let earliest = self.earliest_start(copy);
        let lengths = running
            .iter()
            .map(|period| (period.end - period.start.max(earliest)).max(0));
        let is_whole = lengths.sum::<Millis>() <= UNDERCOUNT_MAX * (self.counted + MINUTE);
        let start = match is_whole {
            true => earliest,
            false => self.now - self.counted,
        };

        let mut periods = running.to_vec();
        periods.dedup_by(|next, previous| {
            let is_reboot = next.start - previous.end <= REBOOT_MAX.as_millis() as Millis;
            if is_reboot {
                previous.end = next.end;
            }
            is_reboot
        });
        periods
            .into_iter()
            .map(|period| period.start.max(start)..period.end)
            .filter(|period| !period.is_empty())
            .collect()
    }

    /// Returns the earliest time at which the member can have stopped. That is the earlier of two times: the end of
    /// the `copy` of the member's log, and `now` minus the duration for which the witness has seen the member gone.
    fn earliest_start(&self, copy: &Coverage) -> Millis {
        let counted_since = self.now - self.counted;
        let last = copy.periods.last();
        last.map_or(counted_since, |last| last.end.min(counted_since))
    }
}

/// Returns the periods since `start` in which this node ran. They are read from the [`HEARTBEAT`] series, in which a
/// running daemon records the Unix time every second. The minimum and maximum of a bucket of that series are
/// therefore the first and last second of the bucket in which the daemon ran.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn periods(minutes: &[[Millis; 2]]) -> Vec<Range<Millis>> {
        let all = minutes.iter();
        all.map(|[start, end]| start * MINUTE..end * MINUTE)
            .collect()
    }

    /// The copy ends at minute 100, and the witness is asked at minute 200.
    fn check(counted: Millis, running: &[[Millis; 2]], expected: &[[Millis; 2]]) {
        let copy = Coverage {
            first: Some(0),
            periods: periods(&[[0, 100]]),
        };
        let watch = Watch {
            now: 200 * MINUTE,
            counted: counted * MINUTE,
        };
        assert_eq!(watch.periods(&copy, &periods(running)), periods(expected));
    }

    #[test]
    fn absence_lasts_through_reboots_and_crashes_of_the_witness() {
        check(90, &[[0, 120], [128, 150], [152, 200]], &[[100, 200]]);
        // The witness crashed after 98 minutes, of which it had saved 64.
        check(65, &[[0, 198], [199, 200]], &[[100, 200]]);
    }

    #[test]
    fn long_absence_of_the_witness_is_not_watched() {
        check(70, &[[0, 120], [150, 200]], &[[100, 120], [150, 200]]);
    }

    #[test]
    fn copy_that_was_cut_short_does_not_date_the_stop() {
        check(10, &[[0, 195], [196, 200]], &[[190, 200]]);
    }
}
