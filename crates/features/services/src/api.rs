//! The endpoints for services.

use peermon_api::{Call, Role, Route, Subscribe};
use peermon_model::{Labels, Timestamp};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use utoipa::ToSchema;

/// Registers an instance of a service on this node, or renews its lease.
///
/// It fails if the name belongs to another owner, unless the caller is an admin. A name stays with its
/// owner for a week after the last renewal.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RegisterService {
    /// Up to 62 lowercase letters, digits and inner dashes.
    pub name: String,
    /// The port on which the instance listens.
    #[schema(minimum = 1, maximum = 65535)]
    pub port: u16,
    /// Seconds until the lease expires, from 1 to 86,400. Defaults to 30.
    pub ttl_seconds: Option<f64>,
    /// Labels that clients can select by.
    #[serde(default)]
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub labels: Labels,
    /// The HTTP or HTTPS URL of the service's API description.
    pub api_url: Option<String>,
    /// A check that the daemon runs: `tcp`, or an HTTP path such as `/healthz`.
    pub check: Option<String>,
    /// Seconds between checks, from 1 to 86,400. Defaults to 5.
    pub check_interval_seconds: Option<f64>,
    /// The failure of a check that the caller ran. The instance is failing while this is set.
    pub problem: Option<String>,
}

impl Call for RegisterService {
    type Response = ServiceRecord;
    const ROUTE: Route = Route::control("services/register", Role::User);
}

/// Ends the lease of an instance on this node. Only its owner or an administrator may do so.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeregisterService {
    /// The name of the service.
    pub name: String,
    /// The port of the instance.
    #[schema(minimum = 1, maximum = 65535)]
    pub port: u16,
}

impl Call for DeregisterService {
    type Response = ServiceRecord;
    const ROUTE: Route = Route::control("services/deregister", Role::User);
}

/// Frees the name of a service that has no instances. Only its owner or an administrator may do so.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseService {
    /// The name of the service.
    pub name: String,
}

impl Call for ReleaseService {
    type Response = ReleasedService;
    const ROUTE: Route = Route::control("services/release", Role::User);
}

/// A name that any user can now take.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ReleasedService {
    /// The name of the service.
    pub name: String,
    /// The user or token to which it belonged.
    pub owner: String,
}

/// Lists the service instances on all live nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListServices {
    /// Selects one service.
    pub name: Option<String>,
    /// Required labels, as `KEY` or `KEY=VALUE`.
    pub label: Vec<String>,
    /// Omits the instances that are starting or failing.
    pub healthy: bool,
}

impl Call for ListServices {
    type Response = ServiceList;
    const ROUTE: Route = Route::query("services");
}

/// The instances that match a query.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ServiceList {
    /// Sorted by service, then with healthy instances and the least loaded nodes first.
    pub instances: Vec<ServiceInstance>,
    /// Why instances are missing, with one message for each node or summarised zone.
    pub warnings: Vec<String>,
}

/// Streams an `added` event for each current instance, and then every change.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct WatchServices {
    /// Selects one service.
    pub name: Option<String>,
    /// Required labels, as `KEY` or `KEY=VALUE`.
    pub label: Vec<String>,
}

impl Subscribe for WatchServices {
    type Item = ServiceEvent;
    const ROUTE: Route = Route::query("services/watch");
}

/// A change to an instance.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ServiceEvent {
    /// What happened.
    pub event: ServiceChange,
    /// Why the instance was removed.
    pub reason: Option<String>,
    /// The instance, or its last known state if it was removed.
    #[serde(flatten, deserialize_with = "peermon_api::codec::flattened")]
    pub instance: ServiceInstance,
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceChange {
    /// The instance is new to this stream.
    Added,
    /// Its health, labels or address changed.
    Changed,
    /// Its lease ended, or its node is gone.
    Removed,
}

/// Lists instances, including failing ones, for `http_sd_configs` in Prometheus.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DiscoverServices {
    /// Selects one service.
    pub name: Option<String>,
    /// Required labels, as `KEY` or `KEY=VALUE`.
    pub label: Vec<String>,
}

impl Call for DiscoverServices {
    type Response = Vec<ServiceTargetGroup>;
    const ROUTE: Route = Route::query("services/prometheus");
}

/// One instance in the format of Prometheus HTTP service discovery.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ServiceTargetGroup {
    /// The address and port.
    pub targets: Vec<String>,
    /// Labels for relabelling, which start with `__meta_peermon_`.
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub labels: Labels,
}

/// An instance and the node on which it runs.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ServiceInstance {
    /// What the node publishes about the instance.
    #[serde(flatten, deserialize_with = "peermon_api::codec::flattened")]
    pub service: ServiceRecord,
    /// The node's name.
    pub node: String,
    /// The node's ID.
    pub node_id: String,
    /// The node's preferred IP address.
    #[schema(value_type = String)]
    pub address: IpAddr,
    /// The node's one-minute load average per CPU, or null if it is unknown.
    pub load: Option<f64>,
    /// Whether the node is drained.
    pub drained: bool,
}

impl ServiceInstance {
    /// Returns the address to which clients connect.
    pub fn socket_address(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.service.port)
    }
}

/// An instance, as its node publishes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceRecord {
    /// The name of the service.
    pub name: String,
    /// The port on which the instance listens.
    pub port: u16,
    /// The labels of the instance.
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub labels: Labels,
    /// The URL of the service's API description.
    pub api_url: Option<String>,
    /// The user or token that registered the instance.
    pub owner: String,
    /// Whether the owner had the admin role.
    #[serde(default)]
    pub by_admin: bool,
    /// Since when the owner has had the service's name, in Unix seconds.
    pub owned_since: Option<Timestamp>,
    /// The result of its checks.
    pub health: ServiceHealth,
    /// Why it is failing.
    pub problem: Option<String>,
}

/// The result of an instance's checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceHealth {
    /// Its checks pass, or it has none.
    Healthy,
    /// Its first check has not finished.
    Starting,
    /// A check failed.
    Failing,
}

impl ServiceHealth {
    /// Returns the name that is used in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            ServiceHealth::Healthy => "healthy",
            ServiceHealth::Starting => "starting",
            ServiceHealth::Failing => "failing",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::codec::decode_item;

    #[test]
    fn change_of_a_later_version_does_not_end_the_stream() {
        let item = br#"{"event": "moved", "name": "api", "port": 80, "labels": {}, "owner": "ada",
            "health": "healthy", "node": "a", "node_id": "1", "address": "10.0.0.1",
            "drained": false}"#;

        let change = decode_item::<WatchServices>(item).expect("a valid event");
        assert_eq!(change.event, ServiceChange::Changed);
        assert_eq!(change.instance.service.name, "api");
    }
}
