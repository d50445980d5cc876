//! Options and output that the commands for stored data share.

use crate::Failure;
use crate::cli::{NodesArg, variant};
use crate::output::{Output, sanitise};
use peermon_api::history::{HistoryGap, HistorySource, UnansweredNode};

// The nodes and stores to read.
#[derive(clap::Args, Debug, Default)]
pub(crate) struct ScopeArgs {
    #[command(flatten)]
    pub(crate) nodes: NodesArg,
    /// Read only the nodes' embedded stores, those without imported history (collected), or the
    /// external store (archive)
    #[arg(long, default_value = "auto")]
    #[arg(value_parser = variant::<HistorySource>(&["auto", "embedded", "archive", "collected"]))]
    pub(crate) source: HistorySource,
}

/// Fails if a node did not answer and no copy replaced it. Call it for an empty result, which
/// would otherwise claim that there is no data.
pub(crate) fn require_answers(
    nodes: &[UnansweredNode],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let missing = nodes.iter().filter(|node| node.covered_by.is_empty());
    let names: Vec<_> = missing.map(|node| sanitise(&node.node)).collect();
    let subject = match names.as_slice() {
        [] => return Ok(()),
        [name] => name.clone(),
        names => format!("{} nodes", names.len()),
    };
    warn_unanswered(nodes, output)?;
    Err(Failure::new(format!(
        "found nothing, but {subject} did not answer; try again, or choose other nodes with --nodes"
    )))
}

/// Names the nodes that did not answer, on standard error.
pub(crate) fn warn_unanswered(
    nodes: &[UnansweredNode],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    for warning in peermon_history::warnings(nodes) {
        output.hint(&sanitise(&format!("warning: {warning}")))?;
    }
    Ok(())
}

/// Says on standard error for which period the history lacks samples, if it does.
pub(crate) fn warn_gap(gap: Option<HistoryGap>, output: &mut Output<'_>) -> Result<(), Failure> {
    print_notes(&Vec::from_iter(gap.map(HistoryGap::warning)), &[], output)
}

/// Prints the warnings and other remarks of a query, on standard error.
pub(crate) fn print_notes(
    warnings: &[String],
    infos: &[String],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    for warning in warnings {
        output.hint(&format!("warning: {warning}"))?;
    }
    for info in infos {
        output.hint(&format!("note: {info}"))?;
    }
    Ok(())
}
