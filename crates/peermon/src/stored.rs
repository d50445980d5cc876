//! Options and output that the commands for stored data share.

use crate::Failure;
use crate::clock::parse_time;
use crate::duration::parse_seconds;
use crate::output::{Output, sanitise};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_model::Timestamp;
use serde::de::DeserializeOwned;

/// Nodes that get a warning of their own. The others share one.
const WARNINGS_MAX: usize = 8;

// The nodes and stores to read.
#[derive(clap::Args, Debug, Default)]
pub(crate) struct ScopeArgs {
    /// A node name, a node set such as n[1-8], or a group [default: all]
    #[arg(long, value_name = "SET")]
    pub(crate) nodes: Option<String>,
    /// Read only the nodes' embedded stores, or only the external store (archive)
    #[arg(long, default_value = "auto")]
    #[arg(value_parser = variant::<HistorySource>(&["auto", "embedded", "archive"]))]
    pub(crate) source: HistorySource,
}

// The period to read.
#[derive(clap::Args, Debug)]
pub(crate) struct PeriodArgs {
    /// Length of the period, such as 10m or 2d
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds, conflicts_with = "from")]
    pub(crate) last: Option<f64>,
    /// Start of the period: 03:00, '2026-01-31 03:00', 2h (ago) or Unix seconds
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(crate) from: Option<Timestamp>,
    /// End of the period [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(crate) to: Option<Timestamp>,
}

/// Returns a parser for an enum of the API, given the names of its variants in JSON.
pub(crate) fn variant<T>(names: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: DeserializeOwned + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(names.iter().copied())
        .try_map(|name| serde_json::from_value::<T>(name.into()))
}

/// Names the nodes that did not answer, on standard error.
pub(crate) fn warn_unanswered(
    nodes: &[UnansweredNode],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let (first, others) = nodes.split_at(nodes.len().min(WARNINGS_MAX));
    for UnansweredNode {
        node,
        error,
        covered_by,
    } in first
    {
        let mut warning = format!("warning: {node} did not answer ({error})");
        if !covered_by.is_empty() {
            warning += &format!("; using the copy on {}", covered_by.join(", "));
        }
        output.hint(&sanitise(&warning))?;
    }
    if !others.is_empty() {
        let names: Vec<_> = others.iter().map(|node| sanitise(&node.node)).collect();
        output.hint(&format!(
            "warning: these did not answer either: {}",
            names.join(", ")
        ))?;
    }
    Ok(())
}

/// Prints one CSV record (RFC 4180).
pub(crate) fn print_csv(fields: &[String], output: &mut Output<'_>) -> Result<(), Failure> {
    let quoted = fields.iter().map(|field| match sanitise(field) {
        text if text.contains([',', '"']) => format!("\"{}\"", text.replace('"', "\"\"")),
        text => text,
    });
    output.line(&quoted.collect::<Vec<_>>().join(","))
}
