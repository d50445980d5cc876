//! Default locations of the API socket, shared by the daemon and its clients.

use std::path::PathBuf;

/// Socket path of the system daemon.
pub const SYSTEM_SOCKET: &str = "/run/peermon/peermon.sock";

/// Returns the socket path of an unprivileged daemon: in the runtime directory, or else the state
/// directory. `variable` looks up an environment variable.
///
/// Relative paths are ignored, as the XDG Base Directory Specification requires.
pub fn user_socket(variable: impl Fn(&str) -> Option<PathBuf>) -> Option<PathBuf> {
    let absolute = |name: &str| variable(name).filter(|p| p.is_absolute());
    let state = || {
        absolute("XDG_STATE_HOME")
            .or_else(|| absolute("HOME").map(|home| home.join(".local/state")))
    };
    absolute("XDG_RUNTIME_DIR")
        .or_else(state)
        .map(|d| d.join("peermon/peermon.sock"))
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
