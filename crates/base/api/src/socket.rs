//! Default locations of the API socket, shared by the daemon and its clients.

use std::path::PathBuf;

/// Socket path of the system daemon.
pub const SYSTEM_SOCKET: &str = "/run/peermon/peermon.sock";

/// The place on a local disk where every user can write, and whose files outlast a reboot.
pub const LOCAL_PARENT: &str = "/var/tmp";

/// Returns a user's directory on the local disk.
pub fn local_directory(uid: u32) -> PathBuf {
    format!("{LOCAL_PARENT}/peermon-{uid}").into()
}

/// Returns the socket path of a user's deployed daemon, which other users can reach.
pub fn local_socket(uid: u32) -> PathBuf {
    local_directory(uid).join("peermon.sock")
}

/// Returns the state directory in a user's home. `variable` looks up an environment variable.
///
/// Relative paths are ignored, as the XDG Base Directory Specification requires.
pub fn user_state(variable: impl Fn(&str) -> Option<PathBuf>) -> Option<PathBuf> {
    let absolute = |name: &str| variable(name).filter(|p| p.is_absolute());
    let state = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));
    Some(state?.join("peermon"))
}

/// Returns the socket path of an unprivileged daemon: in the runtime directory, or else in [`user_state`].
pub fn user_socket(variable: impl Fn(&str) -> Option<PathBuf>) -> Option<PathBuf> {
    let runtime = variable("XDG_RUNTIME_DIR").filter(|p| p.is_absolute());
    let directory = runtime
        .map(|d| d.join("peermon"))
        .or_else(|| user_state(variable));
    Some(directory?.join("peermon.sock"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_socket_follows_xdg_variables() {
        let check = |vars: &'static [(&'static str, &'static str)], expected: Option<&str>| {
            let found = user_socket(|n| {
                vars.iter()
                    .find(|(k, _)| *k == n)
                    .map(|(_, v)| PathBuf::from(v))
            });
            assert_eq!(found, expected.map(PathBuf::from), "{vars:?}");
        };
        check(
            &[("HOME", "/h"), ("XDG_RUNTIME_DIR", "/run/user/7")],
            Some("/run/user/7/peermon/peermon.sock"),
        );
        check(
            &[("HOME", "/h"), ("XDG_RUNTIME_DIR", "")],
            Some("/h/.local/state/peermon/peermon.sock"),
        );
        check(
            &[("HOME", "/h"), ("XDG_STATE_HOME", "/s")],
            Some("/s/peermon/peermon.sock"),
        );
        check(
            &[("HOME", "/h"), ("XDG_STATE_HOME", "s")],
            Some("/h/.local/state/peermon/peermon.sock"),
        );
        check(&[], None);
    }
}
