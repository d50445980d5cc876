//! `--follow`, which repeats the query over the recent past and prints the points that are new.
//!
//! Past and live values both come from the stores, so there is no switch between sources at which
//! a sample could be lost or repeated.

use super::{Args, print_points, series};
use crate::Failure;
use crate::output::Output;
use crate::stored::{print_notes, warn_unanswered};
use crate::subscription::RECONNECT_TIMEOUT;
use peermon_api::Error;
use peermon_api::chart::Chart;
use peermon_api::query::Evaluate;
use peermon_client::Client;
use peermon_model::{Labels, Timestamp};
use peermon_promql::STEPS_MAX;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive queries overlap by this much, which covers late samples and slow clocks.
const OVERLAP: Duration = Duration::from_mins(1);
/// The wait after the end of a step that combines several samples.
const SETTLE_TIME: Duration = Duration::from_secs(3);

pub(super) fn run(
    args: &Args,
    client: &Client,
    mut query: Evaluate,
    mut response: Chart,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let start = response.from;
    let step = Duration::from_secs_f64(response.step);
    let has_expression = args.has_expression();
    let combines = response.step > 1.0 || has_expression;
    let delay = if combines {
        step + SETTLE_TIME
    } else {
        Duration::ZERO
    };
    let mut printed: BTreeMap<(String, String, Labels), Timestamp> = BTreeMap::new();
    // The time from which the data of each unreachable node is missing.
    let mut outages: BTreeMap<String, Timestamp> = BTreeMap::new();
    let mut noted = BTreeSet::new();
    query.last = None;

    loop {
        let has_returned =
            |node: &String, _: &mut _| response.unanswered.iter().all(|u| u.node != *node);
        if let Some(from) = outages
            .extract_if(.., has_returned)
            .map(|(_, from)| from)
            .min()
        {
            // After a longer outage, the range would have too many steps for PromQL.
            let oldest = has_expression.then(|| response.to - step * (STEPS_MAX as u32 / 2));
            query.from = Some(oldest.map_or(from, |oldest| oldest.max(from)));
            response = call_until_available(args, client, &query, output)?;
            continue;
        }
        response
            .unanswered
            .retain(|entry| !outages.contains_key(&entry.node));
        warn_unanswered(&response.unanswered, output)?;
        response.warnings.retain(|text| noted.insert(text.clone()));
        response.infos.retain(|text| noted.insert(text.clone()));
        print_notes(&response.warnings, &response.infos, output)?;
        outages.extend(
            response
                .unanswered
                .into_iter()
                .map(|entry| (entry.node, response.from)),
        );

        response.series.retain_mut(|series| {
            let last = printed.entry(series.identity()).or_default();
            series
                .points
                .retain(|(time, _)| *time > *last && *time + delay <= response.to);
            *last = series.points.last().map_or(*last, |point| point.0);
            !series.points.is_empty()
        });
        print_points(args, &response.series, output)?;
        output.out.flush()?;

        // No later query reaches back this far, so series that ended before it can be forgotten.
        let oldest = outages.values().copied().fold(response.from, Ord::min);
        printed.retain(|_, last| *last + step + OVERLAP >= oldest);

        std::thread::sleep(POLL_INTERVAL);
        query.from = Some(start.max(response.to - step - OVERLAP));
        response = call_until_available(args, client, &query, output)?;
    }
}

/// Repeats the query while the daemon restarts or is busy. Its start stays the same, so the
/// response includes the samples of that time.
fn call_until_available(
    args: &Args,
    client: &Client,
    query: &Evaluate,
    output: &mut Output<'_>,
) -> Result<Chart, Failure> {
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    let mut is_reported = false;
    loop {
        match series::fetch(args, client, query.clone()) {
            // A daemon that has just started may not know the selected nodes yet.
            Err(error @ (Error::Unavailable(_) | Error::TooMany(_) | Error::NotFound(_)))
                if Instant::now() < deadline =>
            {
                if !std::mem::replace(&mut is_reported, true) {
                    output.hint(&format!("{error}\ntrying again for a minute"))?;
                }
                std::thread::sleep(POLL_INTERVAL);
            }
            result => return Ok(result?),
        }
    }
}
