//! `peermon history`: stored metrics as a chart, CSV or JSON.

pub(super) mod chart;
mod follow;
mod series;

use crate::Failure;
use crate::cli::{PeriodArgs, StartArgs};
use crate::clock::format_time;
use crate::csv::print_csv;
use crate::duration::parse_seconds;
use crate::output::{Output, sanitise};
use crate::stored::{ScopeArgs, print_notes, require_answers, warn_unanswered};
use peermon_api::ConnectionExt;
use peermon_api::chart::{Chart, ChartSeries};
use peermon_api::query::{ChartValues, Evaluate};
use peermon_client::Client;
use peermon_history::api::StoredMetricsQuery;
use peermon_model::{Float, Timestamp, names};
use peermon_promql::Query;
use std::time::Duration;

/// Show the history of metrics on any nodes, including nodes that are down
///
/// Takes the same queries as `peermon query`, and draws a chart of the last hour by default. Unlike
/// there, a bare selector shows the mean of each step, and a counter its rate per second. Times are
/// local, except in CSV and JSON, which use Unix seconds and base units.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon history cpu.busy --nodes 'n[1-4]' --last 2d
  peermon history mem.available --since 02:00 --until 04:00 --csv
  peermon history 'sum by (zone) (mem.available)' --last 1d
  peermon history peermon_filesystem_used_ratio --last 7d --forecast
  peermon history load.1 --last 1m --follow")]
pub(crate) struct Args {
    /// Selectors such as cpu.busy or 'node_network_up{device!="lo"}', or any PromQL
    #[arg(value_name = "QUERY", default_value = "cpu.busy", value_parser = Query::parse_argument)]
    queries: Vec<Query>,
    #[command(flatten)]
    period: PeriodArgs,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Time between points, in whole seconds [default: depends on the period]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    step: Option<f64>,
    /// Show samples as stored, and counters as totals
    #[arg(long, conflicts_with = "step")]
    raw: bool,
    /// Extend the linear trend this far ahead [default: the length of the period]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds, conflicts_with = "csv")]
    forecast: Option<Option<f64>>,
    /// Print the past and then new values, until interrupted
    #[arg(long, short, conflicts_with_all = ["until", "forecast"])]
    follow: bool,
    /// List the metrics that this node has stored
    #[arg(long, conflicts_with_all = ["queries", "nodes", "follow", "csv"])]
    list: bool,
    /// Print CSV: time, node, metric, labels, value
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Print a JSON array of node, metric, labels, points; with --follow, JSON Lines
    #[arg(long)]
    json: bool,
}

/// More would not be read.
const SUGGESTIONS_MAX: usize = 5;
/// A century, which keeps the time of a forecast valid.
const FORECAST_SECONDS_MAX: f64 = 36_525.0 * 86_400.0;
const CSV_HEADER: &str = "time,node,metric,labels,value";

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    if args.list {
        let stored = client.call(&StoredMetricsQuery {})?;
        if args.json {
            return output.json(&stored);
        }
        return stored
            .iter()
            .try_for_each(|name| output.line(&sanitise(name)));
    }

    let mut query = args.query();
    let is_chart = !(args.csv || args.json || args.follow);
    if is_chart {
        query.points = Some(chart::POINTS);
        if !args.raw {
            query.chart = Some(ChartValues::Bands);
        }
    }
    let mut response = series::fetch(args, client, query.clone())?;
    if response.series.is_empty() {
        if !args.follow {
            require_answers(&response.unanswered, output)?;
        }
        output.hint(
            "No samples match in this period. `peermon metrics` lists the current metrics, and \
             `peermon history --list` the stored ones.",
        )?;
        // The daemon's notes already point out a misspelling.
        if response.infos.is_empty() {
            suggest_names(args, client, output)?;
        }
    }
    if args.csv {
        output.line(CSV_HEADER)?;
    }

    if args.follow {
        return follow::run(args, client, query, response, output);
    }
    if is_chart && let Some(from) = args.later_start(&response) {
        query.from = Some(from);
        query.last = None;
        response = series::fetch(args, client, query)?;
    }
    if let Some(time) = args.forecast_time(response.to) {
        for one in &mut response.series {
            one.forecast = series::forecast(one, response.step, time);
        }
    }

    if is_chart {
        chart::print(&response, &args.queries, output)?;
    } else if args.json {
        output.json_line(&response.series)?;
    } else {
        print_points(args, &response.series, output)?;
    }
    warn_unanswered(&response.unanswered, output)?;
    print_notes(&response.warnings, &response.infos, output)
}

