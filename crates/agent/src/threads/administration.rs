//! Connects [`peermon_admin`] to the event loop, the state directory and the transport.

use crate::net::interfaces;
use crate::peers::Membership;
use crate::state::{StateDir, StateError};
use crate::threads::message::{AdminRequest, Message, REPLY_TIMEOUT};
use crate::threads::shared::Shared;
use async_trait::async_trait;
use peermon_admin::api::{ConfigValue, GossipKey};
use peermon_admin::{Agent, ConfigOverrides, Drains, Policy};
use peermon_api::{Error, Route};
use peermon_model::{MemberState, NodeId};
use peermon_trust::NodeKey;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The daemon's implementation of [`Agent`].
pub(crate) struct Administration {
    pub(crate) shared: Arc<Shared>,
    pub(crate) membership: Arc<Membership>,
}

impl Administration {
    async fn request<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> AdminRequest,
    ) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        // If the mailbox is full, the reply channel closes.
        self.shared.sender.try_send(Message::Admin(request(reply)));
        match tokio::time::timeout(REPLY_TIMEOUT, response).await {
            Ok(Ok(response)) => Ok(response),
            _ => Err(Error::Unavailable(
                "the daemon or its disk is not responding; check `peermon status`".into(),
            )),
        }
    }

    async fn store(
        &self,
        job: impl FnOnce(&StateDir) -> Result<(), StateError> + Send + 'static,
    ) -> Result<(), Error> {
        let stored = self.request(|reply| {
            AdminRequest::Store(Box::new(move |state| {
                let result = job(state);
                reply
                    .send(result.as_ref().err().map(ToString::to_string))
                    .ok();
                result
            }))
        });
        stored.await?.map(Error::Unavailable).map_or(Ok(()), Err)
    }

    /// If the mailbox is full, the event loop finds the change at its next tick.
    fn wake(&self) {
        self.shared
            .sender
            .try_send(Message::Admin(AdminRequest::Refresh));
    }
}

#[async_trait]
impl Agent for Administration {
    fn node_key(&self) -> NodeKey {
        self.membership.key()
    }

    fn name(&self) -> String {
        self.shared.status.load().name.clone()
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        // The table omits shared addresses, but has no entry for a listen-only node.
        let table = self.shared.snapshot.load();
        let status = self.shared.status.load();
        let all = table
            .node(&table.me)
            .map_or(&status.addresses, |node| &node.record.addresses);
        let mut addresses = all.clone();
        interfaces::truncate_keeping_families(&mut addresses, 2);
        for address in all {
            if !addresses.contains(address) {
                addresses.push(*address);
            }
        }
        addresses
    }

    fn keys(&self) -> Vec<GossipKey> {
        let table = self.shared.snapshot.load();
        let status = self.shared.status.load();
        let alive = || {
            table
                .nodes
                .iter()
                .filter(|node| node.state == MemberState::Alive)
        };
        let position = |id: u8| status.keys.iter().position(|key| key.id == id);

        // A node advertises its newest key, and also has the older ones.
        let keys = status.keys.iter().map(|key| GossipKey {
            id: key.id,
            sending: key.sending,
            held_by: alive()
                .filter(|node| position(node.record.key_held) >= position(key.id))
                .count(),
            total: alive().count(),
            fingerprint: key.fingerprint.clone(),
        });
        keys.collect()
    }

    fn unreached(&self) -> Vec<SocketAddr> {
        self.shared.status.load().unreached.clone()
    }

    fn enforce(&self, policy: Policy) {
        self.membership.set_policy(policy);
        self.wake();
    }

    fn set_drains(&self, drains: Drains) {
        if **self.shared.features.drains.load() != drains {
            self.shared.features.drains.store(Arc::new(drains));
            self.wake();
        }
    }

    async fn contact(&self, addresses: Vec<SocketAddr>) -> Result<(), Error> {
        self.request(|reply| AdminRequest::Contact(addresses, reply))
            .await
    }

    async fn send(
        &self,
        address: SocketAddr,
        route: Route,
        request: Vec<u8>,
    ) -> Result<(NodeId, Vec<u8>), Error> {
        if !self.membership.allows(address.ip()) {
            return Err(Error::Unavailable(
                "gossip.allow excludes this address".into(),
            ));
        }
        peermon_transport::call_once(self.node_key(), None, &[address], &route, request).await
    }

    async fn save(&self, state: Vec<u8>, receipt: peermon_admin::Receipt) -> Result<(), Error> {
        self.store(move |dir| dir.store_settings(state, &receipt))
            .await
    }

    async fn finish_join(&self, new_cluster: bool) -> Result<(), Error> {
        self.store(move |dir| dir.finish_join(new_cluster)).await
    }

    fn check_config(&self, overrides: &ConfigOverrides) -> Result<(), Error> {
        crate::config::cluster::check(overrides).map_err(Error::BadRequest)
    }

    async fn set_config(&self, overrides: ConfigOverrides) -> Result<(), Error> {
        self.request(|reply| AdminRequest::SetConfig(overrides, reply))
            .await
    }

    async fn config(&self) -> Result<Vec<ConfigValue>, Error> {
        self.request(AdminRequest::GetConfig).await
    }

    async fn forget_after(&self) -> Result<std::time::Duration, Error> {
        self.request(AdminRequest::GetForgetAfter).await
    }
}
