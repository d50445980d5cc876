//! The environment variables that a job takes to its node.
//!
//! sshd refuses variables by default, and anybody can read arguments. So they travel as the first
//! line of the job's standard input, which `job.sh` evaluates.

use crate::Failure;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;

/// The variables that activate an environment: those of virtualenv, conda and environment modules,
/// and the search paths of common languages.
const DEFAULTS: [&str; 21] = [
    "PATH",
    "VIRTUAL_ENV",
    "PYTHONHOME",
    "PYTHONPATH",
    "CONDA_DEFAULT_ENV",
    "CONDA_EXE",
    "CONDA_PREFIX",
    "CONDA_SHLVL",
    "LD_LIBRARY_PATH",
    "LIBRARY_PATH",
    "CPATH",
    "PKG_CONFIG_PATH",
    "CUDA_HOME",
    "JAVA_HOME",
    "CLASSPATH",
    "JULIA_DEPOT_PATH",
    "JULIA_PROJECT",
    "PERL5LIB",
    "R_LIBS",
    "R_LIBS_SITE",
    "R_LIBS_USER",
];
/// Before a name, holds the value that [`hide_values`] has taken from the arguments.
const HIDDEN_PREFIX: &str = "PEERMON_RUN_VALUE_";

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

/// Returns the line that passes `variables`, and the defaults if `has_defaults`, or `None` if there
/// is nothing to pass.
///
/// # Errors
///
/// Fails if one of `variables` has no value.
pub(super) fn collect(
    variables: &[Variable],
    has_defaults: bool,
) -> Result<Option<String>, Failure> {
    let defaults = DEFAULTS.into_iter().filter(|_| has_defaults);
    let set = defaults.filter_map(|name| Some((name, std::env::var_os(name)?)));
    let mut values = BTreeMap::from_iter(set);
    for Variable { name, .. } in variables {
        let hidden = std::env::var_os(format!("{HIDDEN_PREFIX}{name}"));
        let value = hidden.or_else(|| std::env::var_os(name)).ok_or_else(|| {
            Failure::new(format!(
                "--env {name}: the variable is not set; export it, or write --env {name}=VALUE"
            ))
        })?;
        values.insert(name, value);
    }
    Ok((!values.is_empty()).then(|| encode(&values)))
}

/// Returns shell commands, with the escapes of `printf %b`, that set `names` and export the value of
/// the first as `PEERMON_E1`, and so on.
pub(super) fn encode(values: &BTreeMap<&str, OsString>) -> String {
    let names = Vec::from_iter(values.keys().copied()).join(" ");
    let mut line = format!("names='{names}'");
    for (value, number) in values.values().zip(1..) {
        write!(line, "; export PEERMON_E{number}='").expect("a string grows");
        for byte in value.as_bytes() {
            match byte {
                b'\'' => line.push_str(r#"'"'"'"#),
                b' '..=b'~' if *byte != b'\\' => line.push(char::from(*byte)),
                _ => write!(line, "\\0{byte:03o}").expect("a string grows"),
            }
        }
        line.push('\'');
    }
    line + "\n"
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
