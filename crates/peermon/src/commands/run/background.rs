//! Lets a job of `--wait --detach` wait in a process that outlives the login.

use super::accounting::Accounting;
use super::environment::WAITING;
use crate::Failure;
use crate::hosts::ssh_settings;
use crate::output::Output;
use peermon_api::Connection;
use peermon_jobs::api::PartStep;
use peermon_model::Timestamp;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Starts the waiting process, and returns when it has taken over the job.
pub(super) fn spawn(job: &Accounting) -> Result<(), Failure> {
    let submitted = job.job().submitted.unwrap_or_default();
    let mut waiter = super::this_program(std::env::args_os());
    waiter.env(WAITING, format!("{} {}", job.id(), submitted.0));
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
    let value = std::env::var(WAITING).ok()?;
    let (id, submitted) = value.split_once(' ')?;
    let job = (id.into(), Timestamp(submitted.parse().ok()?));
    // Without a terminal, it gets no SIGHUP.
    rustix::process::setsid().ok();
    Some(job)
}

/// Tells the daemon that this process is now the job's client, and then lets the first one exit.
pub(super) fn take_over(job: &mut Accounting, api: &dyn Connection) {
    job.ask(api, PartStep::Renew, []).ok();
    writeln!(std::io::stdout()).ok();
}

/// Warns if ssh has no key for `host` but those of an agent or a Kerberos ticket, which usually end with the login.
///
/// It connects nowhere, because sshd holds a failed login against the address.
pub(super) fn check_credentials(
    host: impl FnOnce() -> Option<String>,
    options: &[String],
    output: &mut Output<'_>,
) {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let Some(host) = (is_set("SSH_AUTH_SOCK") || is_set("KRB5CCNAME"))
        .then(host)
        .flatten()
    else {
        return;
    };
    let settings = ssh_settings(&host, options);
    let is_enough = |(name, value): &(String, String)| match &**name {
        "identityfile" => is_unlocked_key(value),
        "hostbasedauthentication" => value == "yes",
        _ => false,
    };
    if !settings.is_empty() && !settings.iter().any(is_enough) {
        let warning = "warning: ssh seems to log in only with your agent or Kerberos ticket. If that \
                       ends with this login, the job cannot start afterwards. Stay logged in, or use \
                       a key that needs no agent.";
        output.hint(warning).ok();
    }
}

fn is_unlocked_key(path: &str) -> bool {
    let path = match (path.strip_prefix("~/"), std::env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => PathBuf::from(path),
    };
    let mut keygen = Command::new("ssh-keygen");
    keygen
        .args(["-y", "-P", "", "-f"])
        .arg(&path)
        .stdin(Stdio::null());
    path.exists() && keygen.output().is_ok_and(|output| output.status.success())
}
