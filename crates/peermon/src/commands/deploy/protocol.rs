//! What the caller and a host say to each other. Both are the same build.
//!
//! A request is a line of JSON. An answer is a line with [`MARK`] and the JSON of a `Result`. Secrets travel only here.

use peermon_model::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// Sets answers apart from whatever a login prints.
pub(super) const MARK: &str = "@peermon-deploy ";

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Starts or upgrades the daemon, and returns [`Installed`]. A guest only listens, and leaves a full node as it is.
    Install { is_guest: bool },
    /// Returns whether any of the addresses accepts a connection.
    Reach(Vec<SocketAddr>),
    /// Runs a peermon command with the daemon, and returns its output.
    Command {
        arguments: Vec<String>,
        input: String,
    },
    /// Returns [`Belongings`].
    Survey,
    /// Deletes them.
    Remove,
}

/// A host's first answer.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) host_name: String,
    pub(super) boot_id: String,
    pub(super) is_root: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Change {
    Installed,
    Upgraded,
    Unchanged,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Installed {
    pub(super) change: Change,
    pub(super) member: Member,
    /// Why the daemon will not keep running.
    pub(super) problem: Option<String>,
    pub(super) note: Option<String>,
}

/// A running daemon.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) name: String,
    /// Empty if it only listens.
    pub(super) addresses: Vec<SocketAddr>,
    /// Whether it has the root secret, with which it can make administrators.
    pub(super) is_root: bool,
    pub(super) is_admin: bool,
    /// The other members of its cluster.
    pub(super) peers: BTreeSet<NodeId>,
    /// The names of the live nodes.
    pub(super) alive: BTreeSet<String>,
}

/// What a deployment has on one machine.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Belongings {
    /// A line for each thing.
    pub(super) items: Vec<String>,
    pub(super) is_guest: bool,
    pub(super) member: Option<Member>,
    /// Whether it runs the system service, and the login is not root's.
    pub(super) needs_root: bool,
}
