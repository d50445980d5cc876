//! Lets a job of `--wait --detach` wait in a process that outlives the login.

use super::Args;
use super::accounting::Accounting;
use crate::Failure;
use crate::hosts::host_of_each;
use crate::output::Output;
use peermon_api::{BestNode, Connection};
use peermon_model::Timestamp;
use std::io::{Read, Write};
use std::process::{Command, Stdio};

/// Set for the waiting process, to the job's ID and the time of its submission. That process has the
/// same arguments as `run`.
pub(super) const VARIABLE: &str = "PEERMON_RUN_WAITING";

/// Starts the waiting process, and returns when it has left this session.
pub(super) fn spawn(job: &Accounting) -> Result<(), Failure> {
    let submitted = job.submitted().unwrap_or_default();
    let mut waiter = super::this_program(std::env::args_os());
    waiter.env(VARIABLE, format!("{} {}", job.id(), submitted.0));
    waiter.stdin(Stdio::null()).stderr(Stdio::null());
    let started = waiter.stdout(Stdio::piped()).spawn().and_then(|child| {
        let mut pipe = child.stdout.expect("the output is a pipe");
        pipe.read_exact(&mut [0])
    });
    started.map_err(|error| {
        Failure::new(format!(
            "cannot start a process to wait in the background: {error}; check `ulimit -u`"
        ))
    })
}

/// Returns the job and the time of its submission, if this process was started by [`spawn`].
pub(super) fn resume() -> Option<(String, Timestamp)> {
    let value = std::env::var(VARIABLE).ok()?;
    let (id, submitted) = value.split_once(' ')?;
    let job = (id.into(), Timestamp(submitted.parse().ok()?));
    // Without a terminal, it gets no SIGHUP.
    rustix::process::setsid().ok();
    writeln!(std::io::stdout()).ok();
    Some(job)
}

/// Warns if ssh logs in to the `candidate` node only with an agent or a Kerberos ticket, which usually end with the login.
pub(super) fn check_credentials(
    args: &Args,
    api: &dyn Connection,
    candidate: impl FnOnce() -> Option<BestNode>,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if !is_set("SSH_AUTH_SOCK") && !is_set("KRB5CCNAME") {
        return Ok(());
    }
    let node = Vec::from_iter(candidate());
    let Some(Ok(host)) = host_of_each(api, &node, args.addresses).pop() else {
        return Ok(());
    };

    let mut ssh = Command::new("ssh");
    ssh.env_remove("SSH_AUTH_SOCK").env_remove("KRB5CCNAME");
    ssh.args(["-oBatchMode=yes", "-oControlPath=none", "-oLogLevel=ERROR"]);
    ssh.args(&args.ssh_option).arg("-oConnectTimeout=3");
    let tried = ssh.args([&host, "true"]).stdin(Stdio::null()).output();
    if tried.is_ok_and(|ssh| String::from_utf8_lossy(&ssh.stderr).contains("Permission denied")) {
        output.hint(
            "warning: ssh logs in only with your agent or Kerberos ticket. If that ends with this \
             login, the job cannot start afterwards. Stay logged in, or use a key that needs no agent.",
        )?;
    }
    Ok(())
}
