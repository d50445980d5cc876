//! One end of a test.

use crate::local::{Local, TEST_PORT, listen, random_id};
use crate::measure::host::{self, Counters};
use crate::measure::tcp::{self, Load, Options};
use crate::measure::{Pattern, disk, iperf3, on_thread, probe, random, route};
use crate::permit;
use crate::protocol::{Action, Open, Opened, ReadTarget, STEP_MARGIN, Step, Target};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use peermon_api::{Error, Stream};
use peermon_diagnosis::stream::{self, OVERLOAD_FACTOR, Sender, UdpStream};
use peermon_diagnosis::{Dns, HostFacts, Leg, Transfer};
use peermon_model::NodeId;
use serde_json::{Value, json};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

/// Enough idle probes to show a loss of 0.5%, at about 0.5 Mbit/s.
const IDLE_INTERVAL: Duration = Duration::from_micros(1500);
/// For probes beside a transfer, and to hosts outside the cluster.
const LIGHT_INTERVAL: Duration = Duration::from_millis(20);
/// Fits the smallest IPv6 MTU.
const UDP_PAYLOAD: usize = 1200;
/// The lowest rate in bits per second. To some tools, zero means no limit.
const RATE_MIN: f64 = 1e5;
/// The bits per second assumed of a path that carried packet trains as fast as they were sent.
const FAST_PATH_RATE: f64 = 80e6;
/// The IP packet sizes of a UDP stream. The smallest holds a probe over IPv6.
const PACKET_BYTES: RangeInclusive<u32> = 92..=1500;
/// The most packets per second of a UDP stream, which bounds the work of both ends.
const PACKET_RATE_MAX: f64 = 25e3;
/// The least that a transfer counts as, because even an empty one sends a burst.
const LOAD_TIME_MIN: Duration = Duration::from_millis(500);
/// The longest that the disk is written and read.
const DISK_TIME: Duration = Duration::from_secs(3);
/// A session ends after this long even if its coordinator keeps it busy.
const LIFETIME: Duration = Duration::from_secs(300);

pub(crate) fn start(local: &Arc<Local>) {
    let sessions = Arc::new(Sessions {
        local: Arc::clone(local),
        current: Mutex::default(),
    });
    local.cx.router.peer_subscribe(&sessions, Sessions::open);
    local.cx.router.peer_call(&sessions, Sessions::step);
    local.cx.router.peer_call(&sessions, Sessions::read_target);
}

struct Sessions {
    local: Arc<Local>,
    current: Mutex<Weak<Session>>,
}

struct Session {
    id: String,
    coordinator: NodeId,
    open: Open,
    /// How to reach this end.
    target: Target,
    /// Held during a measurement, so that parallel ones cannot multiply the limits.
    path: tokio::sync::Mutex<KnownPath>,
    facts: HostFacts,
    started: Instant,
    counters: Mutex<Option<Counters>>,
    dns: OnceLock<Dns>,
    source_seen: Arc<OnceLock<SocketAddr>>,
    renewed: Notify,
    closed: CancellationToken,
}

/// What this end has verified about the path to the other.
#[derive(Default)]
struct KnownPath {
    target: Option<Target>,
    has_reflector: bool,
    /// Whether the other end has proved that it agreed to receive load.
    has_agreed: bool,
    mtu: Option<u32>,
    /// The most bits per second that the path was seen to carry.
    highest_rate: f64,
}

