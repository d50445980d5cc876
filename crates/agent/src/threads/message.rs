use crate::config::{Config, ConfigError};
use crate::net::resolve::ResolvedSeed;
use crate::state::{Job, StateError};
use peermon_admin::ConfigOverrides;
use peermon_admin::api::ConfigValue;
use peermon_api::{self as api, NoticeView};
use peermon_model::{Facts, Instant, NodeId, Notice, Samples};
use peermon_node::claims::ClaimOperation;
use peermon_trust as trust;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::sync::oneshot;

/// Capacity of the event loop's mailbox. API requests are rejected while it is full.
pub(crate) const MAILBOX_CAPACITY: usize = 128;
/// Timeout for requests to the event loop, which normally replies within milliseconds.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// A worker's result or a request, sent to the event loop by another thread.
#[derive(Debug)]
pub(crate) enum Message {
    /// The collectors finished a round at this time.
    Samples(Samples, Instant),
    /// The collectors gathered the host's facts.
    Facts(Facts),
    /// A seed's host name was resolved.
    SeedResolved(ResolvedSeed),
    /// A write to the state directory failed.
    StoreFailed(StateError),
    /// An HTTP probe of a peer finished, with the fault if it failed.
    HttpProbed(NodeId, Option<peermon_model::PeerFault>),
    /// A feature changed the extensions of the local record.
    ExtensionsChanged,
    /// The order of some member's addresses has changed.
    AddressesChosen,
    /// The features have finished their work during a clean stop.
    FeaturesFinished,
    /// The features have saved their state during a clean stop.
    FeaturesStopped,
    /// A reload has finished reading the configuration.
    ConfigLoaded(Result<Box<LoadedConfig>, ReloadError>),

    /// Requests the local health report.
    Health(Reply<Result<api::HealthResponse, api::Error>>),
    /// A request from cluster administration.
    Admin(AdminRequest),
    /// A new node key has been stored.
    NodeKey(trust::NodeKey),
    /// Publishes a notice for the duration of `lease`.
    Announce {
        notice: Notice,
        lease: Duration,
        reply: Reply<Result<Vec<NoticeView>, api::Error>>,
    },
    /// Modifies claims. Replies with the claim numbers once a snapshot includes the change.
    Claim(ClaimOperation, Reply<Result<Vec<u16>, api::Error>>),
    /// Publishes a snapshot with all known claims.
    PublishSnapshot(Reply<Result<(), api::Error>>),
    /// Reloads the configuration.
    Reload(Reply<Result<(), ReloadError>>),
    /// The API is ready for requests.
    Serving,
    /// Stops the daemon. If `leave` is set, notifies the cluster first.
    Stop { leave: bool },
}

/// A request from cluster administration.
pub(crate) enum AdminRequest {
    /// The policy or the drains have changed.
    Refresh,
    Contact(Vec<SocketAddr>, oneshot::Sender<()>),
    /// Runs a job on the state thread.
    Store(Job),
    SetConfig(ConfigOverrides, oneshot::Sender<()>),
    GetConfig(oneshot::Sender<Vec<ConfigValue>>),
    GetForgetAfter(oneshot::Sender<std::time::Duration>),
}

impl std::fmt::Debug for AdminRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdminRequest").finish_non_exhaustive()
    }
}

/// A configuration that has been read for a reload.
pub(crate) struct LoadedConfig {
    pub(crate) config: Config,
    /// The configuration without cluster overrides.
    pub(crate) local: Config,
    pub(crate) values: Vec<ConfigValue>,
    /// New collectors, if their options have changed.
    pub(crate) source: Option<Box<dyn peermon_collector::Source>>,
}

impl std::fmt::Debug for LoadedConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LoadedConfig").finish_non_exhaustive()
    }
}

/// The sending half of a reply channel.
pub(crate) type Reply<T> = mpsc::Sender<T>;

/// Creates a channel for a single reply.
pub(crate) fn reply_channel<T>() -> (Reply<T>, mpsc::Receiver<T>) {
    mpsc::channel(1)
}

/// Blocks for up to [`REPLY_TIMEOUT`] until the reply arrives.
pub(crate) fn wait_for_reply<T>(mut reply: mpsc::Receiver<T>) -> Option<T> {
    peermon_platform::thread::block_on_within(REPLY_TIMEOUT, reply.recv())?
}

/// An error reloading the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// The new configuration is invalid. The current one remains in use.
    #[error("{0}")]
    Config(#[from] ConfigError),
    /// The new collectors cannot be set up. The current ones keep running.
    #[error("{0}")]
    Source(#[from] crate::sampling::collect::SourceError),

    /// The host has run out of threads.
    #[error("cannot start a thread to read the configuration: {0}")]
    Thread(std::io::Error),
    /// A bug. The current configuration remains in use.
    #[error("the reload {0}")]
    Panicked(#[from] peermon_runtime::panic::Panicked),
    /// The event loop did not reply.
    #[error("the daemon is not responding; it may be shutting down")]
    NoResponse,
}
