//! Queries over stored events, and the types that all queries of history share.

use crate::{Call, JournalEvent, Route};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// Time limit of a query, which may ask a node, then its replicas, then an external store.
pub const QUERY_TIMEOUT: Duration = Duration::from_mins(1);

/// The stores that a query reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum HistorySource {
    /// The embedded stores, and the external store for what they lack.
    #[default]
    Auto,
    /// Only the nodes' embedded stores and their replicas.
    Embedded,
    /// Only the external store.
    Archive,
    /// Like `embedded`, but without the history that was imported from Prometheus.
    Collected,
}

impl HistorySource {
    /// Returns whether the external store may be read.
    pub fn has_archive(self) -> bool {
        matches!(self, HistorySource::Auto | HistorySource::Archive)
    }
}

/// Asks whether a member that is not running has history that the copies on running nodes lack.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IsOnlyCopy(pub peermon_model::NodeId);

impl Call for IsOnlyCopy {
    type Response = bool;
    const ROUTE: Route = Route::peer("history/is-only-copy")
        .costly()
        .timeout(QUERY_TIMEOUT);
}

/// A node whose own store could not be read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnansweredNode {
    /// The node's name, or `archive` for the external store.
    pub node: String,
    /// The cause.
    pub error: String,
    /// The replicas (or `archive`) that supplied data instead.
    pub covered_by: Vec<String>,
    /// The start and end of each period of the query for which no running node knows what this one did, in Unix seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Vec<f64>>)]
    pub unknown: Vec<[Timestamp; 2]>,
}

impl UnansweredNode {
    /// Returns whether the answer may lack some of its data.
    pub fn is_partial(&self) -> bool {
        self.covered_by.is_empty() || !self.unknown.is_empty()
    }
}

/// A period for which the history lacks samples that a query may select. They were deleted, or could not be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryGap {
    /// The start in Unix seconds, or null if the period includes all earlier times.
    pub from: Option<Timestamp>,
    /// The end in Unix seconds. The history is whole after it.
    pub until: Timestamp,
}

impl HistoryGap {
    /// Returns the shortest period that includes both.
    #[must_use]
    pub fn including(self, other: HistoryGap) -> HistoryGap {
        HistoryGap {
            from: self.from.min(other.from),
            until: self.until.max(other.until),
        }
    }

    /// Like [`HistoryGap::including`], for two answers that may be whole.
    pub fn either(one: Option<HistoryGap>, other: Option<HistoryGap>) -> Option<HistoryGap> {
        one.into_iter().chain(other).reduce(HistoryGap::including)
    }

    /// Returns the sentence that warns a user about an answer.
    pub fn warning(self) -> String {
        format!("{self}, so the result may be incomplete")
    }
}

impl std::fmt::Display for HistoryGap {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let format = |time: Timestamp| {
            let utc = time.to_utc().unwrap_or_default();
            utc.strftime("%F %R UTC").to_string()
        };
        let until = format(self.until + std::time::Duration::from_millis(59_999));
        match self.from.map(format) {
            None => write!(formatter, "the history is whole only since {until}"),
            Some(from) => write!(
                formatter,
                "the history lacks samples between {from} and {until}"
            ),
        }
    }
}

/// Returns stored events. An event that several nodes observed is listed once.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StoredEventsQuery {
    /// A prefix of the kind, such as `member.`.
    pub kind: String,
    /// The nodes that the events concern: a name, node set or group. Defaults to all.
    pub nodes: Option<String>,
    /// The start in Unix seconds, inclusive.
    pub from: Option<Timestamp>,
    /// The end in Unix seconds, exclusive. Defaults to now.
    pub to: Option<Timestamp>,
    /// The length of the range in seconds, instead of `from`. Defaults to one hour.
    pub last: Option<f64>,
    /// Keeps only events whose message or JSON-encoded `data` contains this text.
    pub contains: String,
    /// Returns only the newest events. Defaults to 1,000.
    pub limit: Option<u32>,
    /// Omits `data`, except for its `summary` field.
    pub brief: bool,
    /// The stores to read.
    pub source: HistorySource,
}

impl Call for StoredEventsQuery {
    type Response = StoredEvents;
    const ROUTE: Route = Route::query("history/events").timeout(QUERY_TIMEOUT);
}

/// The result of an event query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StoredEvents {
    /// The events, oldest first.
    pub events: Vec<JournalEvent>,
    /// Whether older events were omitted because of a limit.
    pub truncated: bool,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
}

/// The prefix of the kinds of events that hold job summaries. There can be thousands in a day, so a
/// [`StoredEventsQuery`] returns them only if its `kind` asks for them.
pub const JOB_EVENTS: &str = "job.";

/// Reads about a megabyte of the events in a node's own store, newest first, including its copies
/// of other nodes' events. A node sends this to itself. It fails with `NotFound` if history is off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanEvents {
    /// A prefix of the kind.
    pub kind: String,
    /// The start, inclusive.
    pub from: Timestamp,
    /// The end, exclusive.
    pub to: Timestamp,
}

impl Call for ScanEvents {
    type Response = ScannedEvents;
    const ROUTE: Route = Route::peer("history/scan-events")
        .costly()
        .timeout(QUERY_TIMEOUT);
}

/// The result of [`ScanEvents`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ScannedEvents {
    /// The events. In each, `node` is the node that recorded it.
    pub events: Vec<JournalEvent>,
    /// The `to` of the next page, if there is one. That page can repeat the last events.
    pub next: Option<Timestamp>,
}

/// Estimates how long a node can keep samples, and the disk space and memory that it needs.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SizingQuery {
    /// The node's name or ID. Defaults to the local node.
    pub node: Option<String>,
    /// Series that the node will record beyond its present ones. Each addition can be negative.
    pub added_series: f64,
    /// Further series in its store, which include those in its copies of other nodes.
    pub added_stored_series: f64,
    /// Further samples per second in its store.
    pub added_samples_per_second: f64,
}

impl Call for SizingQuery {
    type Response = Sizing;
    const ROUTE: Route = Route::query("history/sizing");
}

/// What one node needs, if its samples compress as usual.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Sizing {
    /// The live series in its store, with those in its copies of other nodes.
    pub series: u64,
    /// Their samples per second.
    pub samples_per_second: f64,
    /// The option `history.retention.raw`, in seconds.
    pub retention_seconds: f64,
    /// The seconds of samples that will fit, up to that retention.
    pub fitting_seconds: f64,
    /// The option `history.size_max` or its default, or the room in the file system if that is less, in bytes.
    pub disk_limit_bytes: u64,
    /// The value of that option at which all tiers reach their retention.
    pub disk_needed_bytes: u64,
    /// Whether the file system is known to have less room than that.
    pub is_disk_too_small: bool,
    /// The memory limit that the daemon needs, with room to take over from a failed node.
    pub memory_needed_bytes: u64,
    /// Whether it has that much.
    pub has_enough_memory: bool,
}
