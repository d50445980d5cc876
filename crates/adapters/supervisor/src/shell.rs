//! Decides how a job's command is run: directly, or by a shell.

use rustix::fs::{Access, access};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Command;

/// Variables that a shell does not let a script set.
const READ_ONLY: [&str; 6] = ["BASHOPTS", "EUID", "PPID", "SHELLOPTS", "UID", "status"];

/// Returns the command for `words`, with `variables` added to those of this process.
///
/// A single word is a line for the user's shell, unless it is the name of a program.
pub(crate) fn command(words: &[OsString], variables: &BTreeMap<OsString, OsString>) -> Command {
    let name = words.first().map(OsString::as_os_str).unwrap_or_default();
    let path = variables.get(OsStr::new("PATH")).cloned();
    let path = path
        .or_else(|| std::env::var_os("PATH"))
        .unwrap_or_default();
    let mut function = OsString::from("BASH_FUNC_");
    function.extend([name, "%%".as_ref()]);

    let mut command = match words {
        [line] if !is_plain(line) => user_shell(line, variables),
        _ if variables.contains_key(&function) => through("bash", words),
        _ if is_program(name, &path) => {
            let mut command = Command::new(name);
            command.args(&words[1..]);
            command
        }
        [line] => user_shell(line, variables),
        // It may be built in, as `ulimit` is. Otherwise the shell reports what is wrong with it.
        _ => through("/bin/sh", words),
    };
    command.envs(variables);
    command
}

fn is_plain(word: &OsStr) -> bool {
    let is_safe = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_./:,+@%".contains(byte);
    word.as_bytes().iter().all(is_safe)
}

fn is_program(name: &OsStr, search_path: &OsStr) -> bool {
    let can_run = |file: &Path| file.is_file() && access(file, Access::EXEC_OK).is_ok();
    match name.as_bytes().contains(&b'/') {
        true => can_run(name.as_ref()),
        false => std::env::split_paths(search_path).any(|directory| can_run(&directory.join(name))),
    }
}

fn through(shell: &str, words: &[OsString]) -> Command {
    let mut command = Command::new(shell);
    // Bash reads `.bashrc` under sshd, unless it is told not to.
    command.args((shell == "bash").then_some("--norc"));
    command.args(["-c", r#""$@""#, "peermon"]).args(words);
    command
}

/// The shell reads its start-up files, which define the user's functions but may also change the
/// job's variables. So it gets a copy of each, and restores them first. Arguments are public, so the
/// values are not among them.
fn user_shell(line: &OsStr, variables: &BTreeMap<OsString, OsString>) -> Command {
    let shell = std::env::var_os("SHELL").unwrap_or_else(|| "/bin/sh".into());
    let mut command = Command::new(&shell);
    let mut script = String::new();

    let named = variables.iter().filter_map(|(n, v)| Some((n.to_str()?, v)));
    let restorable = named.filter(|(name, _)| is_identifier(name) && !READ_ONLY.contains(name));
    for ((name, value), number) in restorable.zip(1..) {
        let copy = format!("PEERMON_E{number}");
        command.env(&copy, value);
        let written = if shell.as_bytes().ends_with(b"csh") {
            write!(script, "setenv {name} ${copy}:q; unsetenv {copy}; ")
        } else if !shell.as_bytes().ends_with(b"fish") {
            write!(script, r#"export {name}="${copy}"; unset {copy}; "#)
        } else {
            // Without a UTF-8 locale, fish changes the bytes of its environment that are not ASCII.
            let escape = |byte: &u8| match byte {
                b' '..=b'~' if *byte != b'\\' => char::from(*byte).to_string(),
                _ => format!("\\0{byte:03o}"),
            };
            command.env(
                &copy,
                String::from_iter(value.as_bytes().iter().map(escape)),
            );
            let value = format!("(printf %b ${copy} | string collect -N)");
            write!(script, "set -gx {name} {value}; set -e {copy}; ")
        };
        written.expect("a string grows");
    }

    let mut script = OsString::from(script);
    script.push(line);
    command.arg("-c").arg(script);
    command
}

fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}
