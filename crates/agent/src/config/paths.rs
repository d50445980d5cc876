use peermon_api::{SYSTEM_SOCKET, user_socket, user_state};
use std::env::var_os;
use std::path::PathBuf;

/// Default locations of the daemon's files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DefaultPaths {
    /// The configuration file.
    pub config: PathBuf,
    /// The state directory.
    pub state_dir: PathBuf,
    /// The API's Unix socket.
    pub socket: PathBuf,
}

impl DefaultPaths {
    /// Returns the system-wide paths.
    pub fn system() -> Self {
        DefaultPaths {
            config: "/etc/peermon/peermon.toml".into(),
            state_dir: "/var/lib/peermon".into(),
            socket: SYSTEM_SOCKET.into(),
        }
    }

    /// Returns the paths for an unprivileged user. `variable` looks up an environment variable.
    ///
    /// Directories provided by systemd (systemd.exec(5)) take precedence over the XDG base
    /// directories.
    pub fn user(variable: impl Fn(&str) -> Option<PathBuf>) -> Self {
        // The XDG specification requires relative paths to be ignored.
        let absolute = |name: &str| variable(name).filter(|p| p.is_absolute());
        let home = absolute("HOME").unwrap_or_else(|| "/".into());
        let xdg_dir = |name: &str| absolute(name).map(|d| d.join("peermon"));

        let config = absolute("CONFIGURATION_DIRECTORY").or_else(|| xdg_dir("XDG_CONFIG_HOME"));
        let state = absolute("STATE_DIRECTORY").or_else(|| user_state(&variable));
        let state = state.unwrap_or_else(|| home.join(".local/state/peermon"));
        let socket = absolute("RUNTIME_DIRECTORY")
            .map(|dir| dir.join("peermon.sock"))
            .or_else(|| user_socket(&variable))
            .unwrap_or_else(|| state.join("peermon.sock"));

        DefaultPaths {
            config: config
                .unwrap_or_else(|| home.join(".config/peermon"))
                .join("peermon.toml"),
            socket,
            state_dir: state,
        }
    }

    /// Returns the state directory that this machine has by default. It differs in a home that several share.
    pub fn own_state_dir(&self) -> PathBuf {
        super::Config::defaults(self)
            .in_own_directory(false)
            .node
            .state_dir
    }

    /// Returns the system-wide paths for root and per-user paths otherwise.
    pub fn for_current_user() -> Self {
        if rustix::process::geteuid().is_root() {
            Self::system()
        } else {
            Self::user(|name| var_os(name).map(PathBuf::from))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_paths_follow_xdg_and_systemd() {
        let with_env = |vars: &'static [(&'static str, &'static str)]| {
            DefaultPaths::user(move |n| {
                vars.iter()
                    .find(|(k, _)| *k == n)
                    .map(|(_, v)| PathBuf::from(v))
            })
        };
        let paths = with_env(&[
            ("HOME", "/people/ann"),
            ("XDG_RUNTIME_DIR", "/run/user/7"),
            ("XDG_STATE_HOME", "relative"),
        ]);
        assert_eq!(
            paths.config,
            PathBuf::from("/people/ann/.config/peermon/peermon.toml")
        );
        assert_eq!(
            paths.state_dir,
            PathBuf::from("/people/ann/.local/state/peermon")
        );
        assert_eq!(
            paths.socket,
            PathBuf::from("/run/user/7/peermon/peermon.sock")
        );
        assert_eq!(
            with_env(&[("HOME", "/h")]).socket,
            PathBuf::from("/h/.local/state/peermon/peermon.sock")
        );

        // The environment of the packaged systemd unit.
        let systemd_vars = [
            ("HOME", "/people/peermon"),
            ("STATE_DIRECTORY", "/var/lib/peermon"),
            ("RUNTIME_DIRECTORY", "/run/peermon"),
            ("CONFIGURATION_DIRECTORY", "/etc/peermon"),
        ];
        assert_eq!(
            DefaultPaths::user(|n| systemd_vars
                .iter()
                .find(|(k, _)| *k == n)
                .map(|(_, v)| v.into())),
            DefaultPaths::system()
        );
    }
}
