//! What the agent provides to features.

use peermon_api::gpus::{GpuAllocation, GpuStatus};
use peermon_api::hardware::FaultView;
use peermon_api::workloads::LocalJob;
use peermon_api::{Reply, Route};
use peermon_model::Principal;
use peermon_model::{Extension, Instant, NodeId, ProcessPrivacy, Samples, Snapshot};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The node on which features run. No method blocks.
pub trait Host: Send + Sync {
    /// Returns the node's ID.
    fn id(&self) -> NodeId;

    /// Returns the node's name.
    fn name(&self) -> String;

    /// Signs `message` with the node's key. It must start with a text that names its purpose.
    fn sign(&self, message: &[u8]) -> [u8; 64];

    /// Returns whether the node `id` has signed `message`.
    fn verify(&self, id: NodeId, message: &[u8], signature: &[u8]) -> bool;

    /// Returns the monotonic time used in snapshots.
    fn now(&self) -> Instant;

    /// Returns the cluster table, which is at most about one period old.
    fn table(&self) -> Arc<Snapshot>;

    /// Returns a receiver that is notified after a member's state or record changes in the table.
    fn table_changes(&self) -> watch::Receiver<()>;

    /// Returns the revoked nodes and notifications of changes. The set is complete when features
    /// start. A feature deletes whatever it has stored on behalf of these nodes.
    fn revoked(&self) -> watch::Receiver<BTreeSet<NodeId>>;

    /// Sets or removes an extension of this node's record. Each change is gossiped to all nodes.
    fn advertise(&self, extension: Extension, value: Option<Vec<u8>>);

    /// Replaces the GPUs that a batch scheduler has allocated on this node, as `author` reports
    /// them. They are held for `lease`, or until the author is revoked.
    fn allocate_gpus(&self, author: NodeId, allocations: &[GpuAllocation], lease: Duration);

    /// Replaces the jobs of `peermon run` that this node measures, and whose GPUs it shows as held.
    ///
    /// `jobs` is called once, with the node's GPUs. No claim can take one of them until it has returned.
    fn update_jobs(&self, jobs: &mut dyn FnMut(&[GpuStatus]) -> Vec<LocalJob>);

    /// Returns the latest collection round, which includes the top processes, without making
    /// collectors run more often.
    fn samples(&self) -> Option<Arc<Samples>>;

    /// Returns the hardware faults of this node, most severe first.
    fn hardware_faults(&self) -> Vec<FaultView>;

    /// Returns the factor, at least 1, by which the CPU budget lengthens the interval of sampling
    /// that needs `load` of one CPU at its full rate.
    fn slowdown(&self, load: f64) -> u32;

    /// Returns the configured level of detail for processes.
    fn process_privacy(&self) -> ProcessPrivacy;

    /// Returns the state directory.
    fn state_dir(&self) -> PathBuf;

    /// Returns the root of the monitored host's file system, normally `/`.
    fn host_root(&self) -> PathBuf;

    /// Returns the validated feature sections of the local configuration, updated on reload.
    fn config(&self) -> watch::Receiver<toml::Table>;

    /// Sends an encoded request to another member, on behalf of `client` if there is one. Connection
    /// errors name the node and port.
    fn send(
        &self,
        peer: NodeId,
        client: Option<Principal>,
        route: &Route,
        request: Vec<u8>,
    ) -> Reply;
}
