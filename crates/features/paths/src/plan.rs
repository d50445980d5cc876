//! Checks a request and turns it into addresses and a list of sub-tests.

use crate::api::RunPathTest;
use crate::link::{self, Member};
use crate::measure::tcp::STREAMS_MAX;
use crate::protocol::DURATIONS;
use peermon_api::{Caller, Error, Role};
use peermon_diagnosis::Direction::{self, Forward, Reverse};
use peermon_model::NodeId;
use peermon_runtime::Context;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

pub(crate) struct Plan {
    /// A and B, if they are members.
    pub(crate) nodes: [Option<NodeId>; 2],
    /// A member's port is zero, because it chooses that when the test starts.
    pub(crate) addresses: [SocketAddr; 2],
    /// The addresses that would have been used if the members had answered there.
    pub(crate) unanswered: [Option<IpAddr>; 2],
    pub(crate) subtests: Vec<(SubTest, Duration)>,
}

#[derive(Clone, Copy)]
pub(crate) enum SubTest {
    Routes,
    Idle,
    Tcp(Direction),
    Loaded(Direction),
    Parallel(Direction),
    Bidirectional,
    Udp(Direction),
    Iperf3(Direction),
    Disk,
    SmallSegments(Direction),
    Overload(Direction),
    LargePackets(Direction),
    SmallPackets(Direction),
    LongerTcp(Direction),
    PacedTcp(Direction),
}

impl SubTest {
    /// Returns whether earlier results decide if this sub-test runs.
    pub(crate) fn is_follow_up(self) -> bool {
        matches!(
            self,
            SubTest::SmallSegments(_)
                | SubTest::Overload(_)
                | SubTest::LargePackets(_)
                | SubTest::PacedTcp(_)
                | SubTest::SmallPackets(_)
                | SubTest::LongerTcp(_)
        )
    }

    /// Returns whether this sub-test is left out when a test is running late.
    pub(crate) fn is_optional(self) -> bool {
        matches!(
            self,
            SubTest::SmallPackets(_)
                | SubTest::LongerTcp(_)
                | SubTest::Parallel(_)
                | SubTest::Bidirectional
        )
    }

    /// Returns the key under which host activity is recorded, and a description for the user.
    pub(crate) fn names(self, a: &str, b: &str) -> (String, String) {
        let (key, text, direction) = match self {
            SubTest::Routes => ("routes", "routes and MTU", None),
            SubTest::Idle => ("idle", "latency and loss", None),
            SubTest::Tcp(direction) | SubTest::Iperf3(direction) => ("tcp", "TCP", Some(direction)),
            SubTest::Loaded(direction) => ("loaded", "latency under load", Some(direction)),
            SubTest::Parallel(direction) => ("parallel", "parallel TCP", Some(direction)),
            SubTest::Bidirectional => ("bidirectional", "TCP both ways", None),
            SubTest::Udp(direction) => ("udp", "UDP", Some(direction)),
            SubTest::Disk => ("disk", "disks", None),
            SubTest::SmallSegments(direction) => ("tcp", "small segments", Some(direction)),
            SubTest::Overload(direction) => ("overload", "capacity and queue", Some(direction)),
            SubTest::LargePackets(direction) => ("large", "large packets", Some(direction)),
            SubTest::SmallPackets(direction) => ("small", "small packets", Some(direction)),
            SubTest::PacedTcp(direction) => ("paced", "a slower transfer", Some(direction)),
            SubTest::LongerTcp(direction) => ("tcp", "a longer transfer", Some(direction)),
        };
        match direction {
            None => (key.into(), text.into()),
            Some(Forward) => (format!("{key}_forward"), format!("{text}, {a} to {b}")),
            Some(Reverse) => (format!("{key}_reverse"), format!("{text}, {b} to {a}")),
        }
    }
}

impl Plan {
    pub(crate) async fn new(
        cx: &Context,
        caller: &Caller,
        request: &RunPathTest,
    ) -> Result<Plan, Error> {
        validate(request)?;
        let table = cx.host.table();
        let a = Member::find(&table, &request.a)?;
        let seconds = transfer_seconds(request);

        let Some((scheme, host)) = request.b.split_once("://") else {
            let b = Member::find(&table, &request.b)?;
            if b.record.id == a.record.id {
                return Err(Error::BadRequest(format!(
                    "both ends are {}; name two different nodes",
                    a.record.name
                )));
            }
            let ends = match link::between(cx, a, b, request.ip_version).await {
                // The open connection may have been on a network that has just failed. A new one tries all addresses.
                Err(Error::Unavailable(_)) => link::between(cx, a, b, request.ip_version).await?,
                ends => ends?,
            };
            return Ok(Plan {
                nodes: [Some(a.record.id), Some(b.record.id)],
                addresses: ends.map(|end| (end.address, 0).into()),
                unanswered: ends.map(|end| end.unanswered),
                subtests: full_test(request),
            });
        };

        let (port, subtests) = match scheme {
            "iperf3" => (
                5201,
                [
                    (SubTest::Iperf3(Forward), seconds),
                    (SubTest::Iperf3(Reverse), seconds),
                ],
            ),
            "stamp" | "twamp" => (862, [(SubTest::Routes, 0.0), (SubTest::Idle, seconds)]),
            _ => {
                return Err(Error::BadRequest(format!(
                    "unknown kind of server {scheme:?}; use iperf3://HOST or stamp://HOST"
                )));
            }
        };
        let server = resolve(caller, host, port).await?;
        let (own, server) = link::to_server(cx, a, server, request.ip_version).await?;
        Ok(Plan {
            nodes: [Some(a.record.id), None],
            addresses: [(own, 0).into(), server],
            unanswered: [None; 2],
            subtests: with_durations(&subtests),
        })
    }
}

