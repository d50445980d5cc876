//! The command line and the list of subcommands.

mod access;
mod alert;
mod audit;
mod best;
mod bundle;
mod channel;
mod claims;
mod compare;
pub(crate) mod compat;
pub(crate) mod completions;
mod config;
#[cfg(test)]
mod conventions;
mod daemon;
mod dashboard;
mod demo;
mod deploy;
mod devices;
#[cfg(feature = "dns")]
mod dns;
mod doctor;
mod drain;
#[cfg(feature = "fuse")]
mod enter;
mod events;
mod fault;
mod gpus;
mod groups;
mod health;
pub(crate) mod help;
mod history;
mod hostfile;
mod invite;
mod job;
mod join;
mod man;
mod members;
mod metrics;
#[cfg(feature = "wasm")]
mod module;
#[cfg(feature = "fuse")]
mod mount;
pub(crate) mod nodes;
mod path;
mod ps;
mod push;
mod query;
#[cfg(test)]
mod recipes;
#[cfg(test)]
mod reference;
mod report;
mod run;
mod service;
mod settings;
mod show;
mod source;
mod sql;
mod ssh;
mod status;
pub(crate) mod suggestions;
mod top;
#[cfg(feature = "updates")]
mod update;
mod wait;
mod watch;
mod why;
mod workloads;
mod zones;

use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::connect;
use crate::output::Output;
use clap::{Parser, Subcommand};

/// Peer-to-peer cluster monitoring and job placement
///
/// Run `peermon daemon` on every machine. The daemons exchange metrics, so each has a view of the
/// whole cluster that is about a second old. The other commands query the local daemon.
#[derive(Parser, Debug)]
#[command(
    name = "peermon",
    version,
    max_term_width = 100,
    arg_required_else_help = true,
    disable_help_subcommand = true
)]
#[command(after_help = "\
Examples:
  peermon demo                      # try a small cluster on this machine
  peermon daemon                    # run a node
  peermon nodes                     # list all nodes
  peermon top                       # monitor them interactively
  peermon why node-7                # explain why a node is slow or down
  peermon ssh                       # log in to the best node
  peermon run -n 4 -- uptime        # run a command on the best four")]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) connection: ConnectArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// A subcommand and its arguments.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    Daemon(Box<daemon::Args>),
    Demo(demo::Args),
    Deploy(deploy::Args),
    Invite(invite::Args),
    Join(join::Args),
    Nodes(nodes::Args),
    Top(Box<top::Args>),
    Metrics(metrics::Args),
    Watch(Box<watch::Args>),
    Wait(wait::Args),
    Push(push::Args),
    #[cfg(feature = "wasm")]
    Module(module::Args),
    Source(Box<source::Args>),
    Import(Box<peermon_import::Args>),
    Query(query::Args),
    History(history::Args),
    Dashboard(dashboard::Args),
    Sql(sql::Args),
    Job(job::Args),
    Report(report::Args),
    Best(Box<best::Args>),
    Ssh(Box<ssh::Args>),
    Run(Box<run::Args>),
    Hostfile(Box<hostfile::Args>),
    Claims(claims::Args),
    Why(why::Args),
    Fault(fault::Args),
    /// Read the kernel log and the health of drives for the daemon; see peermon-hardware.service
    #[command(hide = true)]
    HardwareHelper,
    Compare(compare::Args),
    Alert(alert::Args),
    Ps(ps::Args),
    Workloads(workloads::Args),
    Gpus(gpus::Args),
    #[cfg(feature = "fuse")]
    Mount(mount::Args),
    #[cfg(feature = "fuse")]
    Enter(enter::Args),
    Path(Box<path::Args>),
    #[cfg(feature = "dns")]
    Dns(dns::Args),
    Service(service::Args),
    Status(status::Args),
    Access(access::Args),
    Drain(drain::Args),
    Config(config::Args),
    #[cfg(feature = "updates")]
    Update(update::Args),
    Events(events::Args),
    Completions(completions::Args),
    Help(help::Args),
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
            Command::Deploy(args) => deploy::run(&args, output),
            Command::Invite(args) => invite::run(&args, &connect(connection)?, output),
            Command::Join(args) => join::run(&args, connection, output),
            Command::Nodes(args) => nodes::run(&args, &connect(connection)?, output),
            Command::Top(args) => top::run(&args, connection, output),
            Command::Query(args) => query::run(&args, &connect(connection)?, output),
            Command::History(args) => history::run(&args, &connect(connection)?, output),
            Command::Dashboard(args) => dashboard::run(args, connection, output),
            Command::Sql(args) => sql::run(&args, &connect(connection)?, output),
            Command::Compare(args) => compare::run(&args, &connect(connection)?, output),
            Command::Job(args) => job::run(&args, &connect(connection)?, output),
            Command::Report(args) => report::run(&args, &connect(connection)?, output),
            Command::Metrics(args) => metrics::run(&args, &connect(connection)?, output),
            Command::Watch(args) => watch::run(*args, &connect(connection)?, output),
            Command::Wait(args) => wait::run(&args, &connect(connection)?, output),
            Command::Push(args) => push::run(&args, &connect(connection)?, output),
            #[cfg(feature = "wasm")]
            Command::Module(args) => module::run(args, connection, output),
            Command::Source(args) => source::run(*args, connection, output),
            Command::Import(args) => peermon_import::run(&args, &connect(connection)?, output),
            Command::Ssh(args) => ssh::run(&args, &connect(connection)?, output),
            Command::Run(args) => run::run(&args, &connect(connection)?, output),
            Command::Hostfile(args) => hostfile::run(&args, &connect(connection)?, output),
            Command::Best(args) => best::run(&args, &connect(connection)?, output),
            Command::Alert(args) => alert::run(args, connection, output),
            Command::Gpus(args) => gpus::run(&args, &connect(connection)?, output),
            Command::Workloads(args) => workloads::run(&args, &connect(connection)?, output),
            Command::Ps(args) => ps::run(&args, &connect(connection)?, output),
            Command::Fault(args) => fault::run(&args, &connect(connection)?, output),
            Command::HardwareHelper => fault::run_helper(),
            Command::Why(args) => why::run(&args, &connect(connection)?, output),
            Command::Claims(args) => claims::run(&args, &connect(connection)?, output),
            #[cfg(feature = "fuse")]
            Command::Mount(args) => mount::run(&args, connection, output),
            #[cfg(feature = "fuse")]
            Command::Enter(args) => enter::run(&args, connection, output),
            Command::Path(args) => path::run(&args, connection, output),
            #[cfg(feature = "dns")]
            Command::Dns(args) => dns::run(&args, &connect(connection)?, output),
            Command::Service(args) => service::run(args, &connect(connection)?, output),
            #[cfg(feature = "updates")]
            Command::Update(args) => update::run(args, &connect(connection)?, output),
            Command::Status(args) => status::run(&args, &connect(connection)?, output),
            Command::Access(args) => access::run(args, &connect(connection)?, output),
            Command::Drain(args) => drain::run(&args, &connect(connection)?, output),
            Command::Config(args) => config::run(&args, &connect(connection)?, output),
            Command::Events(args) => events::run(&args, &connect(connection)?, output),
            Command::Completions(args) => completions::run(&args, output),
            Command::Help(args) => help::run(&args, output),
        }
    }
}