/// Lists the metrics that contain a word which is not a metric itself, such as `load`.
fn suggest_names(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    // The answer itself has been given, so a failure here is not an error.
    let stored = client.call(&StoredMetricsQuery {}).unwrap_or_default();
    let short = names::aliases().map(|(alias, _)| alias);
    let known = Vec::from_iter(short.chain(stored.iter().map(String::as_str)));

    for query in &args.queries {
        let word = query.to_string();
        let similar = known.iter().copied().filter(|name| name.contains(&word));
        let similar = Vec::from_iter(similar.take(SUGGESTIONS_MAX));
        if !similar.is_empty() && !known.contains(&word.as_str()) {
            let hint = format!("No metric is named {word}. Try {}.", similar.join(", "));
            output.hint(&sanitise(&hint))?;
        }
    }
    Ok(())
}

impl Args {
    /// Returns the request that all queries share, without their text.
    fn query(&self) -> Evaluate {
        Evaluate {
            nodes: self.scope.nodes.set.clone(),
            source: self.scope.source,
            from: self.period.start.since,
            to: self.period.end(),
            last: self.period.start.last,
            step: self.step.or((self.follow && !self.raw).then_some(1.0)),
            chart: Some(match self.raw {
                true => ChartValues::Raw,
                false => ChartValues::Means,
            }),
            ..Evaluate::default()
        }
    }

    /// Returns the time to predict, if any, for a period that lasts until `end`.
    fn forecast_time(&self, end: Timestamp) -> Option<Timestamp> {
        let StartArgs { last, since } = self.period.start;
        let length = since.map(|from| end.since(from).as_secs_f64()).or(last);
        let seconds = self.forecast?.or(length).unwrap_or(3600.0);
        Some(end + Duration::from_secs_f64(seconds.clamp(0.0, FORECAST_SECONDS_MAX)))
    }

    fn has_expression(&self) -> bool {
        self.queries.iter().any(|one| one.as_selector().is_none())
    }

    /// Returns a better start for a chart that would be mostly empty, unless the user chose one.
    fn later_start(&self, response: &Chart) -> Option<Timestamp> {
        if self.period.start.since.is_some() {
            return None;
        }
        let series = response.series.iter().map(|series| &series.points[..]);
        let first = chart::late_start(&(response.from..response.to), series)?;
        // The data of an expression begins somewhere in the step before its first point.
        let margin = if self.has_expression() {
            response.step
        } else {
            0.0
        };
        Some(first - Duration::from_secs_f64(margin))
    }
}

/// Prints one line per point in order of time, or one JSON line per series.
fn print_points(
    args: &Args,
    series: &[ChartSeries],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if args.json {
        return series
            .iter()
            .try_for_each(|series| output.json_line(series));
    }

    let points = series
        .iter()
        .flat_map(|series| series.points.iter().map(move |p| (*p, series)));
    let mut points: Vec<_> = points.collect();
    points.sort_by_key(|((time, _), _)| *time);
    for ((time, value), series) in points {
        let node = series.node.clone();
        let metric = series.metric.clone();
        if args.csv {
            let labels = serde_json::json!(series.labels).to_string();
            let special = Float(value).special_name();
            print_csv(
                &[
                    time.as_seconds().to_string(),
                    node,
                    metric,
                    labels,
                    special.map_or_else(|| value.to_string(), String::from),
                ],
                output,
            )?;
        } else {
            let name = chart::name(series, &args.queries);
            let value = chart::format_value(series.unit, value);
            output.line(&sanitise(&format!(
                "{}  {node}  {name}  {value}",
                format_time(time)
            )))?;
        }
    }
    Ok(())
}
