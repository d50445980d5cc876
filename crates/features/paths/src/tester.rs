//! Runs the sub-tests at one end of a path. Nodes and visitors share this code.

use crate::measure::host::{self, Counters};
use crate::measure::tcp::{self, Load, Options};
use crate::measure::{Destination, Pattern, on_thread, probe, route};
use crate::protocol::Action;
use futures_util::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use peermon_diagnosis::follow_up::MTU_MIN;
use peermon_diagnosis::stream::{self, OVERLOAD_FACTOR, Sender, UdpStream};
use peermon_diagnosis::{Dns, HostFacts, Leg, Probes, Transfer};
use serde_json::{Value, json};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Enough idle probes to show a loss of 0.5%, at about 0.5 Mbit/s.
const IDLE_INTERVAL: Duration = Duration::from_micros(1500);
/// For probes beside a transfer, and to servers outside the cluster.
const LIGHT_INTERVAL: Duration = Duration::from_millis(20);
/// Fits the smallest IPv6 MTU.
const UDP_PAYLOAD: usize = 1200;
/// The lowest rate in bits per second. To some tools, zero means no limit.
pub(crate) const RATE_MIN: f64 = 1e5;
/// The bits per second assumed of a path that carried packet trains as fast as they were sent.
const FAST_PATH_RATE: f64 = 80e6;
/// The IP packet sizes of a UDP stream. The smallest holds a probe over IPv6.
const PACKET_BYTES: RangeInclusive<u32> = 92..=1500;
/// The most packets per second of a UDP stream, which bounds the work of both ends.
const PACKET_RATE_MAX: f64 = 25e3;

/// The way to the other end of a test.
pub(crate) trait OtherEnd: Sync {
    /// Returns whether it accepts transfers and numbers its replies to probes.
    fn is_peermon(&self) -> bool;

    /// Returns a connection to send on, which also shows that the other end agreed to receive load.
    fn connect(&self, options: Options) -> BoxFuture<'_, io::Result<TcpStream>>;

    /// Returns its reflector, if that has a known address.
    fn reflector(&self) -> Option<Destination>;
}

/// What one end allows, whatever the coordinator asks for.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// In bits per second.
    pub(crate) max_rate: Option<f64>,
    pub(crate) max_duration: Duration,
}

impl Limits {
    /// Returns the load that is allowed of a requested one.
    pub(crate) fn apply(self, duration: Duration, rate: Option<f64>) -> Load {
        let rate = rate.into_iter().chain(self.max_rate).reduce(f64::min);
        Load {
            duration: duration.min(self.max_duration),
            bits_per_second: rate.map(|rate| rate.max(RATE_MIN)),
        }
    }
}

/// What this end has verified about the path to the other.
#[derive(Default)]
pub(crate) struct KnownPath {
    has_reflector: bool,
    /// Whether the other end has proved that it agreed to receive load.
    has_agreed: bool,
    mtu: Option<u32>,
    /// The most bits per second that the path was seen to carry.
    highest_rate: f64,
}

impl KnownPath {
    /// Returns why this end must not run `action` yet, as the predicate of a sentence.
    pub(crate) fn objection(&self, action: Action) -> Option<&'static str> {
        match action {
            Action::Latency if !self.has_reflector => Some("has found no reflector there"),
            Action::Overload { .. } | Action::Paced { .. }
                if !self.has_reflector || !self.has_agreed =>
            {
                Some("has no agreement to send load there")
            }
            _ => None,
        }
    }

    /// Returns the part of `rate` that a UDP stream may have, which nothing else slows down.
    fn udp_rate(&self, rate: f64) -> f64 {
        rate.min(OVERLOAD_FACTOR * self.highest_rate).max(RATE_MIN)
    }
}

/// Measures from this host, and records its activity.
pub(crate) struct Tester {
    interface: String,
    interface_mtu: Option<u32>,
    started: Instant,
    counters: Mutex<Option<Counters>>,
    dns: OnceLock<Dns>,
    source_seen: Arc<OnceLock<SocketAddr>>,
}

impl Tester {
    pub(crate) fn new(facts: &HostFacts) -> Tester {
        Tester {
            interface: facts.interface.clone(),
            interface_mtu: facts.mtu,
            started: Instant::now(),
            counters: Mutex::default(),
            dns: OnceLock::new(),
            source_seen: Arc::default(),
        }
    }

    /// Returns the place for the source of the other end's first connection.
    pub(crate) fn source_seen(&self) -> Arc<OnceLock<SocketAddr>> {
        Arc::clone(&self.source_seen)
    }

