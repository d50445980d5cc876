//! The command line and the list of subcommands.

mod admin;
mod alert;
mod audit;
mod best;
mod channel;
mod claims;
pub(crate) mod compat;
pub(crate) mod completions;
mod config;
#[cfg(test)]
mod conventions;
mod daemon;
mod dashboard;
mod demo;
mod devices;
mod dns;
mod doctor;
mod drain;
mod enter;
mod events;
mod groups;
mod health;
mod history;
mod hostfile;
mod invite;
mod job;
mod join;
mod key;
mod man;
mod members;
mod metrics;
mod module;
mod mount;
mod nodes;
mod path;
mod ps;
mod push;
mod query;
mod report;
mod run;
mod service;
mod settings;
mod show;
mod source;
mod sql;
mod ssh;
mod status;
mod targets;
mod token;
mod top;
mod update;
mod wait;
mod watch;
mod whoami;
mod why;
mod workloads;
mod zones;

use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::connect;
use crate::output::Output;
use clap::{CommandFactory, Parser, Subcommand};

/// The headings of `peermon --help`, and the commands under each.
const GROUPS: &[(&str, &str)] = &[
    ("Get started", "demo daemon invite join"),
    (
        "See what is happening",
        "nodes top show ps workloads devices metrics watch wait groups zones",
    ),
    (
        "Find and explain problems",
        "why health alert path doctor status",
    ),
    (
        "Look at the past",
        "query history dashboard events job report sql",
    ),
    (
        "Choose machines for work",
        "best ssh run hostfile claims dns",
    ),
    (
        "Collect and share more data",
        "push source targets service channel module mount enter",
    ),
    (
        "Administer the cluster",
        "admin members drain undrain revoke forget config settings key token whoami audit update",
    ),
    ("Get help", "completions man help"),
];

/// Peer-to-peer cluster monitoring and job placement
///
/// Run `peermon daemon` on every machine. The daemons exchange metrics, so each has a view of the
/// whole cluster that is about a second old. The other commands query the local daemon.
#[derive(Parser, Debug)]
#[command(
    name = "peermon",
    version,
    max_term_width = 100,
    arg_required_else_help = true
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

