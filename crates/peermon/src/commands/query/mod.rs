//! `peermon query`: the result of PromQL as a table, a chart or JSON.

mod explain;
mod table;
#[cfg(test)]
mod tests;

use super::history::chart;
use crate::Failure;
use crate::cli::PeriodArgs;
use crate::clock::parse_time;
use crate::duration::parse_seconds;
use crate::output::Output;
use crate::stored::{ScopeArgs, print_notes, require_answers};
use peermon_api::chart::{Chart, automatic_step};
use peermon_api::query::{Evaluate, Evaluation, Explain, ResultType};
use peermon_api::{ConnectionExt, prometheus};
use peermon_client::Client;
use peermon_model::Timestamp;
use peermon_promql::Query;
use std::time::Duration;

/// Evaluate a PromQL query over the whole cluster
///
/// Prints a table of the current values, or a chart if you give a period or a step. Names may have
/// dots and numbers may have units, as in 'mem.available < 16GiB'. Nodes that did not answer are
/// named on standard error.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon query 'cpu.busy > 90%'
  peermon query 'sum by (zone) (mem.available)' --at 03:00
  peermon query 'sum(rate(node_network_receive_bytes_total[1m]))' --last 1d
  peermon query 'avg(load.1)' --explain")]
pub(crate) struct Args {
    /// PromQL, such as 'topk(3, cpu.busy)'
    #[arg(value_name = "QUERY", allow_hyphen_values = true, value_parser = parse_query)]
    query: Query,
    /// Evaluate at this time: 03:00, '2026-01-31 03:00' or 2h (ago) [default: now]
    #[arg(long, visible_alias = "time", value_name = "TIME", value_parser = parse_time)]
    #[arg(conflicts_with_all = ["last", "since", "until", "step"])]
    at: Option<Timestamp>,
    #[command(flatten)]
    period: PeriodArgs,
    /// Time between points [default: depends on the period]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    step: Option<f64>,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Show the plain PromQL and which part runs where, instead of the result
    #[arg(long)]
    explain: bool,
    /// Print JSON in the format of Prometheus's HTTP API
    #[arg(long)]
    json: bool,
}

/// The length of a period that has no start.
const DEFAULT_PERIOD: Duration = Duration::from_hours(1);
/// The first zoom finds the step in which the data begins, and the second its start.
const ZOOMS_MAX: usize = 2;

/// Why an argument is not a query.
#[derive(Debug, thiserror::Error)]
enum QueryArgError {
    #[error("there is no such option")]
    UnknownOption,
    #[error(transparent)]
    Invalid(#[from] peermon_promql::Error),
}

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut request = args.request(peermon_runtime::now());
    if args.explain {
        let explanation = client.call(&Explain(request))?;
        if args.json {
            return output.json(&explanation);
        }
        return explain::print(&explanation, output);
    }

    let mut evaluation = client.call(&request)?;
    let is_zoomable = !args.json && args.period.start.since.is_none() && args.step.is_none();
    for _ in 0..ZOOMS_MAX {
        if is_zoomable && let Some(zoomed) = zoom(&request, &evaluation) {
            evaluation = client.call(&zoomed)?;
            request = zoomed;
        }
    }
    if is_empty(&evaluation) {
        require_answers(&evaluation.unanswered, output)?;
    }

    if args.json {
        output.line(&String::from_utf8_lossy(&prometheus::encode(
            &evaluation,
            None,
        )?))?;
        return print_notes(&evaluation.warnings, &evaluation.infos, output);
    }
    print(&args.query, evaluation, output)
}

/// Parses a query. PromQL would read a misspelled option as a metric that is negated twice.
fn parse_query(text: &str) -> Result<Query, QueryArgError> {
    let name = text.strip_prefix("--");
    if name.is_some_and(|name| name.starts_with(char::is_alphabetic)) {
        return Err(QueryArgError::UnknownOption);
    }
    Ok(Query::parse_argument(text)?)
}

impl Args {
    fn request(&self, now: Timestamp) -> Evaluate {
        let instant = Evaluate {
            query: self.query.to_string(),
            to: self.at,
            nodes: self.scope.nodes.set.clone(),
            source: self.scope.source,
            brief: !self.json,
            ..Evaluate::default()
        };
        let start = self.period.start;
        let until = self.period.end();
        if start.last.is_none() && start.since.is_none() && until.is_none() && self.step.is_none() {
            return instant;
        }

        let to = until.unwrap_or(now);
        let length = start.last.map_or(DEFAULT_PERIOD, |seconds| {
            Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
        });
        let length = length.min(to.since(Timestamp(0)));
        let from = start.since.unwrap_or(to - length);
        with_range(instant, from, to, self.step)
    }
}

/// Makes `request` a range query. With an automatic step, its last point is at `to`.
fn with_range(request: Evaluate, from: Timestamp, to: Timestamp, step: Option<f64>) -> Evaluate {
    let span = to.since(from).as_secs();
    let automatic = automatic_step(span, chart::POINTS as usize);
    let from = match step {
        None if from <= to => to - Duration::from_secs(span / automatic * automatic),
        _ => from,
    };
    Evaluate {
        from: Some(from),
        to: Some(to),
        step: step.or(Some(automatic as f64)),
        ..request
    }
}

/// Returns a query for the end of the range, if most of the chart would be empty.
fn zoom(request: &Evaluate, evaluation: &Evaluation) -> Option<Evaluate> {
    let range = request.from?..request.to?;
    let series = evaluation.series.iter();
    let first = chart::late_start(&range, series.map(|series| &series.points[..]))?;
    // The data begins somewhere in the step before the first point.
    let from = first - Duration::from_secs_f64(request.step?);
    Some(with_range(request.clone(), from, range.end, None))
}

fn is_empty(evaluation: &Evaluation) -> bool {
    evaluation.series.is_empty() && evaluation.text.is_none()
}

/// Prints the result for people, and then its warnings.
fn print(query: &Query, evaluation: Evaluation, output: &mut Output<'_>) -> Result<(), Failure> {
    let result_type = evaluation.result_type;
    let text = evaluation.text.clone();
    let result = Chart::new(evaluation, &query.to_string());

    match result_type {
        ResultType::String => output.line(&text.unwrap_or_default())?,
        _ if result.series.is_empty() => output.hint("The result is empty.")?,
        ResultType::Scalar => output.line(&table::last_value(&result.series[0]))?,
        ResultType::Vector => table::print(query, &result.series, output)?,
        ResultType::Matrix => chart::print(&result, std::slice::from_ref(query), output)?,
    }
    print_notes(&result.warnings, &result.infos, output)
}
