use super::report::ReportArgs;
use crate::Failure;
use crate::output::Output;
use peermon_diagnosis::Report;
use std::path::{Path, PathBuf};

/// Far more than any report needs.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Diagnose a saved test with the current rules, without a daemon
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  peermon path analyze test.json")]
pub(super) struct Args {
    /// Output of `peermon path --json`
    file: PathBuf,
    #[command(flatten)]
    report: ReportArgs,
}

pub(super) fn run(args: &Args, json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    let saved = read(&args.file).map_err(|error| {
        Failure::new(format!(
            "cannot read {}: {error}; give the output of `peermon path A B --json`",
            args.file.display()
        ))
    })?;
    let report = Report::new(saved.id, saved.time, saved.measurements, saved.baseline);
    args.report.print(report, json, output)
}

fn read(file: &Path) -> std::io::Result<Report> {
    let text = peermon_model::text::read(std::fs::File::open(file)?, FILE_BYTES_MAX)?;
    Ok(serde_json::from_str(&text)?)
}
