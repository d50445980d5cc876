//! Reports: details of one node that gossip does not carry, fetched from that node on demand.

use crate::{
    Call, Connection, DeviceStats, Error, HealthResponse, Message, ProcessesResponse, Route,
    Status, codec,
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// Returns a report from `node`, or from the local node if `node` is `None`.
///
/// # Errors
///
/// Fails like [`crate::Service::node`], or with [`Error::Unavailable`] if the node is down or
/// cannot be reached over TCP within a few seconds.
pub fn report<T: Report>(daemon: &dyn Connection, node: Option<&str>) -> Result<T, Error> {
    let route = &ReportRequest::ROUTE;
    let request = ReportRequest {
        kind: T::KIND,
        node: node.map(Into::into),
    };
    let response = daemon.send(route, codec::encode_request(route, &request)?)?;
    codec::decode_response(route, &response)
}

/// Fetches the processes, devices, health or status of any node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportRequest {
    /// The report to fetch.
    pub kind: ReportKind,
    /// Name or ID of the node. Defaults to the local node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

impl Call for ReportRequest {
    type Response = ReportJson;
    const ROUTE: Route = Route::query("report");
}

/// A report of the requested kind, exactly as its node sent it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(value_type = Object)]
pub struct ReportJson(pub Box<RawValue>);

/// A response type that can be requested from any node.
pub trait Report: Message {
    /// Identifies the report in requests.
    const KIND: ReportKind;
}

/// The kinds of report. Peers exchange the position in this list, so add new kinds at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReportKind {
    /// The processes and users that use the most resources.
    Processes,
    /// Statistics for each CPU, disk, file system, network interface and GPU.
    Devices,
    /// The results of self-probes and peer probes.
    Health,
    /// The daemon's status.
    Status,
}

impl Report for ProcessesResponse {
    const KIND: ReportKind = ReportKind::Processes;
}

impl Report for DeviceStats {
    const KIND: ReportKind = ReportKind::Devices;
}

impl Report for HealthResponse {
    const KIND: ReportKind = ReportKind::Health;
}

impl Report for Status {
    const KIND: ReportKind = ReportKind::Status;
}
