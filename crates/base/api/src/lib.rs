//! The [`Service`] trait and its request and response types.
//!
//! Every frontend (HTTP, DNS, command line, terminal UI) depends only on [`Service`]. The daemon
//! implements it on top of cluster snapshots, so only [`Service::node_report`] waits for another
//! node. The client implements it over a socket.
//!
//! The doc comments of the serialisable types also appear in the OpenAPI document.

pub mod archive;
mod caller;
mod claims;
mod devices;
mod endpoint;
mod events;
pub mod files;
mod health;
pub mod history;
mod journal;
mod live;
mod processes;
mod report;
mod series;
mod socket;
mod types;
mod view;

pub use caller::{Caller, Identity, Role};
pub use claims::{ChooseRequest, ClaimRequest, ClaimTerms, ClaimView, claims};
pub use devices::*;
pub use endpoint::*;
pub use events::{Event, EventSink, EventStream, NextEvent};
pub use health::{HealthResponse, PeerHealthView, ProbeView, Reachability, ReasonView};
pub use journal::JournalEvent;
pub use live::{LiveNode, LiveQuery, LiveReader, LiveRow, LiveUpdate};
pub use processes::*;
pub use report::{Report, ReportFuture, ReportKind, report};
pub use series::{Aggregation, Series, SeriesQuery, SeriesResponse, SeriesSummary};
pub use socket::{SYSTEM_SOCKET, user_socket};
pub use types::*;
pub use view::{find_node, list_nodes, select_nodes, zones};

use peermon_model::{Registry, Samples};
use std::sync::Arc;
use std::time::Duration;

/// Queries and commands that a node serves from its local view of the cluster.
///
/// Methods with a default implementation need a running daemon. Unless stated otherwise, the
/// default returns [`Error::Unavailable`].
pub trait Service: Send + Sync {
    /// Returns the nodes that match `query`, sorted by name and then ID unless `query.order` is
    /// set.
    fn nodes(&self, query: &NodesQuery) -> Result<Vec<NodeView>, Error>;

    /// Looks up a node by name, full ID, or an ID prefix of at least 4 digits.
    fn node(&self, name_or_id: &str) -> Result<NodeView, Error>;

    /// Ranks the eligible nodes for a job, best first.
    fn best(&self, query: &BestQuery) -> Result<BestResponse, Error>;

    /// Returns the results of this node's self-probes and peer probes.
    fn health(&self) -> Result<HealthResponse, Error> {
        Err(Error::Unavailable(
            "health probes are not available here; connect to a running daemon".into(),
        ))
    }

    /// Returns the processes and users that use the most resources on this host.
    fn processes(&self) -> Result<ProcessesResponse, Error> {
        Err(Error::Unavailable(
            "process statistics are not available here; connect to a running daemon".into(),
        ))
    }

    /// Returns statistics for each CPU, disk, file system and network interface of this host.
    fn devices(&self) -> Result<DeviceStats, Error> {
        Err(Error::Unavailable(
            "device statistics are not available here; connect to a running daemon".into(),
        ))
    }

    /// Returns a report from any node as JSON, blocking for up to 4 s. [`report()`] decodes it.
    ///
    /// # Errors
    ///
    /// Fails like [`Service::node`], or with [`Error::Unavailable`] if the node is down or cannot
    /// be reached over TCP.
    fn node_report(&self, name_or_id: &str, kind: ReportKind) -> Result<Vec<u8>, Error>;

    /// Returns all zones: the local zone first, then the others by name.
    fn zones(&self) -> Result<Vec<ZoneView>, Error>;

    /// Returns the recent history of vitals, resampled to evenly spaced points.
    fn series(&self, _: &SeriesQuery) -> Result<SeriesResponse, Error> {
        Err(Error::Unavailable(
            "history is not available here; connect to a running daemon".into(),
        ))
    }

    /// Returns the daemon's status, resource usage and counters.
    fn status(&self) -> Result<Status, Error>;

    /// Subscribes to membership and record changes.
    fn events(&self) -> Result<EventStream, Error>;

    /// Creates a token that lets another machine join. The token contains the cluster key.
    fn invite(&self) -> Result<Invitation, Error>;

    /// Joins the cluster named by a token, or contacts more seed addresses in the current cluster.
    fn join(&self, request: &JoinRequest) -> Result<JoinResponse, Error>;

    /// Lists the cluster keys, without their secrets.
    fn keys(&self) -> Result<Vec<KeyView>, Error>;

    /// Generates a new cluster key and starts rotating the cluster to it.
    fn rotate_key(&self) -> Result<Vec<KeyView>, Error>;

    /// Publishes, renews or withdraws a notice, and returns this node's current notices.
    fn announce(&self, announcement: &Announcement) -> Result<Vec<NoticeView>, Error>;

    /// Returns all active claims in the cluster. The default is an empty list.
    fn claims(&self) -> Result<Vec<ClaimView>, Error> {
        Ok(Vec::new())
    }

    /// Creates a claim, or renews one that was created through this daemon.
    fn claim(&self, _: &ClaimRequest) -> Result<ClaimView, Error> {
        claims_unavailable()
    }

    /// Cancels a claim that was created through this daemon, and returns it.
    fn cancel_claim(&self, _number: u16) -> Result<ClaimView, Error> {
        claims_unavailable()
    }

    /// Selects the best nodes for a job and claims them in one step.
    fn choose(&self, _: &ChooseRequest) -> Result<BestResponse, Error> {
        claims_unavailable()
    }
}

fn claims_unavailable<T>() -> Result<T, Error> {
    Err(Error::Unavailable(
        "claims are not available here; connect to a running daemon".into(),
    ))
}

/// Extends [`Service`] with data that is only available inside the daemon process.
pub trait Local: Service {
    /// Returns this host's latest samples and their age, or `None` before the first collection.
    fn samples(&self) -> Option<(Arc<Samples>, Duration)>;

    /// Like [`Service::node_report`], but waits without occupying a thread.
    fn node_report_async(&self, name_or_id: &str, kind: ReportKind) -> ReportFuture;

    /// Returns the registry of all known metrics.
    fn registry(&self) -> &Registry;

    /// Returns the changes to the node table since the last call with this `reader`.
    fn live(&self, _reader: &mut LiveReader, _: &LiveQuery) -> Result<LiveUpdate, Error> {
        Err(Error::Unavailable(
            "live updates are not available here; connect to a running daemon".into(),
        ))
    }

    /// Checks that the first samples and the node table are available. The error says what is
    /// missing.
    fn ready(&self) -> Result<(), String>;
}
