//! Combines the results of several queries in one chart, and extends their trends.

use super::Args;
use peermon_api::chart::{Chart, ChartSeries, Forecast};
use peermon_api::query::Evaluate;
use peermon_api::{ConnectionExt, Error};
use peermon_client::Client;
use peermon_model::{Timestamp, Unit};
use peermon_promql::Query;
use peermon_timeseries::Trend;
use std::collections::BTreeSet;

/// Sends `request` for each query. The warnings of the result do not repeat its `unanswered`.
pub(super) fn fetch(args: &Args, client: &Client, mut request: Evaluate) -> Result<Chart, Error> {
    // The first answer sets the step, so start with the queries that have the most series.
    let mut queries = Vec::from_iter(&args.queries);
    queries.sort_by_key(|query| (query.as_selector().is_none(), !query.is_per_instance()));

    let mut total: Option<Chart> = None;
    for (index, query) in queries.iter().enumerate() {
        request.query = query.to_string();
        let mut part = match client.call(&request) {
            // A polled target is known only by its series, which another query may find.
            Err(Error::NotFound(_)) if total.is_some() || index + 1 < queries.len() => continue,
            result => Chart::new(result?, &request.query),
        };
        let repeated = peermon_history::warnings(&part.unanswered);
        part.warnings.retain(|text| !repeated.contains(text));
        request.step = (!args.raw).then_some(part.step);
        request.to = (!args.follow).then_some(part.to);
        match &mut total {
            Some(total) => add(total, part, query),
            None => total = Some(part),
        }
    }

    let mut total = total.unwrap_or_default();
    total.series.sort_by_cached_key(ChartSeries::identity);
    // Two selectors can match the same series.
    total.series.dedup_by_key(|series| series.identity());
    Ok(total)
}

/// Appends the result of `query` and its remarks.
fn add(total: &mut Chart, mut part: Chart, query: &Query) {
    // `x offset 1d` keeps the name of `x`, so the two could not be told apart.
    let taken = BTreeSet::from_iter(total.series.iter().map(ChartSeries::identity));
    let is_taken = |series: &ChartSeries| taken.contains(&series.identity());
    if query.as_selector().is_none() && part.series.iter().any(is_taken) {
        for series in &mut part.series {
            series.metric = query.to_string();
        }
    }
    total.series.extend(part.series);

    part.warnings.retain(|text| !total.warnings.contains(text));
    total.warnings.extend(part.warnings);
    part.infos.retain(|text| !total.infos.contains(text));
    total.infos.extend(part.infos);
    for new in part.unanswered {
        // A node counts as covered only if a copy answered every query.
        match total.unanswered.iter_mut().find(|old| old.node == new.node) {
            Some(old) if new.covered_by.is_empty() => *old = new,
            Some(_) => {}
            None => total.unanswered.push(new),
        }
    }
}

/// Extends the trend of a series to `time`. Each point is the mean of the next `step` seconds.
pub(super) fn forecast(series: &ChartSeries, step: f64, time: Timestamp) -> Option<Forecast> {
    let centre = (step - 1.0).max(0.0) / 2.0;
    let points = series
        .points
        .iter()
        .filter(|(_, value)| value.is_finite())
        .map(|(time, value)| (time.as_seconds() + centre, *value));
    let points: Vec<_> = points.collect();
    let trend = Trend::fit(&points)?;

    let last = points.last()?.1;
    let limit = match series.unit {
        Unit::Ratio if trend.slope > 0.0 && last < 1.0 => Some(1.0),
        _ if trend.slope < 0.0 && last > 0.0 => Some(0.0),
        _ => None,
    };
    Some(Forecast {
        slope: trend.slope,
        r_squared: trend.r_squared,
        time,
        value: trend.value_at(time.as_seconds()),
        limit,
        limit_time: limit
            .and_then(|limit| trend.time_of(limit))
            .map(Timestamp::from_seconds),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::history::UnansweredNode;
    use peermon_model::{Kind, Labels};

    fn at(seconds: u32) -> Timestamp {
        Timestamp::from_seconds(1.7e9 + f64::from(seconds))
    }

    fn filling_disk() -> ChartSeries {
        ChartSeries {
            node: "n1".into(),
            metric: "used".into(),
            labels: Labels::new(),
            unit: Unit::Ratio,
            kind: Kind::Gauge,
            points: vec![(at(0), 0.5), (at(1), 0.501), (at(2), 0.502)],
            bands: Vec::new(),
            forecast: None,
        }
    }

    #[test]
    fn forecast_says_when_a_disk_is_full() {
        let forecast = forecast(&filling_disk(), 1.0, at(160)).expect("a forecast");
        assert_eq!(forecast.limit_time, Some(at(500)));
    }

    #[test]
    fn combined_results_have_distinct_names_and_each_warning_once() {
        let result = |covered_by| Chart {
            series: vec![filling_disk()],
            unanswered: vec![UnansweredNode {
                node: "n2".into(),
                error: "state: down".into(),
                covered_by,
                unknown: Vec::new(),
            }],
            warnings: vec!["incomplete".into()],
            ..Chart::default()
        };
        let mut total = result(vec!["n1".into()]);
        let query = Query::parse("used > 0").expect("a query");
        add(&mut total, result(Vec::new()), &query);

        let names = total.series.iter().map(|series| series.metric.as_str());
        assert_eq!(Vec::from_iter(names), ["used", "used > 0"]);
        assert_eq!(total.warnings, ["incomplete"]);
        assert_eq!(total.unanswered, result(Vec::new()).unanswered);
    }
}
