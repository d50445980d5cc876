//! The subscriptions of this node's clients. Those with the same owner and definition share a feed.

use crate::cpu::CpuBudget;
use crate::feed::Feed;
use crate::inbox::{Inbox, notice};
use parking_lot::Mutex;
use peermon_api::channels::{
    ChangeWatch, ChannelScope, ChannelView, Watch, WatchEvent, WatchNotice,
};
use peermon_api::{Caller, Error, Role};
use peermon_channel::Definition;
use peermon_model::Point;
use peermon_model::Principal;
use peermon_runtime::Context;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Each subscription has a task and a connection. Its data counts against the memory budget.
const CLIENTS_MAX: usize = 2048;
const CLIENTS_PER_USER_MAX: usize = 384;

pub(crate) struct Clients {
    cx: Context,
    cpu: Arc<CpuBudget>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    clients: BTreeMap<u64, Client>,
    channels: BTreeMap<String, Watch>,
    last_id: u64,
}

struct Client {
    owner: Principal,
    channel: Option<String>,
    inbox: Arc<Inbox>,
    feed: Arc<Feed>,
}

/// A client's end of a subscription. Dropping it unsubscribes.
pub(crate) struct Subscription {
    clients: Arc<Clients>,
    id: u64,
    inbox: Arc<Inbox>,
}

impl Clients {
    pub(crate) fn new(cx: &Context, cpu: &Arc<CpuBudget>) -> Arc<Clients> {
        Arc::new(Clients {
            cx: cx.clone(),
            cpu: Arc::clone(cpu),
            state: Mutex::default(),
        })
    }

    pub(crate) fn node_name(&self) -> String {
        self.cx.host.name()
    }

    pub(crate) async fn subscribe(
        self: &Arc<Self>,
        caller: Caller,
        definition: Definition,
    ) -> Result<Subscription, Error> {
        let account = self.cpu.account(&caller.principal);
        account.check()?;
        let add = || account.check().and_then(|()| self.add(caller, definition));
        account.run(add).await
    }

    fn add(
        self: &Arc<Self>,
        caller: Caller,
        definition: Definition,
    ) -> Result<Subscription, Error> {
        let mut state = self.state.lock();
        let owner = caller.principal;
        let owned = state
            .clients
            .values()
            .filter(|client| client.owner == owner)
            .count();
        if owned >= CLIENTS_PER_USER_MAX || state.clients.len() >= CLIENTS_MAX {
            return Err(Error::TooMany(format!(
                "subscriptions are limited to {CLIENTS_PER_USER_MAX} per user and {CLIENTS_MAX} \
                 per node; see `peermon watch channel list`"
            )));
        }

        let channel = definition.watch.channel.clone();
        let inbox = Arc::new(Inbox::new(self.cx.memory.for_request(&owner))?);
        let feed = state.feed(self, definition, &owner)?;
        feed.fanout().attach(&inbox);
        state.last_id += 1;
        let id = state.last_id;
        state.clients.insert(
            id,
            Client {
                owner,
                channel,
                inbox: Arc::clone(&inbox),
                feed,
            },
        );
        Ok(Subscription {
            clients: Arc::clone(self),
            id,
            inbox,
        })
    }

    pub(crate) async fn change(
        self: Arc<Self>,
        caller: Caller,
        ChangeWatch { id, watch }: ChangeWatch,
    ) -> Result<Watch, Error> {
        let mut state = self.state.lock();
        let client = state
            .clients
            .get(&id)
            .filter(|client| client.feed.definition().trigger.is_none());
        let client = client.ok_or_else(|| {
            Error::NotFound(format!(
                "no watch has the ID {id}; see `peermon watch channel list`"
            ))
        })?;
        if client.owner != caller.principal {
            caller.require(Role::Admin)?;
        }
        state.redirect(&self, id, watch.clone())?;
        Ok(watch)
    }

    /// Replaces the definitions of the named channels, and updates their subscribers.
    /// It reads them under its lock, so that the last of two updates has the newest.
    pub(crate) fn set_channels(&self, read: impl FnOnce() -> BTreeMap<String, Watch>) {
        let mut state = self.state.lock();
        state.channels = read();
        let followers = state
            .clients
            .iter()
            .filter(|(_, client)| client.channel.is_some());
        let followers: Vec<_> = followers
            .map(|(id, client)| (*id, client.channel.clone()))
            .collect();

        for (id, channel) in followers {
            if let Err(error) = state.redirect(
                self,
                id,
                Watch {
                    channel,
                    ..Watch::default()
                },
            ) && let Some(client) = state.clients.remove(&id)
            {
                client.inbox.close(error);
            }
        }
    }

