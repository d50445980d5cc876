//! Runs the sub-tests of a plan on both ends and collects the measurements.

use crate::api::{PathEvent, RunPathTest};
use crate::local::Local;
use crate::one_way;
use crate::plan::{Plan, SubTest, check_duration};
use crate::protocol::{Action, Open, Opened, STEP_MARGIN, Step, Target};
use crate::store::Store;
use crate::tester::Limits;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use peermon_api::{Caller, Error, Stream};
use peermon_diagnosis::follow_up::{self, Paced};
use peermon_diagnosis::stream::UdpStream;
use peermon_diagnosis::{Direction, Endpoint, Leg, Measurements};
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Indices of the two ends. A leg has the index of its sender.
const A: usize = 0;
const B: usize = 1;
const ONE_STREAM: Action = Action::Tcp {
    streams: 1,
    fill_queue: false,
};
/// The highest UDP rate in bits per second that is chosen automatically.
const UDP_DEFAULT_MAX: f64 = 1e8;
/// Optional sub-tests must end by this time, so that a test with default options takes under 40 s.
const TIME_MAX: Duration = Duration::from_secs(36);
/// The round trips that a sub-test takes beyond its own duration.
const OVERHEAD_ROUND_TRIPS: f64 = 6.0;

pub(crate) async fn run(
    (local, store): (Arc<Local>, Arc<Store>),
    caller: Caller,
    request: RunPathTest,
) -> Result<Stream<PathEvent>, Error> {
    let cx = &local.cx;
    let plan = Plan::new(cx, &caller, &request).await?;
    let planned = plan
        .subtests
        .iter()
        .filter(|(test, _)| !test.is_follow_up());
    let planned = planned.map(|(_, time)| *time).sum();
    if let [Some(a), Some(b)] = plan.nodes
        && let Some(hidden) = one_way::hidden_end(cx, [a, b]).await
    {
        match one_way::run(cx, [a, b], hidden, &request).await {
            // The usual test shows what is blocked.
            Err(Error::Unavailable(reason)) => {
                tracing::debug!(reason, "a member cannot visit the other end");
            }
            events => {
                return events
                    .and_then(|events| local.charge_user(&caller, planned).map(|()| events));
            }
        }
    }
    let (mut test, sessions) = Test::open(cx, &plan, request).await?;
    local.charge_user(&caller, planned)?;
    tracing::info!(
        caller = %caller.principal,
        a = test.request.a,
        b = test.request.b,
        "starting a path test"
    );
    let (events, receiver) = mpsc::channel(plan.subtests.len() + 1);

    cx.clone().spawn(async move {
        let may_follow_up = |time| local.charge_user(&caller, time).is_ok();
        let [a, b] = [A, B].map(|end| test.ends[end].endpoint.name.clone());
        let report_progress = |event| drop(events.try_send(Ok(event)));
        let measure = test.measure(&plan.subtests, report_progress, may_follow_up);
        let addresses = plan.addresses.map(|address| Some(address.ip()));
        let work = async { tokio::join!(measure, store.baseline(&a, &b, addresses)) };
        let (outcome, baseline) = tokio::select! {
            result = work => result,
            () = events.closed() => return,
        };
        drop(sessions);

        let report = store.add(test.measurements(outcome.err()), baseline);
        events
            .try_send(report.map(|report| PathEvent::Report(Box::new(report))))
            .ok();
    });
    Ok(Box::pin(ReceiverStream::new(receiver)))
}

/// Runs actions on one end of a test.
pub(crate) trait Driver: Send + Sync {
    /// Runs `action` for `duration`, at no more than `rate` bits per second, and returns its result.
    fn step(
        &self,
        action: Action,
        duration: Duration,
        rate: Option<f64>,
    ) -> BoxFuture<'_, Result<Value, Error>>;
}

/// A member's session.
struct Member {
    cx: Context,
    node: NodeId,
    session: String,
    /// How the member reaches the other end.
    other: Target,
}

impl Driver for Member {
    fn step(
        &self,
        action: Action,
        duration: Duration,
        rate: Option<f64>,
    ) -> BoxFuture<'_, Result<Value, Error>> {
        let step = Step {
            session: self.session.clone(),
            action,
            target: self.other,
            duration,
            rate,
        };
        Box::pin(async move { self.cx.peer_call(self.node, &step).await })
    }
}

/// One end of a test, and what it has measured.
pub(crate) struct End {
    /// Absent for a server outside the cluster.
    driver: Option<Box<dyn Driver>>,
    endpoint: Endpoint,
    leg: Leg,
}

impl End {
    pub(crate) fn new(endpoint: Endpoint, driver: Option<Box<dyn Driver>>) -> End {
        End {
            driver,
            endpoint,
            leg: Leg::default(),
        }
    }
}

