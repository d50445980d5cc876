//! `peermon events --audit`.

use crate::Failure;
use crate::cli::PeriodArgs;
use crate::clock::format_time;
use crate::output::{Cell, Column, Output, Table};
use peermon_admin::api::ListAudit;
use peermon_api::{Connection, ConnectionExt};

const LIMIT_DEFAULT: u32 = 50;

/// Prints the newest `limit` administrative actions in `period`, oldest first.
pub(super) fn run(
    period: PeriodArgs,
    limit: Option<u32>,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let until = period.end();
    let end = until.unwrap_or_else(peermon_runtime::now);
    let last = period.start.last;
    let mut entries = daemon.call(&ListAudit {})?;
    entries.retain(|entry| {
        until.is_none_or(|until| entry.time < until)
            && period.start.since.is_none_or(|since| entry.time >= since)
            && last.is_none_or(|last| end.since(entry.time).as_secs_f64() <= last)
    });
    let limit = limit.unwrap_or(LIMIT_DEFAULT) as usize;
    let omitted = entries.len().saturating_sub(limit);
    entries.drain(..omitted);

    let mut table = Table::new(&[
        Column::text("TIME", 255),
        Column::text("AUTHOR", 200),
        Column::text("ACTION", 255),
        Column::text("DETAIL", 255).wraps_to(20),
    ]);
    for entry in &entries {
        table.row(vec![
            Cell::new(format_time(entry.time).replace(' ', "T")),
            Cell::new(&entry.author),
            Cell::new(&entry.action),
            Cell::new(&entry.detail),
        ]);
    }
    output.list(json, &entries, table, "No actions are recorded.")?;
    if omitted > 0 && !json {
        output.hint("Older actions were omitted; use --limit or --until to see them.")?;
    }
    Ok(())
}
