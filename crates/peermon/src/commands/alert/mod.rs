//! `peermon alert` and its subcommands.

mod add;
mod check;
mod history;
mod list;
mod receiver;
mod remove;
mod route;
mod rule;
mod rules;
mod shared;
mod silence;
mod test;
mod why;

pub(super) use list::{firing, summarise};

use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::connect;
use crate::output::Output;

/// Show alerts, and manage rules, receivers and silences
///
/// Default rules are active from the start. Add a receiver to be notified. Changes apply to the
/// whole cluster. Without a subcommand, lists the current alerts.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert list
  peermon alert why node-down
  peermon alert receiver add ops --webhook https://example.org/hook
  peermon alert rule add low-memory --when 'mem.available < 1GiB' --for 5m
  peermon alert route team=storage severity=critical
  peermon alert silence --nodes node7 --for 2h")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    list: list::Options,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// List pending and firing alerts
    #[command(after_help = "Examples:\n  peermon alert list --json | jq -r '.[].message'")]
    List(list::Options),
    History(history::Args),
    Why(why::Args),
    Rule(rule::Args),
    Silence(silence::Args),
    Receiver(receiver::Args),
    Route(route::Args),
    /// Another name for `peermon import`
    #[command(hide = true)]
    Apply(Box<peermon_import::Args>),
    Check(check::Args),
}

pub(crate) fn run(
    args: Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let command = args.command.unwrap_or(Command::List(args.list));
    let client = || connect(connection);
    match command {
        Command::List(args) => list::run(&args, &client()?, output),
        Command::History(args) => history::run(args, &client()?, output),
        Command::Why(args) => why::run(args, &client()?, output),
        Command::Rule(args) => rule::run(args, &client()?, output),
        Command::Apply(args) => peermon_import::run(&args, &client()?, output),
        Command::Check(args) => check::run(&args, output),
        Command::Silence(args) => silence::run(args, &client()?, output),
        Command::Route(args) => route::run(&args, &client()?, output),
        Command::Receiver(args) => receiver::run(args, &client()?, output),
    }
}
