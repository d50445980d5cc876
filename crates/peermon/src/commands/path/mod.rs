//! `peermon path` and its subcommands.

mod analyze;
mod estimate;
mod list;
mod mesh;
mod report;
mod run;
mod show;
mod ticket;

use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::connect;
use crate::output::Output;

/// Test the network between two hosts and explain what limits it
///
/// Measures latency, loss, routes, MTU and throughput in both directions, and prints a diagnosis
/// with its evidence and a fix. The test fills the path unless --rate is given. Ctrl-C stops both
/// ends. The nodes use TCP and UDP port 19813.
///
/// If the nodes have several networks, the test uses the one that B's name leads to on A, as scp
/// would. Give a node's address instead of its name to test another.
///
/// With the URL from `peermon path ticket`, tests the path between this host and the ticket's node.
/// That needs neither root nor a daemon, and works from behind NAT.
#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  peermon path node1 node2
  peermon path node1 node2 --quick --rate 200M
  peermon path node1 10.2.0.2
  peermon path node1 iperf3://dtn.example.org
  peermon path 'http://192.0.2.1:19814/?ticket=TICKET'
  peermon path estimate node1 node2 --size 500G"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    test: run::TestArgs,
    /// Print JSON. A report has summary, findings and measurements
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    List(list::Args),
    Show(show::Args),
    Analyze(analyze::Args),
    Estimate(estimate::Args),
    Mesh(mesh::Args),
    Ticket(ticket::Args),
}

pub(crate) fn run(
    args: &Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let json = args.json;
    let client = || connect(connection);
    match &args.command {
        None => run::run(&args.test, json, connection, output),
        Some(Command::List(args)) => list::run(args, json, &client()?, output),
        Some(Command::Show(args)) => show::run(args, json, &client()?, output),
        Some(Command::Analyze(args)) => analyze::run(args, json, output),
        Some(Command::Estimate(args)) => estimate::run(args, json, &client()?, output),
        Some(Command::Mesh(args)) => mesh::run(args, json, &client()?, output),
        Some(Command::Ticket(args)) => ticket::run(args, json, &client()?, output),
    }
}
