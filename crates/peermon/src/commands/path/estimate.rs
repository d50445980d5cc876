use crate::Failure;
use crate::output::{Output, age, bytes, parse_bytes, seconds};
use peermon_api::{Connection, ConnectionExt};
use peermon_diagnosis::units::bit_rate;
use peermon_paths::api::EstimateTransfer;

/// Predict how long a transfer will take, from recent tests and current traffic
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  peermon path estimate node1 node2 --size 500G")]
pub(super) struct Args {
    /// The sender
    a: String,
    /// The receiver
    b: String,
    /// Amount of data
    #[arg(long, value_parser = parse_bytes)]
    size: f64,
}

pub(super) fn run(
    args: &Args,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Args { a, b, size } = args;
    let estimate = client.call(&EstimateTransfer {
        a: a.clone(),
        b: b.clone(),
        bytes: *size,
    })?;
    if json {
        return output.json(&estimate);
    }

    let precision = if estimate.capped { "at most" } else { "about" };
    output.paragraph(&format!(
        "{} from {a} to {b} will take {precision} {} at {}.",
        bytes(*size),
        seconds(estimate.seconds),
        bit_rate(estimate.bits_per_second)
    ))?;
    output.entry(
        "range",
        &format!(
            "{} to {}",
            seconds(estimate.min_seconds),
            seconds(estimate.max_seconds)
        ),
    )?;
    let latest = age(peermon_runtime::now().since(estimate.latest).as_secs_f64());
    output.entry(
        "tests",
        &format!("{}, the latest {latest} ago", estimate.tests),
    )?;
    output.entry(
        "traffic",
        &estimate
            .other_bits_per_second
            .map_or("unknown".into(), bit_rate),
    )?;
    if estimate.capped {
        output.hint(
            "Every test reached its rate cap, so the path may be much faster. Test it with a \
             higher --rate or path.max_rate.",
        )?;
    }
    Ok(())
}
