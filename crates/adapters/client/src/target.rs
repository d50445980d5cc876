//! Parses and discovers daemon addresses.
use crate::limits;
use peermon_api::{Error, SYSTEM_SOCKET, local_socket, user_socket};
use std::env;
use std::fmt;
use std::fs;
use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The address of a daemon's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A local Unix socket.
    Unix(PathBuf),
    /// An HTTP endpoint on TCP.
    Http {
        /// Host name or IP address, without brackets.
        host: String,
        /// The port.
        port: u16,
        /// Whether to use HTTPS.
        tls: bool,
    },
}

/// The daemon's default HTTP port.
const DEFAULT_PORT: u16 = 19811;

impl Target {
    /// Parses `http://HOST:PORT`, `https://HOST:PORT` or the path of a Unix socket.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadRequest`] if `text` has neither form.
    pub fn parse(text: &str) -> Result<Target, Error> {
        let truncated: String = text.chars().take(200).collect();
        let invalid = |reason: &str| {
            let hint =
                "expected http://HOST:PORT or a socket path such as /run/peermon/peermon.sock";
            Err(Error::BadRequest(format!(
                "invalid daemon address {truncated:?}: {reason}; {hint}"
            )))
        };

        if text.is_empty() {
            return invalid("the address is empty");
        }

        if let Some((scheme @ ("http" | "https"), rest)) = text.split_once("://") {
            let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
            if !path.is_empty() {
                return invalid("unexpected path after the port");
            }
            return match parse_authority(authority) {
                Ok((host, port)) => Ok(Target::Http {
                    host,
                    port,
                    tls: scheme == "https",
                }),
                Err(reason) => invalid(reason),
            };
        }

        let path = text
            .strip_prefix("unix://")
            .or_else(|| text.strip_prefix("unix:"))
            .unwrap_or(text);
        if path.contains("://") {
            return invalid("unsupported scheme");
        }
        if path.contains('\0') {
            return invalid("the path contains a NUL byte");
        }
        if !path.contains('/') && path == text {
            return invalid(&format!("try http://{truncated} or ./{truncated}"));
        }
        if path.is_empty() {
            return invalid("the path is empty");
        }
        Ok(Target::Unix(path.into()))
    }

    /// Returns the default addresses in search order: the system socket, the user's own sockets, and that of the
    /// [trusted](crate::trust) user.
    ///
    /// The daemon's HTTP port is not among them. While the daemon is stopped, any local user can
    /// listen on it, receive tokens and forge answers.
    pub fn defaults() -> Vec<Target> {
        let uid = rustix::process::geteuid();
        let by_hand = user_socket(|name| env::var_os(name).map(PathBuf::from));
        let own = [local_socket(uid.as_raw())].into_iter().chain(by_hand);
        let paths = [SYSTEM_SOCKET.into()]
            .into_iter()
            .chain(own.filter(|_| !uid.is_root()));
        paths
            .map(Target::Unix)
            .chain(crate::trust::target())
            .collect()
    }

    /// Selects a daemon: `explicit` (`--api`), else `environment` (`PEERMON_API`), else the first
    /// of `candidates` that accepts a connection.
    ///
    /// Blocks while trying candidates. A configured address is returned without connecting.
    ///
    /// # Errors
    ///
    /// - [`Error::BadRequest`] if the configured address is invalid.
    /// - [`Error::Unauthorised`] if the only socket found is inaccessible to this user, or if
    ///   another user could have created it.
    /// - [`Error::Unavailable`] if no candidate accepts a connection.
    pub fn find(
        explicit: Option<&str>,
        environment: Option<&str>,
        candidates: &[Target],
    ) -> Result<Target, Error> {
        let configured = explicit.map(|t| (t, "--api")).or(environment
            .filter(|t| !t.is_empty())
            .map(|t| (t, "PEERMON_API")));
        if let Some((text, source)) = configured {
            return Target::parse(text).map_err(|e| Error::BadRequest(format!("{source}: {e}")));
        }

        let mut tried = Vec::new();
        let mut denied = None;
        let mut untrusted = None;
        for candidate in candidates {
            match candidate.connect(limits::CONNECT_TIMEOUT) {
                Ok(_) => match candidate.check_owner() {
                    Ok(()) => return Ok(candidate.clone()),
                    Err(error) => untrusted = untrusted.or(Some(error)),
                },
                // An inaccessible directory gives the same error even if it contains no socket.
                Err(e)
                    if e.kind() == io::ErrorKind::PermissionDenied && candidate.socket_exists() =>
                {
                    denied = denied.or(Some(candidate));
                }
                Err(_) => tried.push(candidate.to_string()),
            }
        }

        if let Some(candidate) = denied {
            let hint = "check the mode of the socket";
            return Err(Error::Unauthorised(format!(
                "permission denied for the daemon at {candidate}; {hint}"
            )));
        }
        Err(untrusted.unwrap_or_else(|| no_daemon(&tried.join(" or "))))
    }

