//! Endpoints for API clients, in addition to those in [`peermon_api::history`].

use peermon_api::history::{HistoryGap, HistorySource, QUERY_TIMEOUT, UnansweredNode};
use peermon_api::{Call, ProcessesResponse, Role, Route};
use peermon_model::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

pub use peermon_why::api::{Explanation, Period, ProgramUsage, Resource, ResourceReport, WhyQuery};

/// The field in a stored event's data that names the node that recorded it, if that is not the
/// node that it concerns.
pub const REPORTED_BY: &str = "reported_by";
/// The field in a stored event's data that names the node whose replica supplied it.
pub const COPY_FROM: &str = "copy_from";

/// Lists the names of the metrics in this node's store, including its replicas.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StoredMetricsQuery {}

impl Call for StoredMetricsQuery {
    type Response = Vec<String>;
    const ROUTE: Route = Route::query("history/metrics");
}

/// Says how far back the history of a node reaches, and which nodes have a copy of it. There is an
/// entry for each ID that the name has had, the present one first.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StoredCopiesQuery {
    /// The node's name or ID. It can be down. Defaults to the local node.
    pub node: Option<String>,
}

impl Call for StoredCopiesQuery {
    type Response = Vec<peermon_api::CopiesView>;
    const ROUTE: Route = Route::query("history/copies").timeout(QUERY_TIMEOUT);
}

/// Describes what a node has recorded, which is what [`DeleteHistory`] would delete. There is an entry for each ID
/// that the name has had.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecordedHistoryQuery {
    /// A name, or at least 4 digits of an ID. The node can be removed or revoked.
    pub node: String,
}

impl Call for RecordedHistoryQuery {
    type Response = Vec<RecordedHistory>;
    const ROUTE: Route = Route::query("history/recorded").timeout(QUERY_TIMEOUT);
}

/// What one installation of a node has recorded. That includes its host series, events and process lists, the series
/// that were pushed to it, and the results of the rules that it evaluated.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RecordedHistory {
    /// The node's ID, in hexadecimal.
    #[schema(value_type = String)]
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Whether it is running.
    pub is_running: bool,
    /// The time of the oldest data, in Unix seconds.
    pub since: Timestamp,
    /// The time of the newest data, in Unix seconds.
    pub until: Timestamp,
    /// The size of the largest copy, in bytes.
    pub bytes: u64,
    /// The number of targets of each job that it has scraped or imported.
    pub jobs: BTreeMap<String, u32>,
    /// The number of servers whose history was imported on it.
    pub imports: u32,
}

/// Deletes everything that some nodes have recorded, from all other nodes. This cannot be undone.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteHistory {
    /// Their IDs, in hexadecimal. Each must be revoked, or not running.
    #[schema(value_type = Vec<String>)]
    pub nodes: Vec<NodeId>,
}

impl Call for DeleteHistory {
    type Response = ();
    const ROUTE: Route = Route::control("history/delete", Role::Admin);
}

/// Returns a node's top processes and users at a past time, or the last ones recorded before it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StoredProcessesQuery {
    /// The node's name or ID. Defaults to the local node.
    pub node: Option<String>,
    /// Unix seconds.
    pub at: Timestamp,
}

impl Call for StoredProcessesQuery {
    type Response = StoredProcesses;
    const ROUTE: Route = Route::query("history/processes").timeout(QUERY_TIMEOUT);
}

/// A recorded list of processes and users.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StoredProcesses {
    /// When the list was recorded, in Unix seconds.
    pub time: Timestamp,
    /// The list.
    #[serde(flatten, deserialize_with = "peermon_api::codec::flattened")]
    pub usage: ProcessesResponse,
}

/// Runs a read-only SQLite statement over the tables `samples`, `nodes` and `events`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SqlQuery {
    /// One `SELECT` statement.
    pub sql: String,
    /// Restricts `samples` and `events` to a node, node set or group.
    pub nodes: Option<String>,
    /// The time limit in seconds: 10 by default, and at most 50.
    pub timeout: Option<f64>,
    /// The stores to read.
    pub source: HistorySource,
}