impl Sessions {
    async fn open(
        self: Arc<Self>,
        coordinator: NodeId,
        open: Open,
    ) -> Result<Stream<Opened>, Error> {
        let local = &self.local;
        permit::session(local, coordinator, &open)?;
        let slot = local.reserve().await?;
        let config = local.config();
        let failed = |error| local.failure("open its test port (path.port)", &error);
        let reflector = local.reflector(open.own).map_err(failed)?;
        let listener = listen(open.own, config.port, TEST_PORT).map_err(failed)?;
        let token = [random().map_err(failed)?, random().map_err(failed)?];
        let target = Target {
            udp: SocketAddr::new(open.own, reflector.port()),
            tcp: SocketAddr::new(open.own, listener.local_addr().map_err(failed)?.port()),
            token: Some(token),
        };

        let mut endpoint = local.endpoint(open.other).await?;
        endpoint.address = Some(target.tcp);
        let session = Arc::new(Session {
            id: random_id::<8>()?,
            coordinator,
            open: open.clone(),
            target,
            path: Default::default(),
            facts: endpoint.facts.clone(),
            started: Instant::now(),
            counters: Mutex::default(),
            dns: OnceLock::new(),
            source_seen: Arc::default(),
            renewed: Notify::new(),
            closed: CancellationToken::new(),
        });
        *self.current.lock() = Arc::downgrade(&session);

        let (sender, receiver) = mpsc::channel(1);
        sender
            .try_send(Ok(Opened {
                session: session.id.clone(),
                endpoint,
                target,
                max_rate: config.max_rate,
                max_duration: config.max_duration,
                has_follow_ups: true,
            }))
            .ok();

        let lease = config.max_duration + STEP_MARGIN;
        let limit = Load {
            duration: lease,
            bits_per_second: None,
        };
        tracing::debug!(other = %open.other, "path test started");
        local.cx.spawn(async move {
            let _held = (session.closed.clone().drop_guard(), reflector, slot);
            let expired =
                async { tokio::join!(session.time_lookup(open.other), session.expire(lease)) };
            tokio::select! {
                () = sender.closed() => tracing::debug!("path test ended"),
                _ = tokio::time::timeout(LIFETIME, expired) => tracing::warn!("path test expired"),
                () = tcp::serve(listener, token, limit, Arc::clone(&session.source_seen)) => {}
            }
        });
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }

    async fn step(self: Arc<Self>, coordinator: NodeId, step: Step) -> Result<Value, Error> {
        let ended = || {
            Error::NotFound(format!(
                "{} has ended its part of the test",
                self.local.cx.host.name()
            ))
        };
        let session = self
            .current
            .lock()
            .upgrade()
            .filter(|session| session.id == step.session && session.coordinator == coordinator)
            .ok_or_else(ended)?;
        session.renewed.notify_one();

        session
            .closed
            .run_until_cancelled(session.perform(&self.local, &step))
            .await
            .ok_or_else(ended)?
    }

    async fn read_target(
        self: Arc<Self>,
        caller: NodeId,
        _: ReadTarget,
    ) -> Result<Option<Target>, Error> {
        let session = self.current.lock().upgrade();
        let session = session.filter(|session| session.open.member == Some(caller));
        Ok(session.map(|session| session.target))
    }
}

impl Session {
    /// Returns once the coordinator has been silent for `lease`.
    async fn expire(&self, lease: Duration) {
        while tokio::time::timeout(lease, self.renewed.notified())
            .await
            .is_ok()
        {}
    }

    async fn time_lookup(&self, other: IpAddr) {
        let lookup = on_thread(move |_| {
            let start = Instant::now();
            let answered = other.is_loopback() || host::reverse_lookup(other);
            Ok(Dns {
                seconds: start.elapsed().as_secs_f64(),
                answered,
            })
        });
        if let Ok(dns) = lookup.await {
            self.dns.set(dns).ok();
        }
    }