/// A test in progress.
pub(crate) struct Test {
    request: RunPathTest,
    ends: [End; 2],
    latency: Option<peermon_diagnosis::Probes>,
    cap: Option<f64>,
    max_duration: Duration,
    started: Instant,
    has_follow_ups: bool,
}

impl Test {
    /// Prepares a test that keeps to all the `limits`.
    pub(crate) fn new(request: RunPathTest, ends: [End; 2], limits: &[Limits]) -> Box<Test> {
        let rates = limits.iter().filter_map(|limits| limits.max_rate);
        let durations = limits.iter().map(|limits| limits.max_duration);
        Box::new(Test {
            cap: rates.chain(request.cap_bits_per_second).reduce(f64::min),
            max_duration: durations.min().unwrap_or(Duration::MAX),
            has_follow_ups: ends[B].driver.is_some(),
            request,
            ends,
            latency: None,
            started: Instant::now(),
        })
    }

    /// Reserves both ends, until the returned streams are dropped.
    async fn open(
        cx: &Context,
        plan: &Plan,
        request: RunPathTest,
    ) -> Result<(Box<Test>, Vec<Stream<Opened>>), Error> {
        // A fixed order lets one of two simultaneous tests between the same nodes succeed.
        let order = if plan.nodes[A] < plan.nodes[B] {
            [A, B]
        } else {
            [B, A]
        };
        let mut sessions = Vec::new();
        let mut members: [Option<(NodeId, Box<Opened>)>; 2] = [None, None];
        for index in order {
            let Some(node) = plan.nodes[index] else {
                continue;
            };
            let open = Open {
                own: plan.addresses[index].ip(),
                other: plan.addresses[1 - index].ip(),
                member: plan.nodes[1 - index],
            };
            let mut stream = cx.peer_subscribe(node, &open).await?;
            let opened = stream.next().await.ok_or_else(|| {
                Error::Unavailable("a node closed the connection; try again".into())
            })??;
            sessions.push(stream);

            check_duration(&request, &opened.endpoint.name, opened.max_duration)?;
            members[index] = Some((node, Box::new(opened)));
        }

        let server = Target {
            udp: plan.addresses[B],
            tcp: plan.addresses[B],
            token: None,
        };
        let ends = [A, B].map(|index| {
            let Some((node, opened)) = &members[index] else {
                let endpoint = Endpoint {
                    name: request.b.clone(),
                    external: true,
                    address: Some(server.tcp),
                    ..Endpoint::default()
                };
                return End::new(endpoint, None);
            };
            let other = members[1 - index].as_ref();
            let member = Member {
                cx: cx.clone(),
                node: *node,
                session: opened.session.clone(),
                other: other.map_or(server, |(_, opened)| opened.target),
            };
            let endpoint = Endpoint {
                unanswered_address: plan.unanswered[index],
                ..opened.endpoint.clone()
            };
            End::new(endpoint, Some(Box::new(member)))
        });

        let mut limits = Vec::new();
        for (_, opened) in members.iter().flatten() {
            limits.push(Limits {
                max_rate: opened.max_rate,
                max_duration: opened.max_duration,
            });
        }
        Ok((Test::new(request, ends, &limits), sessions))
    }

    /// Runs those of the `subtests` that are needed, and calls `report_progress` before each.
    pub(crate) async fn measure(
        &mut self,
        subtests: &[(SubTest, Duration)],
        report_progress: impl Fn(PathEvent),
        may_follow_up: impl Fn(Duration) -> bool,
    ) -> Result<(), Error> {
        self.on_both::<Value>(Action::Usage, Duration::ZERO).await?;
        for (done, &(subtest, duration)) in subtests.iter().enumerate() {
            let duration = duration.min(self.max_duration);
            if !self.is_needed(subtest)
                || (subtest.is_optional() && !self.has_time_for(duration))
                || (subtest.is_follow_up() && !may_follow_up(duration))
            {
                continue;
            }
            let (key, step) =
                subtest.names(&self.ends[A].endpoint.name, &self.ends[B].endpoint.name);
            report_progress(PathEvent::Progress {
                done,
                total: subtests.len(),
                step,
            });

            let before = (
                [A, B].map(|end| self.ends[end].leg.clone()),
                self.latency.clone(),
            );
            let outcome = Box::pin(self.perform(subtest, duration)).await;
            let usage = self
                .on_both(Action::Usage, Duration::ZERO)
                .await
                .inspect_err(|_| {
                    // An end that failed during the sub-test would look like a fault of the path.
                    ([self.ends[A].leg, self.ends[B].leg], self.latency) = before;
                })?;
            outcome?;
            for (end, usage) in self.ends.iter_mut().zip(usage) {
                end.endpoint
                    .usage
                    .extend(usage.map(|usage| (key.clone(), usage)));
            }
        }
        [self.ends[A].endpoint.dns, self.ends[B].endpoint.dns] =
            self.on_both(Action::Dns, Duration::ZERO).await?;
        Ok(())
    }

