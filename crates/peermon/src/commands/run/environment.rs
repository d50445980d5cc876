//! The environment variables that a job takes to its node.
//!
//! sshd refuses variables by default, and anybody can read arguments. So they reach the supervisor
//! through its input.

use crate::Failure;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;

/// The variables of the login and of the machine, for which a job has its node's. A name that ends
/// with `_` is a prefix.
const LOCAL: [&str; 41] = [
    // The account and the shell
    "HOME",
    "LOGNAME",
    "MAIL",
    "OLDPWD",
    "PWD",
    "SHELL",
    "SHLVL",
    "SUDO_",
    "USER",
    // The session
    "DBUS_SESSION_BUS_ADDRESS",
    "DISPLAY",
    "GPG_AGENT_INFO",
    "GPG_TTY",
    "KRB5CCNAME",
    "SESSION_MANAGER",
    "SSH_",
    "STY",
    "TMUX",
    "TMUX_PANE",
    "WAYLAND_DISPLAY",
    "XAUTHORITY",
    "XDG_RUNTIME_DIR",
    "XDG_SEAT",
    "XDG_SESSION_",
    "XDG_VTNR",
    // A service of systemd
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "LISTEN_FDS",
    "NOTIFY_SOCKET",
    // The machine and its GPUs
    "CUDA_VISIBLE_DEVICES",
    "GPU_DEVICE_ORDINAL",
    "HIP_VISIBLE_DEVICES",
    "HOST",
    "HOSTNAME",
    "NVIDIA_VISIBLE_DEVICES",
    "ROCR_VISIBLE_DEVICES",
    // The way to this machine's daemon, and what peermon itself sets
    "PEERMON_ADMIN_KEY",
    "PEERMON_API",
    "PEERMON_JOB_",
    "PEERMON_RUN_",
    "PEERMON_TOKEN",
];
/// Before a name, holds the value that [`hide_values`] has taken from the arguments.
const HIDDEN_PREFIX: &str = "PEERMON_RUN_VALUE_";
/// Set for a process that waits in the background, to the job's ID and the time of its submission.
/// That process has the same arguments as `run`.
pub(super) const WAITING: &str = "PEERMON_RUN_WAITING";

/// The value of one `--env`.
#[derive(Clone, Debug)]
pub(super) struct Variable {
    name: String,
    value: Option<String>,
}

pub(super) fn parse_variable(text: &str) -> Result<Variable, &'static str> {
    let (name, value) = text.split_once('=').unzip();
    let name = name.unwrap_or(text);
    let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if !is_word || !name.starts_with(|c: char| !c.is_ascii_digit()) {
        return Err("expected NAME or NAME=VALUE, where NAME has only letters, digits and _");
    }
    Ok(Variable {
        name: name.into(),
        value: value.map(Into::into),
    })
}

/// Runs this program again without the values of `--env` in its arguments, if it has any.
///
/// # Errors
///
/// Returns only if there are none, or with the reason why that failed.
pub(super) fn hide_values(variables: &[Variable]) -> Result<(), Failure> {
    let given = variables.iter().filter_map(|variable| {
        let name = format!("{HIDDEN_PREFIX}{}", variable.name);
        Some((name, variable.value.as_ref()?))
    });
    let given = Vec::from_iter(given);
    if given.is_empty() {
        return Ok(());
    }
    let mut again = super::this_program(without_values(std::env::args_os()));
    let error = again.envs(given).exec();
    Err(Failure::new(format!(
        "cannot hide the values of --env: {error}; export them, and give only their names"
    )))
}

fn without_values(arguments: impl Iterator<Item = OsString>) -> impl Iterator<Item = OsString> {
    let mut is_command = false;
    let mut follows_flag = false;
    arguments.map(move |argument| {
        is_command |= argument == "--";
        let is_value = std::mem::replace(&mut follows_flag, argument == "--env");
        let mut bytes = argument.into_vec();
        let start = match bytes.starts_with(b"--env=") {
            true => Some("--env=".len()),
            false => is_value.then_some(0),
        };
        if let Some(start) = start.filter(|_| !is_command)
            && let Some(length) = bytes[start..].iter().position(|byte| *byte == b'=')
        {
            bytes.truncate(start + length);
        }
        OsString::from_vec(bytes)
    })
}

/// Returns `variables`, after all exported ones that are not [`LOCAL`] if `has_exported`.
///
/// # Errors
///
/// Fails if one of `variables` has no value.
pub(super) fn collect(
    variables: &[Variable],
    has_exported: bool,
) -> Result<Vec<(OsString, OsString)>, Failure> {
    let exported = std::env::vars_os().filter(|(name, _)| has_exported && !is_local(name));
    let mut values = Vec::from_iter(exported);
    for Variable { name, .. } in variables {
        let hidden = std::env::var_os(format!("{HIDDEN_PREFIX}{name}"));
        let value = hidden.or_else(|| std::env::var_os(name)).ok_or_else(|| {
            Failure::new(format!(
                "--env {name}: the variable is not set; export it, or write --env {name}=VALUE"
            ))
        })?;
        values.push((name.into(), value));
    }
    Ok(values)
}

fn is_local(name: &OsStr) -> bool {
    let matches = |local: &&str| match local.ends_with('_') {
        true => name.as_bytes().starts_with(local.as_bytes()),
        false => name == *local,
    };
    // A shell sets `_` to the program that it runs.
    name == "_" || LOCAL.iter().any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_removed_from_the_options_but_not_from_the_command() {
        let given = "peermon run --env A=1=2 --env=B=3 --env C --label x=y -- make --env D=4";
        let kept = without_values(given.split(' ').map(OsString::from));
        assert_eq!(
            Vec::from_iter(kept).join(" ".as_ref()),
            "peermon run --env A --env=B --env C --label x=y -- make --env D=4"
        );
    }
}
