//! The daemon as features see it.

use crate::peers::Membership;
use crate::process::clock;
use crate::threads::message::Message;
use crate::threads::shared::Shared;
use peermon_api::gpus::{GpuAllocation, GpuStatus};
use peermon_api::hardware::FaultView;
use peermon_api::workloads::LocalJob;
use peermon_api::{Error, Reply, Route};
use peermon_model::Principal;
use peermon_model::{Extension, Instant, NodeId, Notice, ProcessPrivacy, Samples, Snapshot};
use peermon_runtime::Host;
use peermon_transport::Transport;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Implements [`Host`] with the state that the event loop publishes.
pub(crate) struct DaemonHost {
    pub(crate) shared: Arc<Shared>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) transport: Transport,
    pub(crate) state_dir: PathBuf,
    pub(crate) host_root: PathBuf,
}

impl Host for DaemonHost {
    fn id(&self) -> NodeId {
        self.shared.snapshot.load().me
    }

    fn name(&self) -> String {
        self.shared.status.load().name.clone()
    }

    fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.membership.key().sign(message)
    }

    fn verify(&self, id: NodeId, message: &[u8], signature: &[u8]) -> bool {
        peermon_trust::verify(&id, message, signature)
    }

    fn now(&self) -> Instant {
        clock::now()
    }

    fn table(&self) -> Arc<Snapshot> {
        self.shared.snapshot.load_full()
    }

    fn table_changes(&self) -> watch::Receiver<()> {
        self.shared.features.table_changes.subscribe()
    }

    fn revoked(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.shared.features.revoked.subscribe()
    }

    fn advertise(&self, extension: Extension, value: Option<Vec<u8>>) {
        self.shared.advertise(extension, value);
    }

    fn allocate_gpus(&self, author: NodeId, allocations: &[GpuAllocation], lease: Duration) {
        let expiry = clock::now() + lease;
        self.shared
            .gpus()
            .handle_allocations(author, allocations, expiry);
    }

    fn update_jobs(&self, jobs: &mut dyn FnMut(&[GpuStatus]) -> Vec<LocalJob>) {
        let now = clock::now();
        let mut pool = self.shared.gpus();
        let jobs = jobs(&pool.list(now));
        pool.handle_jobs(now, &jobs);
        self.shared.jobs.set(jobs);
        if !pool.is_empty() {
            // If the mailbox is full, the next tick updates the record.
            self.shared.sender.try_send(Message::ExtensionsChanged);
        }
    }

    fn hardware_faults(&self) -> Vec<FaultView> {
        self.shared.faults.list(&self.name())
    }

    fn samples(&self) -> Option<Arc<Samples>> {
        Some(Arc::clone(&self.shared.samples.load_full()?.0))
    }

    fn slowdown(&self, load: f64) -> u32 {
        self.shared.status.load().budget.sampling_slowdown(load)
    }

    fn process_privacy(&self) -> ProcessPrivacy {
        let Some(config) = self.shared.features.collector_config.load_full() else {
            return ProcessPrivacy::Off;
        };
        let disabled = &config.collect.without_collectors;
        if disabled.iter().any(|name| name == "processes") {
            return ProcessPrivacy::Off;
        }
        config.collect.processes
    }

    fn state_dir(&self) -> PathBuf {
        self.state_dir.clone()
    }

    fn host_root(&self) -> PathBuf {
        self.host_root.clone()
    }

    fn config(&self) -> watch::Receiver<toml::Table> {
        self.shared.features.sections.subscribe()
    }

    fn send(
        &self,
        peer: NodeId,
        client: Option<Principal>,
        route: &Route,
        request: Vec<u8>,
    ) -> Reply {
        let reply = self.transport.send(peer, client, route, request);
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            let explain = |error| mention_black_hole(error, &shared.snapshot.load(), peer);
            reply.await.map_err(explain)
        })
    }
}

/// Adds to a connection error that either node reports an MTU black hole.
fn mention_black_hole(error: Error, table: &Snapshot, peer: NodeId) -> Error {
    let Error::Unavailable(message) = &error else {
        return error;
    };
    let topic = format!("{}mtu", Notice::HEALTH);
    let mut ends = [table.me, peer]
        .into_iter()
        .filter_map(|id| table.node(&id));
    match ends.find(|node| node.record.notices.iter().any(|it| *it.topic == *topic)) {
        Some(node) => Error::Unavailable(format!(
            "{message}. An MTU black hole drops large packets from {}, which is the likely \
             cause; correct the MTU along the route",
            node.record.name
        )),
        None => error,
    }
}