    /// Returns the statistics of a named channel, which are zero without subscribers.
    pub(crate) fn statistics(&self, channel: &str) -> ChannelView {
        let state = self.state.lock();
        let clients = state.clients.values();
        let mut followers = clients.filter(|client| client.channel.as_deref() == Some(channel));
        let Some(first) = followers.next() else {
            return ChannelView::default();
        };
        ChannelView {
            subscribers: 1 + followers.count(),
            ..first.feed.fanout().statistics()
        }
    }

    /// Describes the unnamed subscriptions.
    pub(crate) fn views(&self) -> Vec<ChannelView> {
        let state = self.state.lock();
        let unnamed = state
            .clients
            .iter()
            .filter(|(_, client)| client.channel.is_none());
        unnamed
            .map(|(id, client)| ChannelView {
                name: id.to_string(),
                scope: ChannelScope::Client,
                owner: client.owner.to_string(),
                watch: client.feed.definition().watch.clone(),
                ..client.feed.fanout().statistics()
            })
            .collect()
    }
}

impl State {
    /// Returns the feed for a definition or a channel's name, starting it if necessary.
    ///
    /// Owners do not share feeds, because one that exceeds its limits would interrupt the others.
    fn feed(
        &self,
        node: &Clients,
        mut definition: Definition,
        owner: &Principal,
    ) -> Result<Arc<Feed>, Error> {
        if let Some(name) = definition.watch.channel.take() {
            if definition.watch != Watch::default() {
                return Err(Error::BadRequest(
                    "a channel has its own options; change them with `peermon watch channel set`"
                        .into(),
                ));
            }
            definition.watch = self
                .channels
                .get(&name)
                .ok_or_else(|| unknown_channel(&name))?
                .clone();
        }

        match self
            .clients
            .values()
            .find(|client| client.owner == *owner && *client.feed.definition() == definition)
        {
            Some(client) => Ok(Arc::clone(&client.feed)),
            None => Feed::start(&node.cx, &node.cpu, &definition, owner.clone()).map(Arc::new),
        }
    }

    /// Moves a client to the feed for `watch`. The other clients of its old feed are unaffected.
    fn redirect(&mut self, node: &Clients, id: u64, watch: Watch) -> Result<(), Error> {
        let channel = watch.channel.clone();
        let Some(owner) = self.clients.get(&id).map(|client| &client.owner) else {
            return Ok(());
        };
        let feed = self.feed(node, watch.into(), owner)?;
        let Some(client) = self.clients.get_mut(&id) else {
            return Ok(());
        };

        client.channel = channel;
        if !Arc::ptr_eq(&feed, &client.feed) {
            client.feed.fanout().detach(&client.inbox);
            let message = "the subscription was changed".into();
            client.inbox.notify(notice(
                WatchEvent::Changed,
                &node.node_name(),
                message,
                None,
            ));
            feed.fanout().attach(&client.inbox);
            client.feed = feed;
        }
        Ok(())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.feed.fanout().detach(&self.inbox);
    }
}

impl Subscription {
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Waits for the next batch, which may be empty. The first call returns at once.
    pub(crate) async fn receive(&self) -> Result<(Vec<WatchNotice>, Vec<Point>), Error> {
        self.inbox.receive(&self.clients.node_name()).await
    }

    /// Prepares a batch for the client, in turn with those of other clients.
    pub(crate) async fn deliver<T>(&self, prepare: impl FnOnce() -> T) -> T {
        self.clients.cpu.deliveries.run(prepare).await
    }

    /// Returns the names of the selected nodes.
    pub(crate) fn selected(&self) -> BTreeSet<String> {
        let state = self.clients.state.lock();
        let client = state.clients.get(&self.id);
        client
            .map(|client| client.feed.fanout().selected().clone())
            .unwrap_or_default()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.clients.state.lock().clients.remove(&self.id);
    }
}

pub(crate) fn unknown_channel(name: &str) -> Error {
    Error::NotFound(format!(
        "the channel {name:?} does not exist or was deleted; see `peermon watch channel list`"
    ))
}