impl Call for SqlQuery {
    type Response = SqlResponse;
    const ROUTE: Route = Route::query("sql").timeout(QUERY_TIMEOUT);
}

/// The result of a SQL statement.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SqlResponse {
    /// The column names.
    pub columns: Vec<String>,
    /// One value per column in each row. Infinities are the strings `+Inf` and `-Inf`.
    pub rows: Vec<Vec<serde_json::Value>>,
    /// Always false. A statement that needs more events than one read holds fails.
    pub events_truncated: bool,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
    /// Other reasons why the result may be incomplete.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Summarises availability and utilisation by node, and usage by user.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct UsageReportQuery {
    /// A node name, node set or group. Defaults to all nodes.
    pub nodes: Option<String>,
    /// The start in Unix seconds.
    pub from: Option<Timestamp>,
    /// The end in Unix seconds. Defaults to now.
    pub to: Option<Timestamp>,
    /// The length of the range in seconds, instead of `from`. Defaults to one hour.
    pub last: Option<f64>,
    /// The stores to read.
    pub source: HistorySource,
}

impl Call for UsageReportQuery {
    type Response = UsageReport;
    const ROUTE: Route = Route::query("history/report").timeout(QUERY_TIMEOUT);
}

/// Availability and usage over a period.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UsageReport {
    /// The start in Unix seconds.
    pub from: Timestamp,
    /// The end in Unix seconds.
    pub to: Timestamp,
    /// The nodes, sorted by name.
    pub nodes: Vec<NodeUtilisation>,
    /// The users, highest CPU time first.
    pub users: Vec<UserTotals>,
    /// The users who held GPUs, with the longest idle time first.
    #[serde(default)]
    pub gpu_users: Vec<GpuUserTotals>,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
    /// The period for which the history lacks samples, if the answer reaches into one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<HistoryGap>,
}

/// One node in a usage report. Utilisation is a ratio from 0 to 1, or null if unknown.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeUtilisation {
    /// The node's name.
    pub node: String,
    /// The part of the period since the node's history began, in seconds.
    pub observed_seconds: f64,
    /// The part of that time in which its daemon is known to have run, in seconds.
    pub running_seconds: f64,
    /// The part for which no running node has its history, in seconds. The other figures leave it out.
    pub unknown_seconds: f64,
    /// The share of the observed time in which its daemon was running, or null if more than 1% is unknown.
    pub availability: Option<f64>,
    /// Mean CPU utilisation.
    pub cpu_mean: Option<f64>,
    /// Peak CPU utilisation.
    pub cpu_max: Option<f64>,
    /// Mean memory utilisation.
    pub memory_mean: Option<f64>,
    /// Peak memory utilisation.
    pub memory_max: Option<f64>,
    /// Mean GPU utilisation.
    pub gpu_mean: Option<f64>,
}

/// The GPUs of one user in a usage report.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct GpuUserTotals {
    /// The user's name, or `(unknown)`.
    pub user: String,
    /// The time for which the user held GPUs, in seconds, summed over the GPUs.
    pub held_seconds: f64,
    /// The part of that time in which they were idle.
    pub idle_seconds: f64,
    /// The energy that they took in that time, in joules.
    pub energy: Option<f64>,
    /// The mean fraction of their multiprocessors that had work, where the driver reports it.
    pub sm_active: Option<f64>,
}

/// One user in a usage report.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UserTotals {
    /// The user's name.
    pub user: String,
    /// CPU time on all nodes, in seconds.
    pub cpu_seconds: f64,
    /// The highest resident memory on one node, in bytes.
    pub memory_max: f64,
    /// The number of nodes on which the user ran processes.
    pub nodes: u32,
}
