//! `peermon history`: stored metrics as a chart, CSV or JSON.

mod chart;
mod follow;

use crate::Failure;
use crate::cli::{PeriodArgs, StartArgs, variant};
use crate::clock::format_time;
use crate::duration::parse_seconds;
use crate::output::{Output, sanitise};
use crate::stored::{ScopeArgs, print_csv, require_answers, warn_unanswered};
use peermon_api::ConnectionExt;
use peermon_api::history::{HistoryAggregate, HistoryQuery, HistoryResponse, HistorySeries};
use peermon_client::Client;
use peermon_history::api::StoredMetricsQuery;
use peermon_model::{Float, Selector, units};

/// Show the history of metrics on any nodes, including nodes that are down
///
/// Draws a chart of the last hour by default. Counters are shown as rates per second. Times are
/// local, except in CSV and JSON, which use Unix seconds and base units.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon history cpu.busy --nodes 'n[1-4]' --last 2d
  peermon history mem.available --since 02:00 --until 04:00 --csv
  peermon history node_network_receive_bytes_total --aggregate sum --by node
  peermon history peermon_filesystem_used_ratio --last 7d --forecast
  peermon history load.1 --last 1m --follow")]
pub(crate) struct Args {
    /// Metrics, such as cpu.busy or 'node_network_up{device!="lo"}'
    #[arg(value_name = "SELECTOR", default_value = "cpu.busy")]
    selectors: Vec<Selector>,
    #[command(flatten)]
    period: PeriodArgs,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Time between points, in whole seconds [default: depends on the period]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    step: Option<f64>,
    /// How to combine the samples of a step and the series of a group; sum adds up series
    #[arg(long, value_name = "FUNCTION", default_value = "mean")]
    #[arg(value_parser = variant::<HistoryAggregate>(FUNCTIONS))]
    aggregate: HistoryAggregate,
    /// Group by a label of the series or its node, or by node, zone or metric
    #[arg(long, value_name = "LABEL", value_delimiter = ',')]
    by: Vec<String>,
    /// Show samples as stored, and counters as totals
    #[arg(long, conflicts_with_all = ["step", "aggregate", "by"])]
    raw: bool,
    /// Extend the linear trend this far ahead [default: the length of the period]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds, conflicts_with = "csv")]
    forecast: Option<Option<f64>>,
    /// Print the past and then new values, until interrupted
    #[arg(long, short, conflicts_with_all = ["until", "forecast"])]
    follow: bool,
    /// List the metrics that this node has stored
    #[arg(long, conflicts_with_all = ["selectors", "nodes", "follow", "csv"])]
    list: bool,
    /// Print CSV: time, node, metric, labels, value
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Print a JSON array of node, metric, labels, points; with --follow, JSON Lines
    #[arg(long)]
    json: bool,
}

const FUNCTIONS: &[&str] = &["mean", "avg", "min", "max", "sum", "count"];
const CSV_HEADER: &str = "time,node,metric,labels,value";

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    if args.list {
        let names = client.call(&StoredMetricsQuery {})?;
        if args.json {
            return output.json(&names);
        }
        return names
            .iter()
            .try_for_each(|name| output.line(&sanitise(name)));
    }

    let mut query = args.query();
    let is_chart = !(args.csv || args.json || args.follow);
    if is_chart {
        (query.points, query.bands) = (Some(chart::POINTS), true);
    }
    let mut response = client.call(&query)?;
    if response.series.is_empty() {
        if !args.follow {
            require_answers(&response.unanswered, output)?;
        }
        output.hint(
            "No samples match in this period. `peermon metrics` lists the current metrics, and \
             `peermon history --list` the stored ones.",
        )?;
    }
    for label in &args.by {
        let mut series = response.series.iter();
        if !response.series.is_empty()
            && !matches!(label.as_str(), "instance" | "node" | "metric")
            && !series.any(|series| series.labels.contains_key(label))
        {
            output.hint(&format!(
                "warning: no series or node has the label {label:?}; check --by"
            ))?;
        }
    }
    if args.csv {
        output.line(CSV_HEADER)?;
    }

    if args.follow {
        return follow::run(client, query, response, output, |series, output| {
            print_points(args, series, output)
        });
    } else if is_chart {
        if let Some(from) = late_start(&response).filter(|_| args.period.start.since.is_none()) {
            response = client.call(&HistoryQuery {
                from: Some(from),
                last: None,
                ..query
            })?;
        }
        chart::print(&response, output)?;
    } else if args.json {
        output.json_line(&response.series)?;
    } else {
        print_points(args, &response.series, output)?;
    }
    warn_unanswered(&response.unanswered, output)
}

impl Args {
    fn query(&self) -> HistoryQuery {
        let StartArgs { last, since: from } = self.period.start;
        let to = self.period.until;
        let end = to.unwrap_or_else(peermon_runtime::now);
        let length = from
            .map(|from| end.since(from).as_secs_f64())
            .or(last)
            .unwrap_or(3600.0);
        HistoryQuery {
            selector: self.selectors.iter().map(ToString::to_string).collect(),
            nodes: self.scope.nodes.set.clone(),
            source: self.scope.source,
            from,
            to,
            last,
            step: self.step.or((self.follow && !self.raw).then_some(1.0)),
            raw: self.raw,
            aggregate: self.aggregate,
            by: self.by.clone(),
            forecast: self.forecast.map(|horizon| horizon.unwrap_or(length)),
            ..HistoryQuery::default()
        }
    }
}

/// Returns the time of the first point if more than half of the chart would be empty before it.
fn late_start(response: &HistoryResponse) -> Option<peermon_model::Timestamp> {
    let first = response
        .series
        .iter()
        .filter_map(|series| Some(series.points.first()?.0))
        .min()?;
    (first.since(response.from) > response.to.since(first)).then_some(first)
}

/// Prints one line per point in order of time, or one JSON line per series.
fn print_points(
    args: &Args,
    series: &[HistorySeries],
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
        let (node, metric) = (series.node.clone(), series.metric.clone());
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
            let (name, value) = (chart::name(series), units::format(series.unit, value));
            output.line(&sanitise(&format!(
                "{}  {node}  {name}  {value}",
                format_time(time)
            )))?;
        }
    }
    Ok(())
}