    /// Fails if this is a socket that another user could have created, as with `HOME=/tmp`. The
    /// system socket belongs to the daemon's user, in a directory that only root can create.
    fn check_owner(&self) -> Result<(), Error> {
        match self {
            Target::Unix(path)
                if path != Path::new(SYSTEM_SOCKET) && !is_private(path, local_owner(path)) =>
            {
                Err(Error::Unauthorised(format!(
                    "another user can replace the socket {self}; set XDG_RUNTIME_DIR to a \
                     directory of your own, or select the socket with --api if you trust it"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether this is a socket path that the current user can see.
    fn socket_exists(&self) -> bool {
        matches!(self, Target::Unix(path) if path.exists())
    }

    /// Returns the value of the `Host` header.
    pub(crate) fn authority(&self) -> String {
        match self {
            Target::Unix(_) => "localhost".into(),
            Target::Http { host, port, .. } if host.contains(':') => format!("[{host}]:{port}"),
            Target::Http { host, port, .. } => format!("{host}:{port}"),
        }
    }

    /// Opens a connection.
    pub(crate) fn connect(&self, timeout: Duration) -> io::Result<OwnedFd> {
        match self {
            Target::Unix(path) => Ok(UnixStream::connect(path)?.into()),
            Target::Http { host, port, .. } => {
                let mut last_error =
                    io::Error::new(io::ErrorKind::NotFound, "the host name did not resolve");
                for address in (host.as_str(), *port).to_socket_addrs()? {
                    match TcpStream::connect_timeout(&address, timeout) {
                        Ok(s) => {
                            s.set_nodelay(true)?;
                            return Ok(s.into());
                        }
                        Err(e) => last_error = e,
                    }
                }
                Err(last_error)
            }
        }
    }
}

/// Returns whether every part of `path`, before and after resolving links, belongs to root, this
/// user or `other`, and is in a directory where others cannot replace it.
pub(crate) fn is_private(path: &Path, other: Option<u32>) -> bool {
    const WORLD_WRITABLE: u32 = 0o002;
    const STICKY: u32 = 0o1000;

    let user = rustix::process::geteuid().as_raw();
    let is_trusted = |part: &Path| {
        fs::symlink_metadata(part).is_ok_and(|file| {
            let is_open =
                file.is_dir() && file.mode() & (WORLD_WRITABLE | STICKY) == WORLD_WRITABLE;
            [0, user, other.unwrap_or(user)].contains(&file.uid()) && !is_open
        })
    };
    let forms = [std::path::absolute(path), path.canonicalize()];
    forms
        .into_iter()
        .all(|form| form.is_ok_and(|form| form.ancestors().all(is_trusted)))
}

/// Returns the user whose [`local_socket`] this is.
fn local_owner(path: &Path) -> Option<u32> {
    let name = path.parent()?.file_name()?.to_str()?;
    name.strip_prefix("peermon-")?
        .parse()
        .ok()
        .filter(|uid| local_socket(*uid) == path)
}

/// Returns the error for an unreachable daemon.
pub(crate) fn no_daemon(candidates: &str) -> Error {
    let message = format!(
        "cannot connect to a peermon daemon at {candidates}; start one with `peermon daemon`, or \
         select one with --api"
    );
    Error::Unavailable(message)
}

fn parse_authority(authority: &str) -> Result<(String, u16), &'static str> {
    let (host, port) = match authority.strip_prefix('[') {
        Some(rest) => {
            let (host, port) = rest.split_once(']').ok_or("missing closing bracket")?;
            (
                host,
                port.strip_prefix(':')
                    .or(port.is_empty().then_some(""))
                    .ok_or("unexpected text after the bracket")?,
            )
        }
        None => authority.split_once(':').unwrap_or((authority, "")),
    };

    if host.is_empty() {
        return Err("the host is missing");
    }
    if !host
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '%'))
    {
        return Err("invalid character in the host");
    }

    let port = match port {
        "" => DEFAULT_PORT,
        p if p.contains(':') => return Err("an IPv6 address needs brackets"),
        p => p
            .parse()
            .ok()
            .filter(|&p| p != 0)
            .ok_or("the port is not a number from 1 to 65535")?,
    };
    Ok((host.to_string(), port))
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Unix(path) => write!(f, "{}", path.display()),
            Target::Http { tls: true, .. } => write!(f, "https://{}", self.authority()),
            Target::Http { tls: false, .. } => write!(f, "http://{}", self.authority()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn http(host: &str, port: u16) -> Target {
        Target::Http {
            host: host.into(),
            port,
            tls: false,
        }
    }

    #[test]
    fn valid_targets_parse_and_display() {
        for (text, target, displayed) in [
            (
                "http://127.0.0.1:19811",
                http("127.0.0.1", 19811),
                "http://127.0.0.1:19811",
            ),
            (
                "http://node7.lab:80/",
                http("node7.lab", 80),
                "http://node7.lab:80",
            ),
            (
                "http://localhost",
                http("localhost", 19811),
                "http://localhost:19811",
            ),
            ("http://[::1]:7", http("::1", 7), "http://[::1]:7"),
            (
                "http://[fe80::1%eth0]",
                http("fe80::1%eth0", 19811),
                "http://[fe80::1%eth0]:19811",
            ),
            (
                "/run/peermon/peermon.sock",
                Target::Unix("/run/peermon/peermon.sock".into()),
                "/run/peermon/peermon.sock",
            ),
            ("./s", Target::Unix("./s".into()), "./s"),
            ("unix:/a/b", Target::Unix("/a/b".into()), "/a/b"),
            ("unix:///a/b", Target::Unix("/a/b".into()), "/a/b"),
            ("unix:s", Target::Unix("s".into()), "s"),
        ] {
            assert_eq!(Target::parse(text), Ok(target.clone()), "{text}");
            assert_eq!(target.to_string(), displayed);
        }
    }

    #[test]
    fn invalid_targets_report_the_reason() {
        for (text, expected) in [
            ("", "the address is empty"),
            ("ftp://a", "unsupported scheme"),
            ("http://", "the host is missing"),
            ("http://:80", "the host is missing"),
            ("http://a:0", "the port is not a number"),
            ("http://a:65536", "the port is not a number"),
            ("http://a:b", "the port is not a number"),
            ("http://::1:80", "the host is missing"),
            ("http://fe80::1", "needs brackets"),
            ("http://[::1", "missing closing bracket"),
            ("http://[::1]x", "unexpected text after the bracket"),
            ("http://user@a:1", "invalid character in the host"),
            ("http://a b", "invalid character in the host"),
            ("http://a:1/api", "unexpected path after the port"),
            ("127.0.0.1:19811", "try http://127.0.0.1:19811"),
            ("unix:", "the path is empty"),
            ("/a\0b", "NUL byte"),
        ] {
            let e = Target::parse(text).expect_err(text);
            assert!(
                matches!(e, Error::BadRequest(_)) && e.to_string().contains(expected),
                "{text}: {e}"
            );
        }
    }

    #[test]
    fn flag_overrides_the_environment() {
        let find = |a, b| Target::find(a, b, &[]);
        assert_eq!(
            find(Some("/a/s"), Some("/b/s")),
            Ok(Target::Unix("/a/s".into()))
        );
        assert_eq!(find(None, Some("/b/s")), Ok(Target::Unix("/b/s".into())));
        let e = find(Some("x"), Some("/b/s"))
            .expect_err("invalid address")
            .to_string();
        assert!(e.starts_with("--api: "), "{e}");
        let e = find(None, Some("x"))
            .expect_err("invalid address")
            .to_string();
        assert!(e.starts_with("PEERMON_API: "), "{e}");
        assert!(
            matches!(find(None, Some("")), Err(Error::Unavailable(_))),
            "an empty variable should count as unset"
        );
    }

    #[test]
    fn defaults_are_only_sockets() {
        let candidates = Target::defaults();
        assert_eq!(
            candidates.first(),
            Some(&Target::Unix("/run/peermon/peermon.sock".into()))
        );
        assert!(candidates.iter().all(|c| matches!(c, Target::Unix(_))));
    }
}