    /// Returns whether the results so far leave a question that `subtest` answers.
    fn is_needed(&self, subtest: SubTest) -> bool {
        if subtest.is_follow_up() && !self.has_follow_ups {
            return false;
        }
        let known = &self.measurements(None);
        let leg = |direction| &self.ends[sender(direction)].leg;
        let has_overload = |direction| leg(direction).answered_overload().is_some();
        match subtest {
            SubTest::SmallSegments(direction) => follow_up::small_segments(known, direction),
            SubTest::Overload(direction) => follow_up::overload(known, direction).is_some(),
            SubTest::LargePackets(direction) => {
                follow_up::large_packets(known, direction).is_some()
            }
            SubTest::SmallPackets(direction) => {
                follow_up::small_packets(known, direction).is_some()
                    && (!self.request.quick || follow_up::suspects_loss(known, direction))
            }
            SubTest::LongerTcp(direction) => follow_up::longer_transfer(known, direction),
            SubTest::PacedTcp(direction) => follow_up::paced_transfer(known, direction).is_some(),
            SubTest::Loaded(direction) => !has_overload(direction),
            SubTest::Udp(direction) => {
                self.request.udp_bits_per_second.is_some() || !has_overload(direction)
            }
            _ => true,
        }
    }

    /// Returns whether a sub-test would end in time. A test with chosen options has no limit.
    fn has_time_for(&self, duration: Duration) -> bool {
        let request = &self.request;
        let rtt = self.latency.as_ref().and_then(|probes| probes.rtt.as_ref());
        let overhead = rtt.map_or(0.0, |rtt| OVERHEAD_ROUND_TRIPS * rtt.median_seconds);
        request.duration_seconds.is_some()
            || request.streams.is_some()
            || (self.started.elapsed() + duration).as_secs_f64() + overhead < TIME_MAX.as_secs_f64()
    }

    async fn perform(&mut self, subtest: SubTest, duration: Duration) -> Result<(), Error> {
        let known = Box::new(self.measurements(None));
        let cap = self.cap;
        match subtest {
            SubTest::Routes => {
                [self.ends[A].leg, self.ends[B].leg] = self
                    .on_both(Action::Reach, duration)
                    .await?
                    .map(Option::unwrap_or_default);
                if self.has_follow_ups {
                    let seen = self.on_both(Action::SourceSeen, duration).await?;
                    [self.ends[B].leg.source_seen, self.ends[A].leg.source_seen] =
                        seen.map(Option::flatten);
                }
            }
            SubTest::Idle => {
                let rate = follow_up::idle_rate(&known);
                self.latency = self.step(A, Action::Latency, duration, rate).await?;
            }
            SubTest::SmallSegments(direction) => {
                let end = sender(direction);
                self.ends[end].leg.small_segments =
                    self.step(end, Action::SmallSegments, duration, cap).await?;
            }
            SubTest::Overload(direction) => {
                let end = sender(direction);
                if let Some(packet_bytes) = follow_up::overload(&known, direction) {
                    let action = Action::Overload { packet_bytes };
                    self.ends[end].leg.overload = self.step(end, action, duration, cap).await?;
                }
            }
            SubTest::LargePackets(direction) => {
                let end = sender(direction);
                let stream = follow_up::large_packets(&known, direction);
                self.ends[end].leg.large_packets = self.send_paced(end, stream, duration).await?;
            }
            SubTest::SmallPackets(direction) => {
                let end = sender(direction);
                let stream = follow_up::small_packets(&known, direction);
                self.ends[end].leg.small_packets = self.send_paced(end, stream, duration).await?;
            }
            SubTest::Tcp(direction) | SubTest::LongerTcp(direction) => {
                let end = sender(direction);
                self.ends[end].leg.tcp = self.step(end, ONE_STREAM, duration, cap).await?;
            }
            SubTest::PacedTcp(direction) => {
                let end = sender(direction);
                let rate = follow_up::paced_transfer(&known, direction);
                self.ends[end].leg.paced = self.step(end, ONE_STREAM, duration, rate).await?;
            }
            SubTest::Loaded(direction) => {
                let end = sender(direction);
                let action = Action::Tcp {
                    streams: 1,
                    fill_queue: true,
                };
                self.ends[end].leg.loaded = self.step(end, action, duration, cap).await?;
            }
            SubTest::Parallel(direction) => {
                let end = sender(direction);
                let action = Action::Tcp {
                    streams: self.request.streams.unwrap_or(4),
                    fill_queue: false,
                };
                self.ends[end].leg.parallel = self.step(end, action, duration, cap).await?;
            }
            SubTest::Bidirectional => {
                [
                    self.ends[A].leg.bidirectional,
                    self.ends[B].leg.bidirectional,
                ] = self.on_both(ONE_STREAM, duration).await?;
            }
            SubTest::Udp(direction) => {
                let end = sender(direction);
                let half = self.ends[end].leg.throughput().unwrap_or(0.0) / 2.0;
                let rate = self
                    .request
                    .udp_bits_per_second
                    .unwrap_or(half.min(UDP_DEFAULT_MAX))
                    .min(cap.unwrap_or(f64::MAX));
                self.ends[end].leg.udp = self.step(end, Action::Udp, duration, Some(rate)).await?;
            }
            SubTest::Iperf3(direction) => {
                let reverse = direction == Direction::Reverse;
                self.ends[sender(direction)].leg.tcp = self
                    .step(A, Action::Iperf3 { reverse }, duration, cap)
                    .await?;
                // The server closes its port for a moment after each test.
                tokio::time::sleep(Duration::from_millis(500)).await;
                if reverse {
                    self.latency = self.step(A, Action::Handshake, duration, cap).await?;
                }
            }
            SubTest::Disk => {
                let speeds = self.on_both::<(f64, f64)>(Action::Disk, duration).await?;
                for (End { endpoint, .. }, speeds) in self.ends.iter_mut().zip(speeds) {
                    (
                        endpoint.disk_write_bits_per_second,
                        endpoint.disk_read_bits_per_second,
                    ) = speeds.unzip();
                }
            }
        }
        Ok(())
    }

