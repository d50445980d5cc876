//! The settings of the HTTP server.

use crate::limits;
use crate::tls::Certificate;
use peermon_model::IpPrefix;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Listen addresses and authentication settings.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// Addresses for plain HTTP. Port 0 selects a free port.
    pub tcp: Vec<SocketAddr>,
    /// The address and certificate for HTTPS.
    pub https: Option<(SocketAddr, Certificate)>,
    /// Path of the Unix socket, if any.
    pub unix: Option<PathBuf>,
    /// A token with the admin role. Setting one also turns off anonymous access on loopback.
    pub token: Option<String>,
    /// The secret of a reverse proxy that may name the user and role. Setting one also turns off
    /// anonymous access on loopback.
    pub proxy_secret: Option<String>,
    /// The group whose members have the admin role on the Unix socket.
    pub admin_group: Option<String>,
    /// The networks whose clients have the viewer role without credentials.
    pub anonymous_viewers: Vec<IpPrefix>,
    /// The file in which browser sessions survive a restart.
    pub sessions_file: Option<PathBuf>,
    /// Time limits.
    pub timeouts: limits::Timeouts,
}