fn with_durations(subtests: &[(SubTest, f64)]) -> Vec<(SubTest, Duration)> {
    subtests
        .iter()
        .map(|(test, seconds)| (*test, Duration::from_secs_f64(*seconds)))
        .collect()
}

fn transfer_seconds(request: &RunPathTest) -> f64 {
    let usual = if request.quick { 1.7 } else { 3.5 };
    request.duration_seconds.unwrap_or(usual)
}

/// Returns the sub-tests for two ends that both run peermon. The request must be valid.
pub(crate) fn full_test(request: &RunPathTest) -> Vec<(SubTest, Duration)> {
    let seconds = transfer_seconds(request);
    let full = !request.quick;
    let length = |in_full: f64, in_quick: f64| if full { in_full } else { in_quick };
    let mut subtests = vec![(SubTest::Routes, 0.0), (SubTest::Idle, length(2.5, 1.2))];
    // The overload directly follows the transfer, which has used up a policer's burst allowance.
    for direction in [Forward, Reverse] {
        subtests.extend([
            (SubTest::Tcp(direction), seconds),
            (SubTest::SmallSegments(direction), seconds.min(2.5)),
            (SubTest::Overload(direction), 3.0),
            (SubTest::LargePackets(direction), length(1.3, 1.0)),
        ]);
    }
    let mut each_way = |test: fn(Direction) -> SubTest, seconds| {
        subtests.extend([(test(Forward), seconds), (test(Reverse), seconds)]);
    };

    each_way(SubTest::Loaded, length(1.5, 0.8));
    each_way(SubTest::PacedTcp, 4.0);
    each_way(SubTest::SmallPackets, 1.8);
    if request.duration_seconds.is_none() {
        each_way(SubTest::LongerTcp, length(6.0, 4.0));
    }
    if request.streams.map_or(full, |streams| streams > 1) {
        each_way(SubTest::Parallel, 1.6);
    }
    if full || request.udp_bits_per_second.is_some() {
        each_way(SubTest::Udp, 1.0);
    }
    subtests.extend(full.then_some((SubTest::Bidirectional, 2.0)));
    subtests.extend(request.disk.then_some((SubTest::Disk, 3.0)));
    with_durations(&subtests)
}

/// Checks the options of a request, but not its hosts.
pub(crate) fn validate(request: &RunPathTest) -> Result<(), Error> {
    check_options(request).map_err(|problem| Error::BadRequest(problem.into()))
}

/// Checks that the host `name` allows transfers as long as the request asks for.
pub(crate) fn check_duration(
    request: &RunPathTest,
    name: &str,
    limit: Duration,
) -> Result<(), Error> {
    if request.duration_seconds > Some(limit.as_secs_f64()) {
        return Err(Error::BadRequest(format!(
            "{name} limits transfers to {limit:?}; shorten the test or raise path.max_duration"
        )));
    }
    Ok(())
}

fn check_options(request: &RunPathTest) -> Result<(), &'static str> {
    let rates = [
        request.cap_bits_per_second,
        request.udp_bits_per_second,
        request.expected_bits_per_second,
    ];
    if request
        .duration_seconds
        .is_some_and(|seconds| !DURATIONS.contains(&seconds))
    {
        Err("the duration must be from 1 to 60 seconds")
    } else if request
        .streams
        .is_some_and(|streams| !(1..=STREAMS_MAX).contains(&streams))
    {
        Err("the number of streams must be from 1 to 16")
    } else if !matches!(request.ip_version, None | Some(4 | 6)) {
        Err("the IP version must be 4 or 6")
    } else if rates.into_iter().flatten().any(|rate| rate < 1e5) {
        Err("rates must be at least 100000 bits per second")
    } else {
        Ok(())
    }
}

/// Resolves a server outside the cluster, to which only admins may direct traffic.
async fn resolve(caller: &Caller, host: &str, default_port: u16) -> Result<Vec<SocketAddr>, Error> {
    caller.require(Role::Admin)?;
    let address = if host.contains(':') && !host.ends_with(']') {
        host.into()
    } else {
        format!("{host}:{default_port}")
    };
    tokio::net::lookup_host(address)
        .await
        .map(Iterator::collect)
        .map_err(|error| {
            Error::BadRequest(format!(
                "cannot resolve {host}: {error}; give HOST or HOST:PORT"
            ))
        })
}
