//! Cluster settings, membership, drains and run-time configuration.
//!
//! Unlike other features, this one is started by the agent: its [`Store`] provides the settings of
//! every [`Context`], and it controls gossip through the [`Agent`] trait.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod agent;
pub mod api;
mod config;
mod drain;
mod former_labels;
mod invitations;
mod join;
mod members;
mod people;
mod policy;
mod refusals;
mod secrets;
mod settings;
mod signing;
mod state;
mod store;
mod sync;
mod unassigned;
mod upkeep;
mod work;

pub use agent::{Agent, ConfigOverrides, Drains};
pub use policy::Policy;
pub use state::{Receipt, State};
pub use store::Store;

use peermon_api::Error;
use peermon_platform::random;
use peermon_runtime::{Context, NodeSelector, Selection};
use peermon_settings::Token;
use std::sync::Arc;

/// The state of this crate's handlers and tasks.
#[derive(Clone)]
struct Admin {
    cx: Context,
    store: Arc<Store>,
    agent: Arc<dyn Agent>,
}

impl Admin {
    /// Resolves a node set. A name that is not in the table is an error, since it may be a typo.
    fn known(&self, nodes: &str) -> Result<Selection, Error> {
        let selector = nodes.parse::<NodeSelector>()?;
        let table = self.cx.host.table();
        selector.require(&table)?;
        let selection = selector.selection(&table);
        if let Some(name) = selection
            .names
            .iter()
            .find(|name| selection.refs.id(name).is_none())
        {
            return Err(Error::NotFound(format!(
                "no node is named {name:?}; see `peermon nodes --all`"
            )));
        }
        Ok(selection)
    }
}

/// Registers the endpoints and starts replication. `token` is an invitation that was saved while
/// the daemon was stopped.
pub fn start(cx: &Context, store: Arc<Store>, token: Option<Token>) {
    cx.supervise(
        "settings store",
        &(Arc::clone(&store), cx.clone()),
        |(store, cx)| store.keep_saved(cx),
    );
    store.host.get_or_init(|| Arc::downgrade(&cx.host));
    let admin = Admin {
        cx: cx.clone(),
        agent: store.agent(),
        store,
    };

    config::start(&admin);
    drain::start(&admin);
    invitations::start(&admin);
    join::start(&admin, token);
    members::start(&admin);
    people::start(&admin);
    secrets::start(&admin);
    settings::start(&admin);
    signing::start(&admin);
    sync::start(&admin);
    unassigned::start(&admin);
    upkeep::start(&admin);

    cx.on_shutdown(async move {
        if let Err(error) = admin.store.save().await {
            tracing::warn!(%error, "cannot store the cluster settings");
        }
    });
}