    /// Looks up the name of `other`, for [`Action::Dns`].
    pub(crate) async fn time_lookup(&self, other: IpAddr) {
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

    /// Returns the result of `action`, if it is one that sends nothing.
    pub(crate) async fn recorded(&self, action: Action) -> Option<io::Result<Value>> {
        match action {
            Action::Usage => Some(self.usage().await),
            Action::SourceSeen => Some(Ok(json!(self.source_seen.get()))),
            Action::Dns => {
                let pending = Dns {
                    seconds: self.started.elapsed().as_secs_f64(),
                    answered: false,
                };
                Some(Ok(json!(self.dns.get().unwrap_or(&pending))))
            }
            _ => None,
        }
    }

    /// Runs an action that sends to `other`. The caller first checks [`KnownPath::objection`].
    ///
    /// # Errors
    ///
    /// Fails if a connection breaks, or if `action` is not a measurement of the path.
    pub(crate) async fn measure(
        &self,
        other: &dyn OtherEnd,
        path: &mut KnownPath,
        action: Action,
        load: Load,
    ) -> io::Result<Value> {
        Ok(match action {
            Action::Reach => json!(reach(other, path, self.interface_mtu).await),
            Action::Latency => {
                let stateful = other.is_peermon();
                let interval = if stateful {
                    IDLE_INTERVAL
                } else {
                    LIGHT_INTERVAL
                };
                let bits = f64::from(*PACKET_BYTES.start()) * 8.0;
                let paced = load.bits_per_second.map_or(0.0, |rate| bits / rate);
                let interval = interval.max(Duration::from_secs_f64(paced));
                let pattern = Pattern {
                    stateful,
                    ..Pattern::light(load.duration, interval)
                };
                json!(send_probes(other, pattern).await?)
            }
            Action::Tcp {
                streams,
                fill_queue,
            } => {
                let options = Options {
                    fill_queue,
                    mtu: None,
                };
                json!(transfer(other, path, load, streams, options).await?)
            }
            Action::SmallSegments => {
                let options = Options {
                    fill_queue: false,
                    mtu: path.mtu.or(Some(MTU_MIN)),
                };
                json!(transfer(other, path, load, 1, options).await?)
            }
            Action::Overload { packet_bytes } => {
                let (size, ceiling) = stream_limits(packet_bytes, load);
                let sender = Sender::overload(size, path.udp_rate(f64::MAX), ceiling);
                json!(send_stream(other, sender, load).await?)
            }
            Action::Paced { packet_bytes } => {
                let (size, rate) = stream_limits(packet_bytes, load);
                let sender = Sender::constant(size, path.udp_rate(rate));
                json!(send_stream(other, sender, load).await?)
            }
            Action::Udp => {
                other.connect(Options::default()).await?;
                let rate = path.udp_rate(load.bits_per_second.unwrap_or(0.0));
                let interval = Duration::from_secs_f64(UDP_PAYLOAD as f64 * 8.0 / rate);
                let pattern = Pattern {
                    size: UDP_PAYLOAD,
                    ..Pattern::light(load.duration, interval)
                };
                let mut probes = send_probes(other, pattern).await?;
                for one_way in probes.outbound.iter_mut().chain(&mut probes.inbound) {
                    one_way.histogram.clear();
                }
                json!(probes)
            }
            _ => return Err(io::Error::other("it is not a measurement of the path")),
        })
    }

    async fn usage(&self) -> io::Result<Value> {
        let interface = self.interface.clone();
        let now = on_thread(move |_| Ok(Counters::read(&interface))).await?;
        let before = self.counters.lock().replace(now.clone());
        Ok(json!(now.since(before.as_ref().unwrap_or(&now))))
    }
}

async fn reach(other: &dyn OtherEnd, path: &mut KnownPath, mtu: Option<u32>) -> Leg {
    let connection = other.connect(Options::default()).await;
    let mtu = mtu.filter(|_| connection.is_ok());
    let route = match other.reflector() {
        Some(target) => on_thread(move |_| route::explore(target, mtu)).await.ok(),
        None => None,
    };
    let route = route.unwrap_or_default();

    let capacity = route.capacity_bits_per_second;
    let capacity = capacity.or(route.mtu.map(|_| FAST_PATH_RATE));
    path.highest_rate = path.highest_rate.max(capacity.unwrap_or(0.0));
    path.has_agreed = connection.is_ok();
    path.has_reflector = route.reachable;
    path.mtu = route.mtu;

    Leg {
        route: Some(route),
        source: connection.as_ref().ok().and_then(|it| it.local_addr().ok()),
        connect_error: connection
            .err()
            .filter(|_| other.is_peermon())
            .map(|error| error.to_string()),
        ..Leg::default()
    }
}

/// Returns the packet size and the highest rate that this end allows for a UDP stream.
fn stream_limits(packet_bytes: u32, load: Load) -> (u32, f64) {
    let size = packet_bytes.clamp(*PACKET_BYTES.start(), *PACKET_BYTES.end());
    let ceiling = stream::RATE_MAX.min(PACKET_RATE_MAX * f64::from(size) * 8.0);
    (size, load.bits_per_second.unwrap_or(ceiling).min(ceiling))
}

async fn send_probes(other: &dyn OtherEnd, pattern: Pattern) -> io::Result<Probes> {
    let Some(target) = other.reflector() else {
        return Ok(Probes::default());
    };
    on_thread(move |cancel| probe(target, pattern, cancel)).await
}

async fn send_stream(other: &dyn OtherEnd, sender: Sender, load: Load) -> io::Result<UdpStream> {
    let target = other.reflector().ok_or(io::ErrorKind::NotConnected)?;
    on_thread(move |cancel| crate::measure::stream(target, sender, load.duration, cancel)).await
}

async fn transfer(
    other: &dyn OtherEnd,
    path: &mut KnownPath,
    mut load: Load,
    streams: u32,
    options: Options,
) -> io::Result<Transfer> {
    let streams = streams.clamp(1, tcp::STREAMS_MAX);
    load.bits_per_second = load.bits_per_second.map(|rate| rate / f64::from(streams));
    let connections = try_join_all((0..streams).map(|_| async move {
        // The port is known to be open, so a failure is probably due to loss.
        match other.connect(options).await {
            Err(_) => other.connect(options).await,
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
        send_probes(other, Pattern::light(load.duration * 2 / 3, LIGHT_INTERVAL)).await
    };
    let (transfers, probes) = tokio::try_join!(senders, probes)?;

    let total = transfers
        .into_iter()
        .reduce(tcp::combine)
        .unwrap_or_default();
    path.highest_rate = path.highest_rate.max(total.bits_per_second);
    Ok(Transfer {
        rtt: probes.rtt.or(total.rtt),
        ..total
    })
}
