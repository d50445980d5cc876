//! `peermon service` and its subcommands.

mod lease;
mod list;

pub(super) use list::best_nodes;

use crate::Failure;
use crate::output::Output;
use peermon_api::{Connection, ConnectionExt};
use peermon_services::api::{DeregisterService, ReleaseService};

/// Register, find and watch network services
///
/// An instance of a service is a name and a port on one node. It is listed on all nodes, and in
/// DNS, until its lease expires or its node fails.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon service run web --port 8000 -- python3 -m http.server 8000
  peermon service add db --port 5432 --ttl 1h --check tcp
  peermon service list
  peermon best --service web")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print JSON: name, port, labels, health and, when listing, node, address and load
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Register an instance on this node, or renew its lease
    #[command(after_help = "Examples:\n  peermon service add web --port 80 --ttl 30s")]
    Add(Box<lease::Options>),
    /// Run a command, and hold a lease for as long as it runs
    #[command(after_help = "Examples:\n  peermon service run web --port 80 --check / -- ./server")]
    Run {
        #[command(flatten)]
        options: Box<lease::Options>,
        /// The command and its arguments
        #[arg(last = true, required = true)]
        command: Vec<std::ffi::OsString>,
    },
    /// End the lease of an instance on this node
    #[command(after_help = "Examples:\n  peermon service remove web --port 80")]
    Remove {
        /// Name of the service
        name: String,
        /// Port of the instance
        #[arg(long)]
        port: u16,
    },
    /// Let other users take the name of a service that has no instances
    ///
    /// A name otherwise stays with its owner for a week. Only the owner and an admin can release it.
    #[command(after_help = "Examples:\n  peermon service release web")]
    Release {
        /// Name of the service
        name: String,
    },
    /// List the instances on all nodes, healthy and least loaded first
    #[command(after_help = "Examples:\n  peermon service list web --healthy --json")]
    List {
        #[command(flatten)]
        filter: list::Filter,
        /// Omit instances that are starting or failing
        #[arg(long)]
        healthy: bool,
    },
    /// Print the current instances, and then every change
    #[command(after_help = "Examples:\n  peermon service watch web --json")]
    Watch(list::Filter),
}

pub(crate) fn run(
    args: Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let action = args.action.unwrap_or(Action::List {
        filter: list::Filter::default(),
        healthy: false,
    });
    match action {
        Action::Add(options) => lease::register(&options, args.json, daemon, output),
        Action::Run { options, command } => lease::run(&options, &command, daemon, output),
        Action::Remove { name, port } => {
            let removed = daemon.call(&DeregisterService { name, port })?;
            let text = format!("Removed {} on port {port}.", removed.name);
            output.result(args.json, &removed, &text)
        }
        Action::Release { name } => {
            let released = daemon.call(&ReleaseService { name })?;
            let text = format!("Released the name {} of {}.", released.name, released.owner);
            output.result(args.json, &released, &text)
        }
        Action::List { filter, healthy } => list::list(filter, healthy, args.json, daemon, output),
        Action::Watch(filter) => list::watch(filter, args.json, daemon, output),
    }
}
