//! `peermon deploy`, which installs, upgrades and removes daemons over ssh.
//!
//! The caller opens a [`session`] with each machine, in which a copy of this program acts as the [`host`].

mod fleet;
mod host;
mod install;
mod protocol;
mod remove;
mod session;
mod trust;

use crate::Failure;
use crate::output::Output;

/// Start a cluster on machines that you can reach with ssh
///
/// Copies this program to each machine, starts a daemon there and joins them. Without root, the
/// daemons are your own services. Run it again to add machines, or to upgrade them to this version.
///
/// If this machine is not among them, it gets a node that only listens, so that commands work here.
/// With --sudo, it gets none.
#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "\
Examples:
  peermon deploy 'gpu[01-08]'           # as your own services
  peermon deploy --sudo 'node[1-50]'    # as the system service
  peermon deploy trust ada              # use the deployment of the user ada
  peermon deploy remove 'gpu[01-08]'"
)]
pub(crate) struct Args {
    #[command(flatten)]
    machines: Machines,
    /// Print a JSON array with machine, result, problems and notes
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: Option<Action>,
}

// The machines, and how to log in.
#[derive(clap::Args, Debug)]
struct Machines {
    /// Host names for ssh, such as gpu[01-08] or a,b,c
    #[arg(value_name = "MACHINES", required = true)]
    names: Vec<String>,
    /// Use sudo on the machines, for the system service; logging in as root does the same
    #[arg(long)]
    sudo: bool,
    /// Leave this machine alone, unless it is named
    #[arg(long)]
    not_here: bool,
    /// Extra argument for ssh, such as --ssh-option=-luser (repeatable)
    #[arg(long, value_name = "OPTION", allow_hyphen_values = true)]
    ssh_option: Vec<String>,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Stop the daemons, and delete them with their keys and history
    ///
    /// Lists what it will delete, and asks first.
    #[command(after_help = "Examples:\n  peermon deploy remove 'gpu[01-08]'")]
    Remove {
        #[command(flatten)]
        machines: Machines,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Use the daemons that another user has deployed
    ///
    /// That user can then see your commands' requests, and choose where your jobs run.
    #[command(
        after_help = "Examples:\n  peermon deploy trust ada\n  peermon deploy trust --nobody"
    )]
    Trust {
        /// The user who ran `peermon deploy`
        #[arg(required_unless_present = "nobody")]
        user: Option<String>,
        /// Stop using another user's daemons
        #[arg(long, conflicts_with = "user")]
        nobody: bool,
    },
    /// Answer the requests of `peermon deploy` on standard input
    #[command(hide = true)]
    Host,
}

pub(crate) fn run(args: &Args, output: &mut Output<'_>) -> Result<(), Failure> {
    match &args.action {
        None => install::run(&args.machines, args.json, output),
        Some(Action::Remove { machines, yes }) => remove::run(machines, *yes, args.json, output),
        Some(Action::Trust { user, .. }) => trust::run(user.as_deref(), args.json, output),
        Some(Action::Host) => host::serve(output),
    }
}

/// Returns whether a host or user name is the same text to ssh, a shell and a path.
fn is_plain(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-_:".contains(c))
}
