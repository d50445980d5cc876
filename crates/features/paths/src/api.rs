//! The requests and responses of path tests.

use peermon_api::{Call, Role, Route, Subscribe};
use peermon_diagnosis::{Report, Verdict};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use utoipa::ToSchema;

/// For requests that wait for other nodes.
const TIMEOUT: Duration = Duration::from_secs(40);

/// Tests and diagnoses the path between two hosts. Closing the stream cancels the test.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[serde(default)]
pub struct RunPathTest {
    /// A node's name, or one of its addresses to test that network.
    pub a: String,
    /// Another node. Admins may also give `iperf3://HOST[:PORT]` or `stamp://HOST[:PORT]`.
    pub b: String,
    /// Shortens the test, and omits parallel streams and two-way TCP.
    pub quick: bool,
    /// 4 or 6. Defaults to the version of the address that A chooses for B.
    pub ip_version: Option<u8>,
    /// The length of each single-stream transfer.
    pub duration_seconds: Option<f64>,
    /// Parallel streams, up to 16. Defaults to 4.
    pub streams: Option<u32>,
    /// The highest rate to send.
    pub cap_bits_per_second: Option<f64>,
    /// Adds a UDP sub-test at this rate.
    pub udp_bits_per_second: Option<f64>,
    /// Warns if throughput is below 80% of this.
    pub expected_bits_per_second: Option<f64>,
    /// Also measures both disks.
    pub disk: bool,
}

impl Subscribe for RunPathTest {
    type Item = PathEvent;
    const ROUTE: Route = Route::control("paths/run", Role::User).timeout(TIMEOUT);
    const SKIPS_UNKNOWN_ITEMS: bool = true;
}

/// An event of a running path test.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PathEvent {
    /// A sub-test has started.
    Progress {
        /// Finished sub-tests.
        done: usize,
        /// All sub-tests.
        total: usize,
        /// What is being measured.
        step: String,
    },
    /// The result, which is the last event.
    Report(Box<Report>),
}

/// Lists stored path tests, newest first.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[serde(default)]
pub struct ListPathTests {
    /// Keeps the tests that involve all of these hosts.
    pub host: Vec<String>,
    /// The number of tests. Defaults to 50.
    pub limit: Option<usize>,
}

impl Call for ListPathTests {
    type Response = PathTests;
    const ROUTE: Route = Route::query("paths").timeout(TIMEOUT);
}

/// Stored path tests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct PathTests {
    /// The tests, newest first.
    pub tests: Vec<PathTestSummary>,
    /// Why some tests may be missing.
    pub warning: Option<String>,
}

/// The main results of a path test.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct PathTestSummary {
    /// The test ID.
    pub id: String,
    /// When it ended, in Unix seconds.
    pub time: Timestamp,
    /// The first host.
    pub a: String,
    /// The second host.
    pub b: String,
    /// The first host's address in the test.
    #[schema(value_type = Option<String>)]
    pub a_address: Option<std::net::IpAddr>,
    /// The second host's address in the test.
    #[schema(value_type = Option<String>)]
    pub b_address: Option<std::net::IpAddr>,
    /// The overall result.
    pub verdict: Verdict,
    /// The rule of the top finding, if there is a problem.
    pub rule: Option<String>,
    /// Whether the test reached its own rate limit.
    pub capped: bool,
    /// Throughput from A to B.
    pub forward_bits_per_second: Option<f64>,
    /// Throughput from B to A.
    pub reverse_bits_per_second: Option<f64>,
}

/// Returns a stored path test.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ShowPathTest {
    /// The test ID.
    pub id: String,
}

impl Call for ShowPathTest {
    type Response = Report;
    const ROUTE: Route = Route::query("paths/report").timeout(TIMEOUT);
}

/// Predicts the duration of a transfer from recent tests and current traffic.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EstimateTransfer {
    /// The sender.
    pub a: String,
    /// The receiver.
    pub b: String,
    /// The size.
    pub bytes: f64,
}

impl Call for EstimateTransfer {
    type Response = TransferEstimate;
    const ROUTE: Route = Route::query("paths/estimate").timeout(TIMEOUT);
}

