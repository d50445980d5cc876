//! Signed updates of the daemon, with a canary and rollback.
//!
//! A rollout is a cluster setting that names a release and lists the nodes in order. Each node
//! advertises its progress in its record, and starts when the batches before it have finished, so
//! no node coordinates the others. A node fetches the release from its peers, stores it in the
//! state directory and restarts. [`launch()`] then tries the release and decides what to run.

pub mod api;
mod apply;
mod check;
mod config;
mod download;
mod executable;
mod health;
mod installer;
mod launch;
mod release;
mod rollout;
mod status;
mod store;

pub use launch::{Launch, launch, restart, restart_requested, trial_parent};

use config::Config;
use parking_lot::Mutex;
use peermon_runtime::{Context, Feature};
use std::sync::Arc;

/// Signed updates.
pub const FEATURE: Feature = Feature {
    name: "updates",
    options: &[Config::OPTIONS],
    start,
};

/// The state that the endpoints and tasks share.
struct Updater {
    cx: Context,
    store: store::Store,
    /// The version that this process runs.
    version: semver::Version,
    /// Why this node gave up on a rollout.
    failure: Mutex<Option<store::Failure>>,
    /// The newest release that the periodic check has verified.
    available: Mutex<Option<semver::Version>>,
    /// Held while a release is received through the API or from a URL.
    receiving: tokio::sync::Mutex<()>,
}

impl Updater {
    fn config(&self) -> Config {
        self.cx.config(config::KEY)
    }
}

fn start(cx: &Context) {
    let updater = Arc::new(Updater {
        cx: cx.clone(),
        store: store::Store::new(&cx.host.state_dir()),
        version: launch::running_version(),
        failure: Mutex::default(),
        available: Mutex::default(),
        receiving: tokio::sync::Mutex::default(),
    });
    apply::start(&updater);
    status::start(&updater);
    health::start(&updater);
    installer::start(&updater);
    cx.supervise("update check", &updater, check::run);
}
