use crate::Failure;
use crate::cli::NodeArg;
use crate::duration::parse_seconds;
use crate::output::{Cell, Column, Output, Table, sanitise};
use owo_colors::Style;
use peermon_api::{Connection, ConnectionExt};
use peermon_paths::api::RunDoctor;

/// Check a node's installation and network settings
///
/// Checks ports, permissions, the clock and TCP tuning, and prints a fix for each problem. Nothing
/// is changed.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon doctor
  peermon doctor node7 --rtt 80ms   # is node7 tuned for distant sites?")]
pub(crate) struct Args {
    #[command(flatten)]
    node: NodeArg,
    /// Longest round trip to size TCP buffers for [default: a LAN]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    rtt: Option<f64>,
    /// Print a JSON object: node and checks (name, ok, detail, fix)
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let report = client.call(&RunDoctor {
        node: args.node.name.clone(),
        rtt_seconds: args.rtt,
    })?;
    if args.json {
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
