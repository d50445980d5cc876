//! The list of subcommands. Each has its own module.

mod best;
mod claims;
pub(crate) mod compat;
pub(crate) mod completions;
mod daemon;
mod demo;
mod dns;
mod events;
mod groups;
mod health;
mod hostfile;
mod invite;
mod join;
mod key;
mod man;
mod nodes;
mod ps;
mod run;
mod series;
mod show;
mod ssh;
mod status;
mod top;
mod zones;

use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::{connect, connect_trusted};
use crate::output::Output;
use clap::Subcommand;

/// A subcommand and its arguments.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    Daemon(Box<daemon::Args>),
    Demo(demo::Args),
    Invite(invite::Args),
    Join(join::Args),
    Nodes(nodes::Args),
    Top(Box<top::Args>),
    Show(show::Args),
    Series(series::Args),
    Groups(groups::Args),
    Best(Box<best::Args>),
    Ssh(Box<ssh::Args>),
    Run(Box<run::Args>),
    Hostfile(Box<hostfile::Args>),
    Claims(claims::Args),
    Health(health::Args),
    Ps(ps::Args),
    Dns(dns::Args),
    Status(status::Args),
    Zones(zones::Args),
    Key(key::Args),
    Events(events::Args),
    Completions(completions::Args),
    Man(man::Args),
}

impl Command {
    /// Runs the subcommand, connecting to the daemon if it needs one.
    pub(crate) fn run(
        self,
        connection: &ConnectArgs,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        match self {
            Command::Daemon(args) => daemon::run(&args, connection, output),
            Command::Demo(args) => demo::run(&args, output),
            Command::Invite(args) => invite::run(&args, &connect_trusted(connection)?, output),
            Command::Join(args) => join::run(&args, connection, output),
            Command::Nodes(args) => nodes::run(&args, &connect(connection)?, output),
            Command::Top(args) => top::run(&args, connection, output),
            Command::Show(args) => show::run(&args, &connect(connection)?, output),
            Command::Series(args) => series::run(&args, &connect(connection)?, output),
            Command::Groups(args) => groups::run(&args, &connect(connection)?, output),
            Command::Ssh(args) => ssh::run(&args, &connect(connection)?, output),
            Command::Run(args) => run::run(&args, &connect(connection)?, output),
            Command::Hostfile(args) => hostfile::run(&args, &connect(connection)?, output),
            Command::Best(args) => best::run(&args, &connect(connection)?, output),
            Command::Ps(args) => ps::run(&args, &connect(connection)?, output),
            Command::Health(args) => health::run(&args, &connect(connection)?, output),
            Command::Claims(args) => claims::run(&args, &connect(connection)?, output),
            Command::Dns(args) => dns::run(&args, &connect(connection)?, output),
            Command::Status(args) => status::run(&args, &connect(connection)?, output),
            Command::Zones(args) => zones::run(&args, &connect(connection)?, output),
            Command::Key(args) => key::run(&args, &connect(connection)?, output),
            Command::Events(args) => events::run(&args, &connect(connection)?, output),
            Command::Completions(args) => completions::run(&args, output),
            Command::Man(args) => man::run(&args, output),
        }
    }
}