/// The predicted duration of a transfer over one TCP stream.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct TransferEstimate {
    /// The most likely duration.
    pub seconds: f64,
    /// The duration at the best measured rate.
    pub min_seconds: f64,
    /// The duration at the worst rate, if all current traffic shares the path.
    pub max_seconds: f64,
    /// The most likely rate.
    pub bits_per_second: f64,
    /// Current traffic on the busier host.
    pub other_bits_per_second: Option<f64>,
    /// Whether all tests reached their own rate limit, so that the transfer may be much faster.
    pub capped: bool,
    /// The number of tests used.
    pub tests: usize,
    /// The time of the latest one, in Unix seconds.
    pub latest: Timestamp,
}

/// Light probes that run continuously.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct MeshSchedule {
    /// A node set or group.
    pub nodes: String,
    /// Uses only one of these nodes in each zone.
    pub zones: bool,
    /// The time between rounds, from 1 to 3,600.
    pub interval_seconds: u32,
}

/// Creates, replaces or removes a mesh schedule.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetMeshSchedule {
    /// The name of the schedule.
    pub name: String,
    /// The schedule, or null to remove it.
    pub schedule: Option<MeshSchedule>,
}

impl Call for SetMeshSchedule {
    type Response = ();
    const ROUTE: Route = Route::control("paths/mesh/set", Role::Admin);
}

/// Returns the mesh schedules and their latest results.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ShowMesh {
    /// The nodes whose results to return. Defaults to all.
    pub nodes: Option<String>,
}

impl Call for ShowMesh {
    type Response = MeshView;
    const ROUTE: Route = Route::query("paths/mesh");
}

/// The mesh schedules and their latest results.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct MeshView {
    /// The schedules by name.
    pub schedules: BTreeMap<String, MeshSchedule>,
    /// The results, sorted by node names.
    pub links: Vec<MeshLink>,
    /// The nodes that could not be asked.
    pub unanswered: Vec<String>,
    /// The number of nodes beyond the limit of 48.
    pub omitted: usize,
}

/// The latest probes from one node to another.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct MeshLink {
    /// The sender.
    pub from: String,
    /// The reflector.
    pub to: String,
    /// The reflector's address that was probed.
    #[schema(value_type = Option<String>)]
    pub address: Option<std::net::IpAddr>,
    /// The median round-trip time.
    pub rtt_seconds: Option<f64>,
    /// Its jitter.
    pub jitter_seconds: Option<f64>,
    /// The share of probes without an answer.
    pub loss: f64,
}

/// Allows a host outside the cluster to run one test against this node.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreatePathTicket {
    /// How long the ticket is valid, up to a day.
    pub ttl_seconds: u32,
}

impl Call for CreatePathTicket {
    type Response = PathTicket;
    const ROUTE: Route = Route::control("paths/ticket", Role::Admin);
}

/// Permission for one test from outside the cluster.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct PathTicket {
    /// The address for `peermon path`, a browser or `peermon-path`.
    pub url: String,
    /// The end of its validity, in Unix seconds.
    pub expires: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::{Connection, ConnectionExt, Error, Next, Receive};

    /// A daemon that answers every subscription with these items.
    struct Replay(&'static [&'static str]);

    impl Connection for Replay {
        fn send(&self, route: &Route, _: Vec<u8>) -> Result<Vec<u8>, Error> {
            Err(Error::NotFound(route.path.into()))
        }

        fn open(&self, _: &Route, _: Vec<u8>) -> Result<Receive, Error> {
            let mut items = self.0.iter().map(|item| item.as_bytes().to_vec());
            Ok(Box::new(move |_| {
                Ok(items.next().map_or(Next::Closed, Next::Item))
            }))
        }
    }

    #[test]
    fn event_of_a_later_version_is_skipped() -> Result<(), Error> {
        let daemon = Replay(&[
            r#"{"queued": {"position": 1}}"#,
            r#"{"progress": {"done": 1, "total": 2, "step": "TCP"}}"#,
        ]);

        let stream = daemon.subscribe(&RunPathTest::default())?;
        let events = stream.collect::<Result<Vec<_>, _>>()?;
        assert!(matches!(events[..], [PathEvent::Progress { done: 1, .. }]));
        Ok(())
    }
}
