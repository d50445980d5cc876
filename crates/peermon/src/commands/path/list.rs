use crate::Failure;
use crate::output::{Cell, Column, Output, Table, age};
use peermon_api::{Connection, ConnectionExt};
use peermon_diagnosis::{Verdict, units::bit_rate};
use peermon_paths::api::ListPathTests;

/// List stored tests, newest first
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  peermon path list\n  peermon path list node1 node2")]
pub(super) struct Args {
    /// Only tests of this host, or between these two
    #[arg(num_args = 0..=2)]
    host: Vec<String>,
    /// List at most this many of the newest tests
    #[arg(long, value_name = "N", default_value = "50")]
    limit: std::num::NonZeroUsize,
}

pub(super) fn run(
    args: &Args,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let found = client.call(&ListPathTests {
        host: args.host.clone(),
        limit: Some(args.limit.get()),
    })?;
    if let Some(warning) = &found.warning {
        output.hint(warning)?;
    }

    let mut table = Table::new(&[
        Column::text("ID", 255),
        Column::number("AGE", 200),
        Column::text("A", 255).shrinks_to(8),
        Column::text("B", 255).shrinks_to(8),
        Column::number("A TO B", 220),
        Column::number("B TO A", 210),
        Column::text("RESULT", 240),
    ]);
    for test in &found.tests {
        let verdict = match test.verdict {
            Verdict::Ok if test.capped => "capped",
            Verdict::Ok => "ok",
            _ => "inconclusive",
        };
        table.row(vec![
            Cell::new(&test.id),
            Cell::new(age(peermon_runtime::now().since(test.time).as_secs_f64())),
            Cell::new(&test.a),
            Cell::new(&test.b),
            Cell::optional(test.forward_bits_per_second, bit_rate),
            Cell::optional(test.reverse_bits_per_second, bit_rate),
            Cell::new(test.rule.as_deref().unwrap_or(verdict)),
        ]);
    }
    output.list(
        json,
        &found.tests,
        table,
        "No tests found. Run one with `peermon path A B`.",
    )
}