/// Returns the command line with its help grouped by [`GROUPS`], which clap cannot do itself.
pub(crate) fn grouped_command() -> clap::Command {
    // Building adds the `help` command.
    let mut command = Cli::command();
    command.build();
    let styles = command.get_styles();
    let header = styles.get_header();
    let literal = styles.get_literal();

    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for found in names.split(' ').filter_map(|n| command.find_subcommand(n)) {
            let name = found.get_name();
            let about = found.get_about().cloned().unwrap_or_default();
            template += &format!("  {literal}{name:<12}{literal:#} {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    Cli::command().help_template(template)
}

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
    Metrics(metrics::Args),
    Watch(Box<watch::Args>),
    Wait(wait::Args),
    Push(push::Args),
    Channel(Box<channel::Args>),
    Module(module::Args),
    Source(Box<source::Args>),
    Targets(targets::Args),
    Query(query::Args),
    History(history::Args),
    Dashboard(dashboard::Args),
    Sql(sql::Args),
    Job(job::Args),
    Report(report::Args),
    Groups(groups::Args),
    Best(Box<best::Args>),
    Ssh(Box<ssh::Args>),
    Run(Box<run::Args>),
    Hostfile(Box<hostfile::Args>),
    Claims(claims::Args),
    Health(health::Args),
    Why(why::Args),
    Alert(alert::Args),
    Ps(ps::Args),
    Workloads(workloads::Args),
    Devices(devices::Args),
    Mount(mount::Args),
    Enter(enter::Args),
    Path(Box<path::Args>),
    Doctor(doctor::Args),
    Dns(dns::Args),
    Service(service::Args),
    Status(status::Args),
    Zones(zones::Args),
    Admin(admin::Args),
    Members(members::Args),
    Revoke(members::RevokeArgs),
    Forget(members::ForgetArgs),
    Drain(drain::Args),
    Undrain(drain::UndrainArgs),
    Audit(audit::Args),
    Settings(settings::Args),
    Config(config::Args),
    Update(update::Args),
    Key(key::Args),
    Token(token::Args),
    Whoami(whoami::Args),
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
            Command::Invite(args) => invite::run(&args, &connect(connection)?, output),
            Command::Join(args) => join::run(&args, connection, output),
            Command::Nodes(args) => nodes::run(&args, &connect(connection)?, output),
            Command::Top(args) => top::run(&args, connection, output),
            Command::Show(args) => show::run(&args, &connect(connection)?, output),
            Command::Query(args) => query::run(&args, &connect(connection)?, output),
            Command::History(args) => history::run(&args, &connect(connection)?, output),
            Command::Dashboard(args) => dashboard::run(args, connection, output),
            Command::Sql(args) => sql::run(&args, &connect(connection)?, output),
            Command::Job(args) => job::run(&args, &connect(connection)?, output),
            Command::Report(args) => report::run(&args, &connect(connection)?, output),
            Command::Metrics(args) => metrics::run(&args, &connect(connection)?, output),
            Command::Watch(args) => watch::run(&args, &connect(connection)?, output),
            Command::Wait(args) => wait::run(&args, &connect(connection)?, output),
            Command::Push(args) => push::run(&args, &connect(connection)?, output),
            Command::Channel(args) => channel::run(*args, &connect(connection)?, output),
            Command::Module(args) => module::run(args, connection, output),
            Command::Source(args) => source::run(*args, connection, output),
            Command::Targets(args) => targets::run(&args, &connect(connection)?, output),
            Command::Groups(args) => groups::run(&args, &connect(connection)?, output),
            Command::Ssh(args) => ssh::run(&args, &connect(connection)?, output),
            Command::Run(args) => run::run(&args, &connect(connection)?, output),
            Command::Hostfile(args) => hostfile::run(&args, &connect(connection)?, output),
            Command::Best(args) => best::run(&args, &connect(connection)?, output),
            Command::Alert(args) => alert::run(args, connection, output),
            Command::Workloads(args) => workloads::run(&args, &connect(connection)?, output),
            Command::Ps(args) => ps::run(&args, &connect(connection)?, output),
            Command::Devices(args) => devices::run(&args, &connect(connection)?, output),
            Command::Health(args) => health::run(&args, &connect(connection)?, output),
            Command::Why(args) => why::run(&args, &connect(connection)?, output),
            Command::Claims(args) => claims::run(&args, &connect(connection)?, output),
            Command::Mount(args) => mount::run(&args, connection, output),
            Command::Enter(args) => enter::run(&args, connection, output),
            Command::Path(args) => path::run(&args, connection, output),
            Command::Doctor(args) => doctor::run(&args, &connect(connection)?, output),
            Command::Dns(args) => dns::run(&args, &connect(connection)?, output),
            Command::Service(args) => service::run(args, &connect(connection)?, output),
            Command::Update(args) => update::run(args, &connect(connection)?, output),
            Command::Status(args) => status::run(&args, &connect(connection)?, output),
            Command::Token(args) => token::run(args, &connect(connection)?, output),
            Command::Whoami(args) => whoami::run(&args, &connect(connection)?, output),
            Command::Zones(args) => zones::run(&args, &connect(connection)?, output),
            Command::Admin(args) => admin::run(args, &connect(connection)?, output),
            Command::Members(args) => members::run(&args, &connect(connection)?, output),
            Command::Revoke(args) => members::revoke(&args, &connect(connection)?, output),
            Command::Forget(args) => members::forget(&args, &connect(connection)?, output),
            Command::Drain(args) => drain::run(&args, &connect(connection)?, output),
            Command::Undrain(args) => drain::undrain(&args, &connect(connection)?, output),
            Command::Audit(args) => audit::run(&args, &connect(connection)?, output),
            Command::Settings(args) => settings::run(&args, &connect(connection)?, output),
            Command::Config(args) => config::run(&args, &connect(connection)?, output),
            Command::Key(args) => key::run(&args, &connect(connection)?, output),
            Command::Events(args) => events::run(&args, &connect(connection)?, output),
            Command::Completions(args) => completions::run(&args, output),
            Command::Man(args) => man::run(&args, Cli::command(), output),
        }
    }
}
