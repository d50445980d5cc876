//! What administration needs from the agent, beyond a feature's context.

use crate::api::{ConfigValue, GossipKey};
use crate::policy::Policy;
use async_trait::async_trait;
use peermon_api::{Call, Error, Route, codec};
use peermon_model::{NodeId, NodeRefs};
use peermon_trust::NodeKey;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// Values by option, such as `labels.rack`, in the syntax of environment variables.
pub type ConfigOverrides = BTreeMap<String, String>;

/// The daemon's keys, state directory, gossip thread and configuration. No method blocks.
#[async_trait]
pub trait Agent: Send + Sync {
    /// Returns the node's key.
    fn node_key(&self) -> NodeKey;

    /// Returns the node's name.
    fn name(&self) -> String;

    /// Returns the node's advertised addresses. The first two cover both families, if it has both.
    fn addresses(&self) -> Vec<SocketAddr>;

    /// Returns the gossip keys in use, oldest first.
    fn keys(&self) -> Vec<GossipKey>;

    /// Returns addresses that may use a different gossip key: seeds that do not respond, and the
    /// senders of datagrams that could not be decrypted.
    fn unreached(&self) -> Vec<SocketAddr>;

    /// Passes a policy to the gossip thread.
    fn enforce(&self, policy: Policy);

    /// Marks nodes as drained in the cluster table.
    fn set_drains(&self, drains: Drains);

    /// Gossips to `addresses`. The last policy is in force when the call returns.
    async fn contact(&self, addresses: Vec<SocketAddr>) -> Result<(), Error>;

    /// Sends a request to whichever node is at `address`, and returns its ID and response.
    async fn send(
        &self,
        address: SocketAddr,
        route: Route,
        request: Vec<u8>,
    ) -> Result<(NodeId, Vec<u8>), Error>;

    /// Stores an encoded [`State`](crate::State) durably, and then its receipt.
    async fn save(&self, state: Vec<u8>, receipt: crate::Receipt) -> Result<(), Error>;

    /// Removes the saved token and, if the cluster changed, sets aside the old root secret.
    async fn finish_join(&self, new_cluster: bool) -> Result<(), Error>;

    /// Checks that the options can be changed at run time and that their values are valid.
    fn check_config(&self, overrides: &ConfigOverrides) -> Result<(), Error>;

    /// Replaces the values that take precedence over the local configuration.
    async fn set_config(&self, overrides: ConfigOverrides) -> Result<(), Error>;

    /// Returns the current values of the options that can be changed at run time.
    async fn config(&self) -> Result<Vec<ConfigValue>, Error>;

    /// Returns the time after which an ephemeral node that is off is forgotten.
    async fn forget_after(&self) -> Result<Duration, Error>;
}

impl dyn Agent {
    /// Like [`Agent::send`], for a typed request.
    pub(crate) async fn call<R: Call>(
        &self,
        address: SocketAddr,
        request: &R,
    ) -> Result<(NodeId, R::Response), Error> {
        let request = codec::encode_request(request)?;
        let (peer, response) = self.send(address, R::ROUTE, request).await?;
        Ok((peer, codec::decode_response::<R>(&response)?))
    }
}

/// The reasons why nodes are drained.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub struct Drains {
    /// The drains by administrators, by node name.
    pub by_name: BTreeMap<String, String>,
    /// The nodes that had those names.
    pub refs: NodeRefs,
    /// The drains that members wrote for themselves.
    pub by_id: BTreeMap<NodeId, String>,
}
