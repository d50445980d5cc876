//! `peermon alert rule` and its subcommands.

use super::{add, remove, rules, test};
use crate::Failure;
use crate::output::Output;
use peermon_alerts::api::AlertSettingKind;
use peermon_client::Client;

/// Add, list, remove and test rules
///
/// Without a subcommand, lists the rules. `peermon import` reads them from files.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert rule add low-memory --when 'mem.available < 1GiB' --for 5m
  peermon alert rule list
  peermon alert rule remove low-memory")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Without a subcommand, list the rules as JSON
    #[arg(long)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    Add(Box<add::Args>),
    List(rules::Args),
    /// Remove a rule, or disable a default rule
    #[command(after_help = "Examples:\n  peermon alert rule remove low-memory")]
    Remove(remove::Args),
    /// Restore a default rule that was changed or removed
    #[command(after_help = "Examples:\n  peermon alert rule reset node-down")]
    Reset(remove::Args),
    Test(test::Args),
}

pub(super) fn run(args: Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    match args.command {
        None => rules::run(&rules::Args::all(args.json), client, output),
        Some(Command::List(args)) => rules::run(&args, client, output),
        Some(Command::Add(args)) => add::run(*args, client, output),
        Some(Command::Remove(args)) => remove::run(args, AlertSettingKind::Rule, client, output),
        Some(Command::Reset(args)) => remove::reset(args, client, output),
        Some(Command::Test(args)) => test::run(args, client, output),
    }
}
