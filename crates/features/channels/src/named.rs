//! Named channels: an administrator's in the cluster settings, and other users' on this node.

use crate::catalogue;
use crate::clients::{Clients, unknown_channel};
use crate::serve::Server;
use parking_lot::Mutex;
use peermon_api::channels::{Channel, SETTINGS_PREFIX};
use peermon_api::channels::{
    ChannelScope, ChannelView, CreateChannel, DeleteChannel, ListChannels, SetChannel,
};
use peermon_api::{Caller, Error, Role};
use peermon_runtime::Context;
use peermon_runtime::Edit;
use std::collections::BTreeMap;
use std::sync::Arc;

/// These bound the memory of all definitions.
const CHANNELS_MAX: usize = 1024;
const CHANNELS_PER_USER_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 64;

struct Channels {
    cx: Context,
    clients: Arc<Clients>,
    server: Arc<Server>,
    local: Mutex<BTreeMap<String, Channel>>,
}

pub(crate) fn start(cx: &Context, clients: Arc<Clients>, server: Arc<Server>) {
    let channels = Arc::new(Channels {
        cx: cx.clone(),
        clients,
        server,
        local: Mutex::default(),
    });
    cx.router.call(&channels, Channels::create);
    cx.router.call(&channels, Channels::set);
    cx.router.call(&channels, Channels::delete);
    cx.router.call(&channels, Channels::list);

    channels.update_clients();
    cx.supervise("channels", &channels, |channels| async move {
        let mut settings = channels.cx.settings.watch();
        settings.mark_changed();
        while settings.changed().await.is_ok() {
            // This compiles queries, and waits for their evaluations.
            let channels = Arc::clone(&channels);
            peermon_runtime::blocking(move || channels.update_clients())
                .await
                .ok();
        }
    });
}

impl Channels {
    async fn create(
        self: Arc<Self>,
        caller: Caller,
        request: CreateChannel,
    ) -> Result<ChannelView, Error> {
        let CreateChannel { name, watch } = request.clone();
        check_name(&name)?;
        let all = self.all();
        let owner = caller.principal.to_string();
        if all.contains_key(&name) {
            return Err(Error::Conflict(format!(
                "the channel {name:?} already exists; change it with `peermon watch channel set`"
            )));
        }
        let owned = all
            .values()
            .filter(|channel| channel.owner == owner)
            .count();
        if all.len() >= CHANNELS_MAX
            || (owned >= CHANNELS_PER_USER_MAX && caller.role < Role::Admin)
        {
            return Err(Error::TooMany(format!(
                "channels are limited to {CHANNELS_PER_USER_MAX} per user and {CHANNELS_MAX} in \
                 total; delete one first"
            )));
        }

        let mut channel = Channel {
            owner,
            watch,
            is_local: caller.role < Role::Admin,
        };
        match self.store(&caller, &request, &name, &channel).await {
            // The caller administers this node, but the node cannot sign cluster settings.
            Err(Error::Forbidden(_)) => {
                channel.is_local = true;
                self.store(&caller, &request, &name, &channel).await?;
            }
            result => result?,
        }
        Ok(self.view(name, channel))
    }

    async fn set(
        self: Arc<Self>,
        caller: Caller,
        request: SetChannel,
    ) -> Result<ChannelView, Error> {
        let SetChannel { name, watch, .. } = request.clone();
        let channel = Channel {
            watch,
            ..self.find_owned(&caller, &name)?
        };
        self.store(&caller, &request, &name, &channel).await?;
        Ok(self.view(name, channel))
    }

    async fn delete(
        self: Arc<Self>,
        caller: Caller,
        request: DeleteChannel,
    ) -> Result<ChannelView, Error> {
        let name = request.name.clone();
        let channel = self.find_owned(&caller, &name)?;
        if channel.is_local {
            self.local.lock().remove(&name);
        } else {
            self.cx.edit(&caller, &request, &()).await?;
        }
        self.update_clients();
        Ok(self.view(name, channel))
    }

    async fn list(self: Arc<Self>, _: Caller, _: ListChannels) -> Result<Vec<ChannelView>, Error> {
        let named = self
            .all()
            .into_iter()
            .map(|(name, channel)| self.view(name, channel));
        Ok(named
            .chain(self.clients.views())
            .chain(self.server.views())
            .collect())
    }

    async fn store(
        &self,
        caller: &Caller,
        request: &impl Edit<Facts = ()>,
        name: &str,
        channel: &Channel,
    ) -> Result<(), Error> {
        if channel.watch.channel.is_some() {
            return Err(Error::BadRequest(
                "a channel cannot follow another; give it selectors".into(),
            ));
        }
        catalogue::validate(&self.cx.bus, &channel.watch.clone().into())?;

        if channel.is_local {
            self.local.lock().insert(name.into(), channel.clone());
        } else {
            self.cx.edit(caller, request, &()).await?;
        }
        self.update_clients();
        Ok(())
    }

    /// Returns all channels. A cluster-wide channel hides a local one of the same name.
    fn all(&self) -> BTreeMap<String, Channel> {
        let mut all = self.local.lock().clone();
        all.extend(self.cx.settings.watch().borrow().list(SETTINGS_PREFIX));
        all
    }

    fn find_owned(&self, caller: &Caller, name: &str) -> Result<Channel, Error> {
        let channel = self
            .all()
            .remove(name)
            .ok_or_else(|| unknown_channel(name))?;
        if caller.role < Role::Admin && channel.owner != caller.principal.to_string() {
            return Err(Error::Forbidden(format!(
                "the channel {name:?} belongs to {}; create one of your own",
                channel.owner
            )));
        }
        Ok(channel)
    }

    fn update_clients(&self) {
        self.clients.set_channels(|| {
            let all = self.all().into_iter();
            all.map(|(name, channel)| (name, channel.watch)).collect()
        });
    }

    fn view(
        &self,
        name: String,
        Channel {
            owner,
            watch,
            is_local,
        }: Channel,
    ) -> ChannelView {
        let scope = if is_local {
            ChannelScope::Node
        } else {
            ChannelScope::Cluster
        };
        let statistics = self.clients.statistics(&name);
        ChannelView {
            name,
            scope,
            owner,
            watch,
            ..statistics
        }
    }
}

fn check_name(name: &str) -> Result<(), Error> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if name.len() <= NAME_BYTES_MAX
        && name.starts_with(char::is_alphabetic)
        && name.chars().all(is_allowed)
    {
        return Ok(());
    }
    Err(Error::BadRequest(format!(
        "invalid channel name; use up to {NAME_BYTES_MAX} letters, digits, dots, underscores and \
         hyphens, starting with a letter"
    )))
}