    async fn send_paced(
        &self,
        end: usize,
        stream: Option<Paced>,
        duration: Duration,
    ) -> Result<Option<UdpStream>, Error> {
        let Some(stream) = stream else {
            return Ok(None);
        };
        let action = Action::Paced {
            packet_bytes: stream.packet_bytes,
        };
        let rate = stream.bits_per_second.min(self.cap.unwrap_or(f64::MAX));
        self.step(end, action, duration, Some(rate)).await
    }

    async fn on_both<T: DeserializeOwned>(
        &self,
        action: Action,
        duration: Duration,
    ) -> Result<[Option<T>; 2], Error> {
        let [a, b] = [A, B].map(|end| self.step(end, action, duration, self.cap));
        Ok(futures_util::future::try_join(a, b).await?.into())
    }

    /// Runs an action on one end. Returns `None` if it is a server or the port is blocked.
    async fn step<T: DeserializeOwned>(
        &self,
        index: usize,
        action: Action,
        duration: Duration,
        rate: Option<f64>,
    ) -> Result<Option<T>, Error> {
        let end = &self.ends[index];
        let tcp_open = end.leg.connect_error.is_none();
        let udp_open = end.leg.route.as_ref().is_some_and(|route| route.reachable);
        let possible = match action {
            Action::Latency => udp_open,
            Action::Tcp { .. } => tcp_open,
            Action::Udp => tcp_open && udp_open,
            _ => true,
        };
        let Some(driver) = end.driver.as_ref().filter(|_| possible) else {
            return Ok(None);
        };

        let name = &end.endpoint.name;
        let margin = if matches!(action, Action::Usage) {
            STEP_MARGIN / 2
        } else {
            STEP_MARGIN
        };
        let response = tokio::time::timeout(duration + margin, driver.step(action, duration, rate))
            .await
            .map_err(|_| Error::Unavailable(format!("{name} stopped responding")))??;
        serde_json::from_value(response)
            .map_err(|error| Error::Unavailable(format!("{name} sent an invalid result: {error}")))
    }

    /// Returns the results so far. `error` is what ended the test early.
    pub(crate) fn measurements(&self, error: Option<Error>) -> Measurements {
        let [a, b] = &self.ends;
        Measurements {
            a: a.endpoint.clone(),
            b: b.endpoint.clone(),
            latency: self.latency.clone(),
            forward: a.leg.clone(),
            reverse: b.leg.clone(),
            cap_bits_per_second: self.cap,
            expected_bits_per_second: self.request.expected_bits_per_second,
            interrupted: error.map(|error| error.to_string()),
        }
    }
}

/// Returns the index of the end that sends in `direction`.
fn sender(direction: Direction) -> usize {
    match direction {
        Direction::Forward => A,
        Direction::Reverse => B,
    }
}
