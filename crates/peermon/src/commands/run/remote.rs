//! The commands that ssh runs on a node. They work in POSIX shells, csh and fish.
//!
//! A job's own command is never among them: it reaches the supervisor through its input.

use std::env::consts::ARCH;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

/// This program, even if an upgrade has replaced its file.
pub(in crate::commands) const OWN_EXECUTABLE: &str = "/proc/self/exe";
/// The exit status of [`supervisor`] if the node has no executable that the user can trust.
pub(super) const NO_EXECUTABLE: i32 = 97;

/// Its arguments are the job's ID, the name of the copy, and the node's executable with the directories
/// above it. The node names that file, so it is run only if nobody but root and the user can change it.
const SUPERVISE: &str = concat!(
    r#"job=$1 copy=$HOME/.cache/peermon/$2; shift 2; "#,
    r#"[ -x "$1" ] && [ -z "$(PATH=/usr/bin:/bin:$PATH; find "$@" -prune "#,
    r#"'(' -type l -o ! -user 0 ! -user "$(id -u)" -o -perm -002 ! -perm -1000 ')' -print 2>&1)" ] "#,
    r#"&& "$1" supervise "$job" && exit; "#,
    r#"[ -x "$copy" ] || exit 97; exec "$copy" supervise "$job""#,
);
/// Its arguments are the name, the architecture and the size of the executable on its input.
const COPY: &str = concat!(
    r#"PATH=/usr/bin:/bin:$PATH; umask 077; "#,
    r#"[ "$(uname -m)" = "$2" ] || { echo "it is not an $2 machine; install peermon on it" >&2; exit 1; }; "#,
    r#"mkdir -p "$HOME/.cache/peermon" && cd "$HOME/.cache/peermon" && new=$(mktemp peermon-XXXXXXXX) || exit; "#,
    r#"find . -type f -name 'peermon-*' -mtime +90 -exec rm -f {} +; "#,
    r#"cat >"$new" && [ $(wc -c <"$new") = "$3" ] && chmod 700 "$new" && mv -f "$new" "$1" && exit; "#,
    r#"rm -f "$new"; exit 1"#,
);

/// Returns the command that starts a supervisor. `executable` is the path that the node has named.
/// Without one, the node may have this program at the same path.
pub(super) fn supervisor(id: &str, executable: Option<&str>) -> OsString {
    let path = executable
        .map(Into::into)
        .or_else(|| std::env::current_exe().ok());
    let path = path.filter(|path| is_peermon(path)).unwrap_or_default();
    let copy = copy_name();
    let paths = path.ancestors().filter_map(Path::to_str);
    script(SUPERVISE, [id, &copy].into_iter().chain(paths))
}

/// Returns the command that saves a copy of this program, which it reads from its input.
pub(super) fn save_copy() -> OsString {
    script(COPY, [&copy_name(), ARCH, &own_size().to_string()])
}

/// Builds a shell command. A single argument is used verbatim; several are quoted.
pub(in crate::commands) fn command_line(command: &[OsString]) -> OsString {
    match command {
        [line] => line.clone(),
        words => {
            let words = Vec::from_iter(words.iter().map(|word| quote(word.as_bytes())));
            OsString::from_vec(words.join(&b' '))
        }
    }
}

/// Another of root's programs could do anything with the arguments and the input of a supervisor.
fn is_peermon(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    path.is_absolute()
        && name.is_some_and(|name| name.starts_with("peermon"))
        && path
            .to_str()
            .is_some_and(|path| !path.contains(char::is_control))
}

fn copy_name() -> String {
    format!(
        "peermon-{}-{ARCH}-{}",
        env!("CARGO_PKG_VERSION"),
        own_size()
    )
}

fn own_size() -> u64 {
    std::fs::metadata(OWN_EXECUTABLE).map_or(0, |file| file.len())
}

/// Returns the command that runs the POSIX script `text` with these arguments.
pub(in crate::commands) fn script<'a>(
    text: &'a str,
    arguments: impl IntoIterator<Item = &'a str>,
) -> OsString {
    let words = ["exec", "/bin/sh", "-c", text, "peermon"]
        .into_iter()
        .chain(arguments);
    command_line(&Vec::from_iter(words.map(OsString::from)))
}

fn quote(word: &[u8]) -> Vec<u8> {
    let is_safe = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_./:=,+@%".contains(byte);
    if !word.is_empty() && word.iter().all(is_safe) {
        return word.into();
    }
    let mut quoted = vec![b'\''];
    for byte in word {
        match byte {
            // Between single quotes, fish still interprets `\`, and csh `!`.
            b'\'' | b'\\' | b'!' => quoted.extend([b'\'', b'\\', *byte, b'\'']),
            _ => quoted.push(*byte),
        }
    }
    quoted.push(b'\'');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::process::Command;

    #[test]
    fn only_multiple_arguments_are_quoted() {
        let check = |args: &[&str], expected: &str| {
            let args = Vec::from_iter(args.iter().map(OsString::from));
            assert_eq!(command_line(&args), expected);
        };
        check(&["ls | wc -l"], "ls | wc -l");
        check(&["ls", "-l", "a b"], "ls -l 'a b'");
        check(&["echo", "it's", "", "$HOME"], "echo 'it'\\''s' '' '$HOME'");
    }

    #[test]
    fn executable_that_others_can_change_is_not_run() -> std::io::Result<()> {
        let temporary = tempfile::tempdir()?;
        let home = temporary.path().canonicalize()?;
        for (directory, mode) in [("own", 0o755), ("open", 0o777)] {
            fs::create_dir(home.join(directory))?;
            fs::set_permissions(home.join(directory), Permissions::from_mode(mode))?;
            for name in ["peermon", "reboot"] {
                fs::copy("/bin/echo", home.join(directory).join(name))?;
            }
        }
        symlink("own", home.join("link"))?;

        for (path, is_run) in [
            ("own/peermon", true),
            ("own/reboot", false),
            ("open/peermon", false),
            ("link/peermon", false),
            ("missing/peermon", false),
        ] {
            let command = supervisor("run-0000000a", home.join(path).to_str());
            let mut shell = Command::new("sh");
            let output = shell.arg("-c").arg(command).env("HOME", &home).output()?;
            let expected = if is_run { 0 } else { NO_EXECUTABLE };
            assert_eq!(output.status.code(), Some(expected), "{path}: {output:?}");
        }
        Ok(())
    }
}
