//! The interface between the daemon and its frontends.
//!
//! Every request is an endpoint: a type that implements [`Call`] or [`Subscribe`], and is served on
//! behalf of a [`Caller`]. A client sends them over a [`Connection`]. Inside the daemon, handlers
//! and frontends read its state through [`Local`].
//!
//! The doc comments of the serialisable types also appear in the OpenAPI document.

mod alerts;
pub mod archive;
mod caller;
pub mod channels;
pub mod chart;
mod claims;
pub mod codec;
pub mod compare;
mod devices;
pub mod diagnostics;
mod discovery;
pub mod doctor;
mod endpoint;
mod error;
mod events;
pub mod files;
pub mod gpus;
pub mod hardware;
mod health;
pub mod history;
pub mod job_message;
mod journal;
pub mod kernel_log;
mod known;
mod limited;
mod live;
pub mod packed;
pub mod problems;
mod processes;
pub mod prometheus;
pub mod query;
mod report;
pub mod select;
mod series;
pub mod signing;
mod socket;
mod stable_choice;
pub mod statement;
pub mod thresholds;
mod types;
mod view;
pub mod workloads;

pub use alerts::{Alert, AlertEvidence, AlertList, AlertSeverity, AlertState, ListAlerts};
pub use caller::{Authenticate, Caller, Role};
pub use claims::{CancelClaim, ChooseRequest, ClaimRequest, ClaimTerms, ListClaims};
pub use devices::*;
pub use discovery::{
    ChooseAddress, ChosenAddress, ListScrapeTargets, ScrapeTarget, VerifiedAddress, VerifyAddress,
    scrape_targets,
};
pub use endpoint::*;
pub use error::Error;
pub use events::{Event, EventSink, EventStream, WatchEvents};
pub use health::{HealthResponse, PeerHealthView, ProbeView, Reachability, ReasonView};
pub use journal::JournalEvent;
pub use live::{LiveNode, LiveQuery, LiveReader, LiveRow, LiveUpdate};
pub use peermon_model::Aggregation;
pub use processes::*;
pub use report::*;
pub use series::{Series, SeriesQuery, SeriesResponse, SeriesSummary};
pub use socket::{
    LOCAL_PARENT, SYSTEM_SOCKET, local_directory, local_socket, user_socket, user_state,
};
pub use stable_choice::choose_stably;
pub use types::*;
pub use view::{claims, find_node, list_nodes, select_nodes, zones};

use peermon_model::{Point, SeriesId};
use std::borrow::Cow;

/// Lists and ranks the nodes inside the daemon, without encoding them.
pub trait ClusterTable: Send + Sync {
    /// Returns the nodes that match `query`, sorted by name and then ID unless `query.order` is
    /// set.
    fn nodes(&self, query: &NodesQuery) -> Result<Vec<NodeView>, Error>;

    /// Ranks the eligible nodes for a job, best first.
    fn best(&self, query: &BestQuery) -> Result<BestResponse, Error>;
}

/// The daemon's state, from which it answers `/metrics` and the endpoints about the cluster table.
///
/// No method waits for the gossip thread, a disk or another node.
pub trait Local: ClusterTable {
    /// Looks up a node by name, full ID, or an ID prefix of at least 4 digits.
    fn node(&self, name_or_id: &str) -> Result<NodeView, Error>;

    /// Returns all zones: the local zone first, then the others by name.
    fn zones(&self) -> Result<Vec<ZoneView>, Error>;

    /// Returns the recent history of vitals, resampled to evenly spaced points.
    fn series(&self, query: &SeriesQuery) -> Result<SeriesResponse, Error>;

    /// Returns the daemon's status, resource usage and counters.
    fn status(&self) -> Result<Status, Error>;

    /// Subscribes to membership and record changes.
    fn events(&self) -> Result<EventStream, Error>;

    /// Returns all active claims in the cluster.
    fn claims(&self) -> Result<Vec<ClaimView>, Error>;

    /// Returns the latest sample of every series on this node, sorted by key. This counts as
    /// demand for the collectors that only run while their metrics are read.
    fn latest(&self) -> Vec<Point>;

    /// Returns the description of a series, or `None` if it has ended.
    fn help(&self, series: SeriesId) -> Option<Cow<'static, str>>;

    /// Reports that a response of `/metrics` could not show `count` series as they are. The
    /// `example` describes one of them.
    fn report_collisions(&self, count: usize, example: &str);

    /// Returns the changes to the node table since the last call with this `reader`.
    fn live(&self, reader: &mut LiveReader, query: &LiveQuery) -> Result<LiveUpdate, Error>;

    /// Checks that the first samples and the node table are available. The error says what is
    /// missing.
    fn ready(&self) -> Result<(), String>;
}
