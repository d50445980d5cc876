use crate::Failure;
use crate::csv::print_csv;
use crate::duration::parse_seconds;
use crate::output::{Output, sanitise};
use crate::stored::{ScopeArgs, require_answers, warn_unanswered};
use owo_colors::Style;
use peermon_api::ConnectionExt;
use peermon_client::Client;
use peermon_history::api::{SqlQuery, SqlResponse};
use serde_json::{Map, Value};
use unicode_width::UnicodeWidthStr;

/// Query the history of the cluster with read-only SQL
///
/// The dialect is SQLite's. Conditions on metric, node and time limit what is read from the nodes.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Tables (times in Unix seconds; labels, facts, vitals and data in JSON):
  samples(time, node, metric, labels, value, count)
  nodes(name, id, zone, state, facts, vitals)
  events(time, node, kind, message, data)

Examples:
  peermon sql \"SELECT node, avg(value) FROM samples
      WHERE metric = 'node_load1' AND time > unixepoch() - 3600 GROUP BY node\"
  peermon sql \"SELECT kind, count(*) FROM events GROUP BY kind\"")]
pub(crate) struct Args {
    /// One SELECT statement
    statement: String,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Time limit, at most 50s [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    timeout: Option<f64>,
    /// Print CSV
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Print a JSON array with one object per row
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let response = client.call(&SqlQuery {
        sql: args.statement.clone(),
        nodes: args.scope.nodes.set.clone(),
        timeout: args.timeout,
        source: args.scope.source,
    })?;
    if response.rows.is_empty() {
        require_answers(&response.unanswered, output)?;
    }

    if args.json {
        print_json(&response, output)?;
    } else if args.csv {
        lines(&response, "").try_for_each(|fields| print_csv(&fields, output))?;
    } else {
        print_table(&response, output)?;
    }

    for warning in &response.warnings {
        output.hint(&format!("warning: {}", sanitise(warning)))?;
    }
    warn_unanswered(&response.unanswered, output)
}

fn print_json(response: &SqlResponse, output: &mut Output<'_>) -> Result<(), Failure> {
    let object = |row: &Vec<Value>| response.columns.iter().cloned().zip(row.clone()).collect();
    let rows: Vec<Map<String, Value>> = response.rows.iter().map(object).collect();
    if rows
        .first()
        .is_some_and(|row| row.len() < response.columns.len())
    {
        return Err(Failure::new(
            "two columns have the same name; rename one with AS",
        ));
    }
    output.json(&rows)
}

/// Aligns the columns. Unlike other tables, it never drops or shortens what was asked for.
fn print_table(response: &SqlResponse, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut widths = vec![0; response.columns.len()];
    for fields in lines(response, "NULL") {
        for (width, field) in widths.iter_mut().zip(fields) {
            *width = field.width().max(*width);
        }
    }

    for (index, fields) in lines(response, "NULL").enumerate() {
        let padded = fields.iter().zip(&widths);
        let line: String = padded
            .map(|(field, width)| field.clone() + &" ".repeat(width + 2 - field.width()))
            .collect();
        let style = if index == 0 {
            Style::new().bold()
        } else {
            Style::new()
        };
        output.line(&output.screen.paint(line.trim_end(), style))?;
    }
    Ok(())
}

/// Returns the column names and then each row, as text.
fn lines(response: &SqlResponse, null: &'static str) -> impl Iterator<Item = Vec<String>> {
    let text = move |value: &Value| match value {
        Value::Null => null.into(),
        Value::String(text) => sanitise(text),
        other => other.to_string(),
    };
    let header = response.columns.iter().map(|name| sanitise(name)).collect();
    std::iter::once(header).chain(
        response
            .rows
            .iter()
            .map(move |row| row.iter().map(text).collect()),
    )
}
