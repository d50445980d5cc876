//! `peermon import`, which moves a site from Prometheus and Alertmanager to peermon.
//!
//! `configuration` imports their files, `history` Prometheus's samples, and `alertmanager` the silences.
//! `verify` then compares the two systems. The public modules are those that other commands also use.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod alertmanager;
pub mod audiences;
mod configuration;
mod history;
mod home;
mod other_file;
mod overlap;
mod prometheus;
mod remote_write;
pub mod rule_files;
mod sizing;
#[cfg(test)]
mod tests;
mod verify;
mod version;
pub mod wording;

use peermon_client::Client;
use peermon_terminal::Failure;
use peermon_terminal::output::Output;
use prometheus::{ConnectionArgs, Prometheus};
use std::path::PathBuf;

/// Switch from Prometheus and Alertmanager: their configuration, their history, and a comparison
///
/// Given prometheus.yml, alertmanager.yml or both, it also reads their rule files, target files,
/// templates and secrets, and makes the cluster follow them. Run it on the node that has the files,
/// and again after each edit.
#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("step").required(true), after_help = "\
Examples:
  peermon import prometheus.yml alertmanager.yml --dry-run
  peermon import prometheus.yml alertmanager.yml --record-only
  peermon import rules/*.yml --prune
  peermon import --history http://prometheus:9090
  peermon import --silences http://alertmanager:9093
  peermon import --verify http://prometheus:9090")]
pub struct Args {
    /// prometheus.yml, alertmanager.yml and rule files in YAML or TOML; - is standard input
    #[arg(value_name = "FILE", group = "step")]
    files: Vec<PathBuf>,
    /// Copy the history of the Prometheus at this address; run it again to resume
    #[arg(long, value_name = "URL", group = "step")]
    history: Option<String>,
    /// Copy only the silences of the Alertmanager at this address
    #[arg(long, value_name = "URL", group = "step")]
    silences: Option<String>,
    /// Compare with the Prometheus at this address and its Alertmanager; fails unless it is safe to switch
    #[arg(long, value_name = "URL", group = "step")]
    verify: Option<String>,
    /// Alertmanager to copy silences from, or to compare with [default: those of Prometheus]
    #[arg(long, value_name = "URL", conflicts_with_all = ["history", "silences"])]
    alertmanager: Option<String>,
    /// Print what would be imported, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    configuration: configuration::Options,
    #[command(flatten, next_help_heading = "History")]
    history_options: history::Options,
    #[command(flatten)]
    prometheus: ConnectionArgs,
}

/// Runs the step that `args` chooses, against the daemon of `client`.
///
/// # Errors
///
/// Fails if a file is invalid, a server cannot be reached, or `--verify` finds it unsafe to switch.
pub fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let prometheus = |url| Prometheus::new(url, &args.prometheus);
    if let Some(url) = &args.history {
        let import = history::Import {
            prometheus: &prometheus(url)?,
            client,
            options: &args.history_options,
            dry_run: args.dry_run,
            json: args.json,
        };
        import.run(output)
    } else if let Some(url) = &args.verify {
        verify::run(
            &prometheus(url)?,
            args.alertmanager.as_deref(),
            client,
            args.json,
            output,
        )
    } else if let Some(url) = &args.silences {
        alertmanager::run(url, args, client, output)
    } else {
        configuration::run(args, client, output)
    }
}