    /// Checks a step against this node's own rules and limits, and runs it.
    async fn perform(&self, local: &Local, step: &Step) -> Result<Value, Error> {
        let failed = |error| local.failure("complete the measurement", &error);
        let config = local.config();
        let rate = step
            .rate
            .into_iter()
            .chain(config.max_rate)
            .reduce(f64::min);
        let load = Load {
            duration: step.duration.min(config.max_duration),
            bits_per_second: rate.map(|rate| rate.max(RATE_MIN)),
        };
        if matches!(
            step.action,
            Action::Usage | Action::Dns | Action::SourceSeen
        ) {
            // These send nothing, and must also work while a cancelled measurement ends.
            let mut unused = KnownPath::default();
            return self
                .measure(local, step, load, &mut unused)
                .await
                .map_err(failed);
        }

        permit::action(local, &self.open, step.action)?;
        let mut path = self
            .path
            .try_lock()
            .map_err(|_| Error::Conflict(format!("{} is still measuring", local.cx.host.name())))?;
        if path.target != Some(step.target) {
            permit::target(local, self.coordinator, &self.open, step.target).await?;
            *path = KnownPath {
                target: Some(step.target),
                ..KnownPath::default()
            };
        }

        match step.action {
            Action::Latency if !path.has_reflector => {
                return Err(permit::refuse(local, "has found no reflector there"));
            }
            Action::Overload { .. } | Action::Paced { .. }
                if !path.has_reflector || !path.has_agreed =>
            {
                return Err(permit::refuse(local, "has no agreement to send load there"));
            }
            Action::Tcp { .. }
            | Action::Udp
            | Action::Iperf3 { .. }
            | Action::SmallSegments
            | Action::Overload { .. }
            | Action::Paced { .. } => {
                local.charge_load(load.duration.max(LOAD_TIME_MIN))?;
            }
            Action::Disk => local.charge_load(DISK_TIME)?,
            _ => {}
        }
        self.measure(local, step, load, &mut path)
            .await
            .map_err(failed)
    }

    async fn measure(
        &self,
        local: &Local,
        step: &Step,
        load: Load,
        path: &mut KnownPath,
    ) -> io::Result<Value> {
        let target = step.target;
        Ok(match step.action {
            Action::Usage => {
                let interface = self.facts.interface.clone();
                let now = on_thread(move |_| Ok(Counters::read(&interface))).await?;
                let before = self.counters.lock().replace(now.clone());
                json!(now.since(before.as_ref().unwrap_or(&now)))
            }
            Action::Reach => {
                let leg = reach(target, self.facts.mtu).await;
                path.has_agreed = leg.source.is_some();
                if let Some(route) = &leg.route {
                    path.mtu = route.mtu;
                    path.has_reflector = route.reachable;
                    let capacity = route.capacity_bits_per_second;
                    let capacity = capacity
                        .or(route.mtu.map(|_| FAST_PATH_RATE))
                        .unwrap_or(0.0);
                    path.highest_rate = path.highest_rate.max(capacity);
                }
                json!(leg)
            }
            Action::Latency => {
                let stateful = target.token.is_some();
                let interval = if stateful {
                    IDLE_INTERVAL
                } else {
                    LIGHT_INTERVAL
                };
                let pattern = Pattern {
                    stateful,
                    ..Pattern::light(load.duration, interval)
                };
                json!(on_thread(move |cancel| probe(target.udp, pattern, cancel)).await?)
            }
            Action::Tcp {
                streams,
                fill_queue,
            } => {
                let options = Options {
                    fill_queue,
                    mtu: None,
                };
                let transfer = transfer(target, load, streams, options).await?;
                path.highest_rate = path.highest_rate.max(transfer.bits_per_second);
                json!(transfer)
            }
            Action::SmallSegments => {
                let options = Options {
                    fill_queue: false,
                    mtu: path.mtu.or(Some(peermon_diagnosis::follow_up::MTU_MIN)),
                };
                let transfer = transfer(target, load, 1, options).await?;
                path.highest_rate = path.highest_rate.max(transfer.bits_per_second);
                json!(transfer)
            }
            Action::Overload { packet_bytes } => {
                let (size, ceiling) = stream_limits(packet_bytes, load);
                let rate = (OVERLOAD_FACTOR * path.highest_rate).max(RATE_MIN);
                json!(send_stream(target, Sender::overload(size, rate, ceiling), load).await?)
            }
            Action::Paced { packet_bytes } => {
                let (size, rate) = stream_limits(packet_bytes, load);
                let rate = rate.min(OVERLOAD_FACTOR * path.highest_rate).max(RATE_MIN);
                json!(send_stream(target, Sender::constant(size, rate), load).await?)
            }
            Action::SourceSeen => json!(self.source_seen.get()),
            Action::Udp => {
                let receiver = connect(target, Options::default()).await?.peer_addr()?;
                let receiver = SocketAddr::new(receiver.ip(), target.udp.port());
                let rate = load.bits_per_second.unwrap_or(0.0);
                let rate = rate.min(OVERLOAD_FACTOR * path.highest_rate).max(RATE_MIN);
                let interval = Duration::from_secs_f64(UDP_PAYLOAD as f64 * 8.0 / rate);
                let pattern = Pattern {
                    size: UDP_PAYLOAD,
                    ..Pattern::light(load.duration, interval)
                };
                let mut probes = on_thread(move |cancel| probe(receiver, pattern, cancel)).await?;
                for one_way in probes.outbound.iter_mut().chain(&mut probes.inbound) {
                    one_way.histogram.clear();
                }
                json!(probes)
            }
            Action::Iperf3 { reverse } => {
                let transfer = iperf3::run(target.tcp, load, reverse).await;
                json!(transfer.map_err(io::Error::other)?)
            }
            Action::Handshake => json!(iperf3::idle_rtt(target.tcp).await),
            Action::Disk => {
                let configured = local.config().disk_dir;
                let directory = configured.unwrap_or_else(|| local.cx.host.state_dir());
                json!(on_thread(move |cancel| disk::measure(&directory, cancel)).await?)
            }
            Action::Dns => {
                let pending = Dns {
                    seconds: self.started.elapsed().as_secs_f64(),
                    answered: false,
                };
                json!(self.dns.get().unwrap_or(&pending))
            }
        })
    }
}

