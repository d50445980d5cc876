use crate::Failure;
use crate::output::{Cell, Column, Output, Table, seconds};
use peermon_admin::api::ListAudit;
use peermon_api::{Connection, ConnectionExt};
use peermon_runtime::now;

/// List administrative actions in the cluster, oldest first
///
/// Every member keeps the last 1,000 actions.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon audit
  peermon audit --limit 1000 --json")]
pub(crate) struct Args {
    /// List at most this many of the newest entries
    #[arg(long, value_name = "N", default_value = "50")]
    limit: std::num::NonZeroUsize,
    /// Print a JSON array: time, author, action, detail
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut entries = daemon.call(&ListAudit {})?;
    entries.drain(..entries.len().saturating_sub(args.limit.get()));

    let mut table = Table::new(&[
        Column::number("AGE", 255),
        Column::text("AUTHOR", 200),
        Column::text("ACTION", 255),
        Column::text("DETAIL", 255).wraps_to(20),
    ]);
    for entry in &entries {
        table.row(vec![
            Cell::new(seconds(now().since(entry.time).as_secs_f64().ceil())),
            Cell::new(&entry.author),
            Cell::new(&entry.action),
            Cell::new(&entry.detail),
        ]);
    }
    output.list(args.json, &entries, table, "No actions are recorded.")
}
