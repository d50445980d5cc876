//! Finds the periods from before a machine was re-imaged for which no running node has a copy of that machine's log.

use crate::reading::context::evaluator::Evaluator;
use crate::reading::context::probes::HOLDER_PROBE_TIMEOUT;
use crate::reading::types::downtime::Gaps;
use crate::replication::ring;
use peermon_api::statement::INSTALLATIONS;
use peermon_api::{Call, Error, Route};
use peermon_model::NodeId;
use peermon_model::names::UP_INTERVAL;
use peermon_page_log::{Coverage, without};
use peermon_promql::Millis;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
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
    let mut authors = Vec::new();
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
                expected.push((name.clone(), start..end, Coverage::default()));
                authors.push(former.id);
            }
            start = end;
        }
    }
    let mut gaps = Gaps::new();
    if expected.is_empty() {
        return gaps;
    }

    let names = Vec::from_iter(expected.iter().map(|(name, ..)| name.clone()));
    others.extend(ring::holders(&cx.host.table(), &names));
    for (_, answer) in cx
        .fan_out(Vec::from_iter(others), &ListCoverage { authors })
        .await
    {
        for ((.., total), copy) in expected.iter_mut().zip(answer.unwrap_or_default()) {
            total.merge(copy);
        }
    }

    for (name, period, copies) in expected {
        for gap in without(period, &copies.periods) {
            if gap.end - gap.start > DELAY_MAX && gap.start < times.end && times.start < gap.end {
                gaps.entry(name.clone()).or_default().push(gap);
            }
        }
    }
    gaps
}