/// Opens a connection, which also shows that the target agreed to receive load.
async fn connect(target: Target, options: Options) -> io::Result<TcpStream> {
    let token = target
        .token
        .ok_or_else(|| io::Error::other("the target is not a member"))?;
    tcp::connect(target.tcp, token, options).await
}

async fn reach(target: Target, mtu: Option<u32>) -> Leg {
    let connection = connect(target, Options::default()).await;
    let mtu = mtu.filter(|_| connection.is_ok());
    let route = on_thread(move |_| route::explore(target.udp, mtu)).await;
    Leg {
        route: Some(route.unwrap_or_default()),
        source: connection.as_ref().ok().and_then(|it| it.local_addr().ok()),
        connect_error: target
            .token
            .and(connection.err())
            .map(|error| error.to_string()),
        ..Leg::default()
    }
}

/// Returns the packet size and the highest rate that this node allows for a UDP stream.
fn stream_limits(packet_bytes: u32, load: Load) -> (u32, f64) {
    let size = packet_bytes.clamp(*PACKET_BYTES.start(), *PACKET_BYTES.end());
    let ceiling = stream::RATE_MAX.min(PACKET_RATE_MAX * f64::from(size) * 8.0);
    (size, load.bits_per_second.unwrap_or(ceiling).min(ceiling))
}

async fn send_stream(target: Target, sender: Sender, load: Load) -> io::Result<UdpStream> {
    on_thread(move |cancel| crate::measure::stream(target.udp, sender, load.duration, cancel)).await
}

async fn transfer(
    target: Target,
    mut load: Load,
    streams: u32,
    options: Options,
) -> io::Result<Transfer> {
    let streams = streams.clamp(1, tcp::STREAMS_MAX);
    load.bits_per_second = load.bits_per_second.map(|rate| rate / f64::from(streams));
    let connections = try_join_all((0..streams).map(|_| async move {
        // The port is known to be open, so a failure is probably due to loss.
        match connect(target, options).await {
            Err(_) => connect(target, options).await,
            connected => connected,
        }
    }))
    .await?;

    let senders = try_join_all(
        connections
            .into_iter()
            .map(|stream| on_thread(move |cancel| tcp::send(&stream, load, cancel))),
    );
    // Waiting for the last probe also lets the queue drain before the next sub-test.
    let probes = async {
        tokio::time::sleep(load.duration / 3).await;
        let pattern = Pattern::light(load.duration * 2 / 3, LIGHT_INTERVAL);
        on_thread(move |cancel| probe(target.udp, pattern, cancel)).await
    };
    let (transfers, probes) = tokio::try_join!(senders, probes)?;

    let total = transfers
        .into_iter()
        .reduce(tcp::combine)
        .unwrap_or_default();
    Ok(Transfer {
        rtt: probes.rtt.or(total.rtt),
        ..total
    })
}
