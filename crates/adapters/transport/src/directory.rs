//! What the transport needs to know about the cluster.

use peermon_api::Error;
use peermon_model::NodeId;
use peermon_trust::NodeKey;
use std::net::{IpAddr, SocketAddr};

/// The local node's view of the cluster. No method may block.
pub trait Directory: Send + Sync {
    /// Returns the node's current key.
    fn key(&self) -> NodeKey;

    /// Returns whether connections from `address` are allowed.
    fn allows(&self, address: IpAddr) -> bool;

    /// Returns printable ASCII that proves this node's membership to a peer that does not know it.
    fn proof(&self) -> String;

    /// Decides what `peer` may do. Called after the handshake with an empty proof, for every
    /// request, and periodically while the connection is open.
    fn access(&self, peer: NodeId, proof: &str) -> Access;

    /// Returns how to reach `peer`.
    ///
    /// # Errors
    ///
    /// Fails if the peer is not a live member, which also closes the connections to it.
    fn target(&self, peer: NodeId) -> Result<Target, Error>;

    /// Returns a few members that may be able to reach `peer`, best first.
    fn relays(&self, peer: NodeId) -> Vec<NodeId>;

    /// Asks `peer`, by other means, to call [`crate::Transport::dial_back`]. Returns `false` if
    /// that is not possible.
    fn request_dial_back(&self, peer: NodeId) -> bool;

    /// Increments a counter, such as `peer.dropped.handshake`.
    fn count(&self, name: &'static str);
}

/// What an authenticated peer may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// It may call all peer endpoints and use this node as a relay.
    Member,
    /// It may make a few small requests to paths that start with `guest/`.
    Guest,
    /// Its connections are closed.
    Denied,
}

/// A peer to connect to.
#[derive(Clone, Debug)]
pub struct Target {
    /// The name used in errors.
    pub name: String,
    /// Its addresses, in order of preference.
    pub addresses: Vec<SocketAddr>,
}
