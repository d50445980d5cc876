//! Finds the periods from before a machine was re-imaged for which no running node has a copy of that machine's log.

use crate::reading::context::evaluator::Evaluator;
use crate::reading::context::probes::HOLDER_PROBE_TIMEOUT;
use crate::reading::context::witness::{Watch, running_periods};
use crate::reading::types::downtime::Gaps;
use crate::replication::ring;
use futures_util::future::join_all;
use peermon_api::statement::INSTALLATIONS;
use peermon_api::{Call, Error, Route};
use peermon_model::names::UP_INTERVAL;
use peermon_model::{FormerInstallation, NodeId};
use peermon_page_log::{Coverage, without};
use peermon_promql::Millis;
use peermon_runtime::Context;
use peermon_storage::Store;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// [`find_gaps`] does not report a gap of up to this length in the copies of a log. Even a complete copy can end this
/// long before gossip detects that the node that wrote the log is gone.
const DELAY_MAX: Millis = 4 * UP_INTERVAL.as_millis() as Millis;

/// Asks a node which periods are covered by its copies of the logs that the nodes in `authors` wrote.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListCoverage {
    authors: Vec<NodeId>,
}

impl Call for ListCoverage {
    type Response = Vec<Coverage>;
    const ROUTE: Route = Route::peer("history/coverage").timeout(HOLDER_PROBE_TIMEOUT);
}

pub(crate) async fn serve_node(
    evaluator: Evaluator,
    _: NodeId,
    request: ListCoverage,
) -> Result<Vec<Coverage>, Error> {
    let authors = request.authors.into_iter();
    evaluator
        .worker
        .run(move |store| Ok(authors.map(|id| store.coverage_of(id)).collect()))
        .await
}

/// Asks a [witness](peermon_model::FormerInstallation::witness) in which periods it saw that former installations were
/// gone. Each comes with what all copies of its log cover, and gets one list of periods in the response.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListWatched {
    installations: Vec<(Watch, Coverage)>,
}

impl Call for ListWatched {
    type Response = Vec<Vec<Range<Millis>>>;
    const ROUTE: Route = Route::peer("history/watched").timeout(HOLDER_PROBE_TIMEOUT);
}

pub(crate) async fn serve_witness(
    evaluator: Evaluator,
    _: NodeId,
    request: ListWatched,
) -> Result<Vec<Vec<Range<Millis>>>, Error> {
    let list = move |store: &mut Store| {
        let all = request.installations.iter();
        let running = running_periods(store, all.clone().map(|(watch, copy)| (watch, copy)))?;
        Ok(Vec::from_iter(
            all.map(|(watch, copy)| watch.periods(copy, &running)),
        ))
    };
    evaluator.worker.run(list).await
}

/// A former installation whose log a query needs.
struct Expected {
    name: String,
    installation: FormerInstallation,
    /// When it can have run.
    period: Range<Millis>,
    /// The periods that a copy of its log covers, or in which it was seen to be gone.
    known: Coverage,
}

impl Expected {
    /// Lists the periods that overlap `times` and about which nothing is known.
    fn gaps(&self, times: &Range<Millis>) -> Vec<Range<Millis>> {
        let mut gaps = without(self.period.clone(), &self.known.periods);
        gaps.retain(|gap| {
            gap.end - gap.start > DELAY_MAX && gap.start < times.end && times.start < gap.end
        });
        gaps
    }
}

/// Returns the periods that overlap `times` and for which no node has the log of an instance's former installation.
///
/// Asks the holders of `instances` and the nodes in `others`. Sends no request unless a machine was re-imaged after
/// the start of `times`.
pub(crate) async fn find_gaps(
    cx: &Context,
    instances: &BTreeSet<String>,
    times: Range<Millis>,
    mut others: BTreeSet<NodeId>,
) -> Gaps {
    let mut expected = Vec::new();
    let settings = cx.settings.watch();
    let prefix = INSTALLATIONS.as_str();
    let has_any = settings
        .borrow()
        .0
        .range(prefix.to_string()..)
        .next()
        .is_some_and(|(key, _)| key.starts_with(prefix));
    for name in instances.iter().filter(|_| has_any) {
        let mut start = 0;
        for former in settings
            .borrow()
            .get(INSTALLATIONS, name)
            .unwrap_or_default()
        {
            let end = former.until.as_millis();
            if start < times.end && times.start < end {
                expected.push(Expected {
                    name: name.clone(),
                    installation: former,
                    period: start..end,
                    known: Coverage::default(),
                });
            }
            start = end;
        }
    }
    let mut gaps = Gaps::new();
    if expected.is_empty() {
        return gaps;
    }

    let names = Vec::from_iter(expected.iter().map(|one| one.name.clone()));
    let authors = Vec::from_iter(expected.iter().map(|one| one.installation.id));
    others.extend(ring::holders(&cx.host.table(), &names));
    for (_, answer) in cx
        .fan_out(Vec::from_iter(others), &ListCoverage { authors })
        .await
    {
        for (one, copy) in expected.iter_mut().zip(answer.unwrap_or_default()) {
            one.known.merge(copy);
        }
    }

    add_watched(cx, &mut expected, &times).await;

    for one in expected {
        for gap in one.gaps(&times) {
            gaps.entry(one.name.clone()).or_default().push(gap);
        }
    }
    gaps
}

/// For the installations whose copies have gaps within `times`, adds the periods in which they were seen to be gone.
/// Even a whole copy ends before [`FormerInstallation::until`] if the witness has rebooted since the machine stopped.
async fn add_watched(cx: &Context, expected: &mut [Expected], times: &Range<Millis>) {
    let mut by_witness = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
    for one in expected
        .iter_mut()
        .filter(|one| !one.gaps(times).is_empty())
    {
        if let Some(witness) = one.installation.witness {
            let watch = Watch {
                now: witness.time.as_millis(),
                counted: witness.time.as_millis() - one.period.end,
            };
            let (installations, known) = by_witness.entry(witness.node).or_default();
            installations.push((watch, one.known.clone()));
            known.push(&mut one.known);
        }
    }

    let calls = by_witness
        .into_iter()
        .map(|(node, (installations, mut known))| async move {
            for (_, answer) in cx.fan_out(vec![node], &ListWatched { installations }).await {
                tracing::debug!(%node, ?answer, "asked when former installations were gone");
                for (known, periods) in known.iter_mut().zip(answer.unwrap_or_default()) {
                    known.merge(Coverage {
                        first: None,
                        periods,
                    });
                }
            }
        });
    join_all(calls).await;
}
