use super::mount::{file_system_client, parse_interval};
use crate::Failure;
use crate::cli::ConnectArgs;
use crate::output::Output;
use crate::signals::termination_signals;
use peermon_api::{ConnectionExt, GetNode};
use peermon_fuse::{Namespace, RemoteNode, SpawnError};
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

/// Run a local command such as htop so that it shows another node
///
/// The command runs on this machine, but /proc and /sys show the CPUs, memory, disks and processes
/// of NODE. They are read-only: the command cannot signal or renice those processes. All other
/// files and most system calls stay local. The exit status is the command's, and is not 0 if NODE
/// stopped answering. Needs FUSE, and either root or user namespaces.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon enter node7 -- htop
  peermon enter node7 -- ps -ef
  peermon enter node7 -- iostat -x 1")]
pub(crate) struct Args {
    /// Node name or ID
    node: String,
    /// Time for which a file is reused; keep it well below the command's own interval
    #[arg(long, value_name = "DURATION", default_value = "10ms", value_parser = parse_interval)]
    interval: Duration,
    /// Command and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    command: Vec<OsString>,
}

pub(crate) fn run(
    args: &Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    // This comes first because the client may start a thread.
    let namespace = Namespace::enter().map_err(|e| {
        Failure::new(format!(
            "cannot create a mount namespace: {e}; run as root, or use `peermon mount`"
        ))
    })?;

    let client = file_system_client(connection)?;
    let name = client.call(&GetNode::new(&args.node))?.name;
    // Report an unreachable node here, because the command would only see an error number.
    let node = RemoteNode::connect(&name, client, args.interval)?;
    if node.hides_processes() {
        output.hint(&format!(
            "note: {name} lists no processes; see its `processes` option"
        ))?;
    }

    // This process serves the command's files, so it must survive signals.
    let cannot_wait = |e| Failure::new(format!("cannot wait for the command: {e}"));
    let signals = termination_signals().chain([SIGQUIT, SIGCHLD]);
    let signals = Signals::new(signals).map_err(cannot_wait)?;

    let program = &args.command[0];
    let mut code = match namespace.spawn(&node, Command::new(program).args(&args.command[1..])) {
        Ok(child) => {
            let status = wait(child, signals).map_err(cannot_wait)?;
            if status.signal() == Some(SIGINT) {
                // A shell ends a loop only if its own child died of the signal.
                signal_hook::low_level::emulate_default_handler(SIGINT).ok();
            }
            status.code().unwrap_or(128 + status.signal().unwrap_or(0))
        }
        Err(SpawnError::Program(e)) => {
            output.hint(&format!(
                "error: cannot run {}: {e}; it must be installed on this machine",
                program.display()
            ))?;
            // The statuses of a POSIX shell.
            if e.kind() == io::ErrorKind::NotFound {
                127
            } else {
                126
            }
        }
        Err(e) => return Err(Failure::new(e.to_string())),
    };

    // Many programs skip a file that they cannot read.
    if let Some(error) = node.last_failure() {
        output.hint(&format!(
            "error: some files of {name} could not be read, so the output may be incomplete: {error}"
        ))?;
        code = code.max(1);
    }
    std::process::exit(code)
}

/// Waits for the command to exit, and passes on signals.
fn wait(mut child: Child, mut signals: Signals) -> io::Result<ExitStatus> {
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        // The terminal sends SIGINT and SIGQUIT to the command as well.
        let forwarded = signals
            .wait()
            .filter(|signal| [SIGTERM, SIGHUP].contains(signal));
        for signal in forwarded.filter_map(Signal::from_named_raw) {
            kill_process(Pid::from_child(&child), signal).ok();
        }
    }
}
