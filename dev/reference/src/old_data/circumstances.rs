//! Describes wrong answers for the list of known differences.

use super::queries::Request;
use super::samples::Samples;
use super::store::{AgedStore, Tier};
use super::{DAY, HOUR, MINUTE, SECOND};
use crate::compare::Mismatch;
use peermon_differences::Difference;
use std::collections::{BTreeMap, BTreeSet};

/// The functions that a rollup has statistics for. Others need every sample.
const SUMMARISED: [&str; 7] = [
    "rate(",
    "increase(",
    "avg_over_time(",
    "count_over_time(",
    "last_over_time(",
    "max_over_time(",
    "min_over_time(",
];

type Tags = BTreeSet<&'static str>;

/// Returns one difference for each check and set of circumstances among the mismatches of a query.
pub(super) fn describe(
    stage: &str,
    request: &Request,
    mismatches: &[Mismatch],
    samples: &Samples,
    store: &AgedStore,
) -> Vec<Difference> {
    let of_query = of_query(request);
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for mismatch in mismatches {
        // An error can come from any step.
        let (first, last) = match mismatch {
            Mismatch::Point { time, .. } => (time - request.reach(), *time),
            Mismatch::Error { .. } => (request.first_time(), request.end),
        };
        let mut tags = of_query.clone();
        tags.extend(of_period(first, last, samples, store));
        tags.extend(of_error(mismatch));
        let key = (mismatch.check(), tags);
        groups.entry(key).or_default().push(mismatch);
    }

    let mut differences = Vec::new();
    for ((check, tags), group) in groups {
        let mut detail = format!("{stage}: {request}: {}", group[0]);
        if let Mismatch::Point { time, .. } = group[0] {
            detail += &format!(" at {}, one of {} points", time / SECOND, group.len());
        }
        differences.push(Difference::new(check, tags, detail));
    }
    differences
}

fn of_query(request: &Request) -> Tags {
    let query = &request.query;
    let is_subquery = query.uses("subquery");
    let has_selector = is_subquery || query.reads.iter().any(|read| read.window == 0);
    let has_summary = SUMMARISED.iter().any(|call| query.expr.contains(call));
    // The steps of subqueries are never finer.
    let is_coarse = request.step == 0 || request.step >= MINUTE || is_subquery;
    let span = request.end - request.first_time();

    holding([
        ("instant-selector", has_selector),
        ("summarised-window", has_summary),
        ("comparison", query.uses("comparison")),
        ("sample-count", query.uses("sample-count")),
        ("range-over-6h", span >= 6 * HOUR),
        ("range-over-90d", span > 90 * DAY),
        ("no-step-under-1m", is_coarse),
    ])
}

/// Returns the circumstances of a result that depends on the samples from `first` to `last`.
fn of_period(first: i64, last: i64, samples: &Samples, store: &AgedStore) -> Tags {
    let tier = store.finest(first);
    let mut outages = samples.outages.iter();
    // An hourly rollup can have samples from up to an hour away.
    let is_near_gap = outages.any(|gap| gap.start < last + HOUR && gap.end > first - HOUR);
    holding([
        ("samples-remain", tier == Some(Tier::Samples)),
        ("only-minutes-remain", tier == Some(Tier::Minutes)),
        ("only-hours-remain", tier == Some(Tier::Hours)),
        ("near-gap", is_near_gap),
    ])
}

fn of_error(mismatch: &Mismatch) -> Tags {
    let Mismatch::Error {
        actual: Some(error),
        ..
    } = mismatch
    else {
        return Tags::new();
    };
    holding([
        ("too-many-points", error.contains("more than 400000 points")),
        ("several-matches", error.contains("several series")),
    ])
}

fn holding<const N: usize>(conditions: [(&'static str, bool); N]) -> Tags {
    let holding = conditions.into_iter().filter(|(_, holds)| *holds);
    holding.map(|(tag, _)| tag).collect()
}
