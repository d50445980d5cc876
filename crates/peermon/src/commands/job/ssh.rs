//! Logs in to a node of a job, as the caller.

use crate::Failure;
use crate::commands::run::login::{Login, Route, Stopper};
use crate::commands::run::targets::to_target;
use crate::hosts::{host_of_each, is_host_name};
use peermon_api::{Connection, ConnectionExt, GetNode};

// How to log in.
#[derive(clap::Args, Clone, Debug)]
pub(super) struct SshArgs {
    /// Use addresses instead of names
    #[arg(long, short = 'I')]
    addresses: bool,
    /// Extra argument for ssh, such as --ssh-option=-luser (repeatable)
    #[arg(long, value_name = "OPTION", allow_hyphen_values = true)]
    ssh_option: Vec<String>,
}

impl SshArgs {
    /// Starts a supervisor on the node `name` that runs no job. `purpose` is its argument in the list of processes.
    pub(super) fn log_in(
        &self,
        api: &dyn Connection,
        name: &str,
        purpose: &str,
    ) -> Result<Login, Failure> {
        let node = to_target(api.call(&GetNode::new(name))?);
        let host = match host_of_each(api, &[node], self.addresses).remove(0) {
            // Only its daemon can prove its address. Another machine would learn no more than IDs and paths.
            Err(_) if is_host_name(name) && !self.addresses => name.into(),
            host => host?,
        };
        let route = Route {
            host,
            options: self.ssh_option.clone(),
            is_shared: false,
            executable: None,
        };
        let login = route.log_in(purpose, &Stopper::default());
        login.map_err(|error| Failure::new(error.reason))
    }
}
