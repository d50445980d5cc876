use super::report::ReportArgs;
use crate::Failure;
use crate::output::Output;
use peermon_api::{Connection, ConnectionExt};
use peermon_diagnosis::{Baseline, Report};
use peermon_paths::api::ShowPathTest;

/// Show a stored test
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  peermon path show 3fa4c1d209 --anonymize --html report.html")]
pub(super) struct Args {
    /// Test ID from `peermon path list`
    id: String,
    /// Compare throughput with this test instead of the preceding ones
    #[arg(long, value_name = "ID")]
    compare: Option<String>,
    #[command(flatten)]
    report: ReportArgs,
}

pub(super) fn run(
    args: &Args,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut report = client.call(&ShowPathTest {
        id: args.id.clone(),
    })?;
    if let Some(id) = args.compare.clone() {
        let mut other = client.call(&ShowPathTest { id })?.measurements;
        if other.a.name == report.measurements.b.name {
            std::mem::swap(&mut other.forward, &mut other.reverse);
        }
        let baseline = Baseline {
            tests: 1,
            capped: other.is_capped(),
            forward_bits_per_second: other.forward.throughput(),
            reverse_bits_per_second: other.reverse.throughput(),
        };
        report = Report::new(report.id, report.time, report.measurements, Some(baseline));
    }
    args.report.print(report, json, output)
}
