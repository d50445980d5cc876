//! Binds the listening sockets up front, so that errors are reported at startup.

use crate::limits::TOKEN_BYTES_MIN;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use tokio::net::{TcpListener, UnixListener};

/// An error that prevented the server from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A TCP address could not be bound.
    #[error(
        "cannot listen for HTTP on {address}: {source}; free the port or choose another with \
         --http ADDR:PORT or --https ADDR:PORT"
    )]
    Tcp {
        /// The requested address.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// The token is too short or cannot be sent in a header.
    #[error(
        "the HTTP token must be {TOKEN_BYTES_MIN} to 256 visible ASCII characters without spaces; \
         write the output of `openssl rand -hex 32` to the file named by api.token_file"
    )]
    InvalidToken,
    /// Another daemon is listening on the Unix socket.
    #[error(
        "another daemon is running on {}; stop it or choose another path with --socket PATH",
        path.display()
    )]
    SocketInUse {
        /// The socket's path.
        path: PathBuf,
    },
    /// The socket path exists but is not a socket.
    #[error(
        "{} exists and is not a socket; remove it or choose another path with --socket PATH",
        path.display()
    )]
    NotASocket {
        /// The requested path.
        path: PathBuf,
    },
    /// The Unix socket could not be created.
    #[error(
        "cannot {action} {}: {source}; choose another path with --socket PATH",
        path.display()
    )]
    Unix {
        /// The operation that failed.
        action: &'static str,
        /// The socket's path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The HTTPS certificate or its key is unusable.
    #[error("{0}; check api.tls_cert_file and api.tls_key_file")]
    Tls(String),
}

/// Binds a non-blocking TCP listener and returns it with its actual address.
pub(crate) fn bind_tcp(address: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    let bind = || {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let actual = listener.local_addr()?;
        Ok((TcpListener::from_std(listener)?, actual))
    };
    bind().map_err(|source| StartError::Tcp { address, source })
}

/// Checks that the token is long enough and can be sent in an HTTP header.
pub(crate) fn validate_token(token: Option<&str>) -> Result<(), StartError> {
    match token {
        Some(t)
            if !(TOKEN_BYTES_MIN..=256).contains(&t.len())
                || !t.bytes().all(|b| b.is_ascii_graphic()) =>
        {
            Err(StartError::InvalidToken)
        }
        _ => Ok(()),
    }
}

/// Removes the socket file on drop, unless another process has replaced it.
#[derive(Debug)]
pub(crate) struct SocketFile {
    pub(crate) path: PathBuf,
    device_and_inode: (u64, u64),
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let same_file = fs::symlink_metadata(&self.path)
            .is_ok_and(|metadata| (metadata.dev(), metadata.ino()) == self.device_and_inode);
        if same_file && let Err(e) = fs::remove_file(&self.path) {
            tracing::warn!(path = %self.path.display(), error = %e, "cannot remove the socket");
        }
    }
}

/// Lets every local user connect. Peer credentials determine what each may do.
const SOCKET_MODE: u32 = 0o666;

/// Binds a non-blocking Unix listener, creating its directory and replacing a stale socket if
/// needed.
pub(crate) fn bind_unix(path: &Path) -> Result<(UnixListener, SocketFile), StartError> {
    let error = |action| {
        move |source| StartError::Unix {
            action,
            path: path.to_path_buf(),
            source,
        }
    };
    if let Some(parent) = path.parent().filter(|p| !p.as_os_str().is_empty()) {
        fs::create_dir_all(parent).map_err(error("create the directory for"))?;
    }

    match fs::symlink_metadata(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        Err(e) => return Err(error("stat")(e)),
        Ok(metadata) if !metadata.file_type().is_socket() => {
            return Err(StartError::NotASocket {
                path: path.to_path_buf(),
            });
        }
        Ok(_) => match UnixStream::connect(path) {
            Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => {
                fs::remove_file(path).map_err(error("remove the stale socket"))?;
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            // After a full backlog or a permission error, the socket may still be in use.
            Ok(_) | Err(_) => {
                return Err(StartError::SocketInUse {
                    path: path.to_path_buf(),
                });
            }
        },
    }

    let listener = UnixListener::bind(path).map_err(error("listen on"))?;
    let metadata = fs::symlink_metadata(path).map_err(error("stat"))?;
    let file = SocketFile {
        path: path.to_path_buf(),
        device_and_inode: (metadata.dev(), metadata.ino()),
    };
    fs::set_permissions(path, fs::Permissions::from_mode(SOCKET_MODE))
        .map_err(error("set permissions on"))?;
    Ok((listener, file))
}
