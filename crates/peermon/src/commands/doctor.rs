//! `peermon status --doctor`.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table, sanitise};
use owo_colors::Style;
use peermon_api::doctor::RunDoctor;
use peermon_api::{Connection, ConnectionExt};

/// Checks `node`, or this node. `rtt_seconds` is the longest round trip to size TCP buffers for.
pub(super) fn run(
    node: Option<&str>,
    rtt_seconds: Option<f64>,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let report = client.call(&RunDoctor {
        node: node.map(String::from),
        rtt_seconds,
    })?;
    if json {
        return output.json(&report);
    }

    let mut table = Table::new(&[
        Column::text("CHECK", 255),
        Column::text("RESULT", 255),
        Column::text("DETAIL", 255).wraps_to(20),
    ]);
    for check in &report.checks {
        let (result, style) = if check.ok {
            ("ok", Style::new().green())
        } else {
            ("warning", Style::new().yellow())
        };
        table.row(vec![
            Cell::new(&check.name),
            Cell::new(result).styled(style),
            Cell::new(&check.detail),
        ]);
    }
    output.prose_table(table)?;

    if report.checks.iter().all(|check| check.ok) {
        return output.line(&format!("\nNo problem found on {}.", report.node));
    }
    if report.checks.iter().all(|check| check.fix.is_none()) {
        return Ok(());
    }
    output.line(&format!(
        "\nFixes for {} (run commands as root):",
        report.node
    ))?;
    for check in &report.checks {
        if let Some(fix) = &check.fix {
            output.line(&sanitise(&format!("  {fix}  # {}", check.name)))?;
        }
    }
    Ok(())
}
