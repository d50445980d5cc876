//! What both kinds of visit start from.

use super::request::Request;
use peermon_diagnosis::Endpoint;
use std::net::SocketAddr;
use tokio::sync::{OwnedMutexGuard, mpsc};

/// Characters kept of each fact that a visitor reports.
const TEXT_MAX: usize = 64;

/// The right to run one test.
pub(super) struct Admission {
    /// Identifies the test's further requests.
    pub(super) secret: String,
    /// Those requests, which all come from the visitor's IP address.
    pub(super) requests: mpsc::Receiver<Request>,
    /// Reserves the node.
    pub(super) slot: OwnedMutexGuard<()>,
    pub(super) guest: Option<Guest>,
}

/// A member that visits, because this node cannot connect to it.
pub(super) struct Guest {
    pub(super) name: String,
    /// Whether it is A.
    pub(super) is_first: bool,
}

/// Describes a visitor. The prefix of its name keeps it from posing as a node.
pub(super) fn visitor_endpoint(name: &str, address: SocketAddr) -> Endpoint {
    Endpoint {
        name: format!("client:{}", clean(name)),
        external: true,
        visitor: true,
        address: Some(address),
        ..Endpoint::default()
    }
}

/// Shortens a visitor's text, and removes what has a meaning in the commands that findings suggest.
pub(super) fn clean(text: &str) -> String {
    text.chars()
        .filter(|c| c.is_alphanumeric() || " .-_".contains(*c))
        .take(TEXT_MAX)
        .collect()
}
