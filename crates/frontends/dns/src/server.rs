//! UDP and TCP listeners for the [`Responder`].

use crate::counters::{Counter, Counters};
use crate::error::StartError;
use crate::limits::{
    ANSWERS_MAX, CONNECTIONS_MAX, CONNECTIONS_PER_ADDRESS_MAX, RATE_SLIP, REQUEST_BYTES_MAX,
    TCP_IDLE_TIMEOUT, TCP_WRITE_TIMEOUT,
};
use crate::rate::RateLimiter;
use crate::responder::{Responder, Transport};
use crate::services::ServiceLookup;
use crate::zone::{self, Zone};
use peermon_api::ClusterTable;
use peermon_model::{AllowList, Instant};
use peermon_socket::TcpClient;
use socket2::{Domain, Socket, Type};
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// DNS server settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// Addresses to bind for both UDP and TCP. Port 0 selects a port that is free for both.
    pub listen: Vec<SocketAddr>,
    /// The zone's name.
    pub zone: String,
    /// TTL of all records in seconds.
    pub ttl: u32,
    /// Number of nodes in a response for `best`.
    pub answers: usize,
    /// Names for the NS records. Defaults to `ns.ZONE` if empty.
    pub name_servers: Vec<String>,
    /// Allowed client networks. An empty list allows all clients.
    pub allow: AllowList,
    /// Requests per second for each client network. Zero disables the limit.
    pub rate_max: u32,
}

/// Number of attempts to find a port that is free for both UDP and TCP.
const PORT_ATTEMPTS: usize = 16;

/// A running DNS server. Dropping it stops the server.
#[derive(Debug)]
pub struct Server {
    addresses: Vec<SocketAddr>,
    counters: Arc<Counters>,
    _tasks: JoinSet<()>,
}

/// State shared by all tasks. They run on one thread, so the locks are uncontended.
struct Shared {
    responder: Mutex<Responder>,
    /// Separate limiters for UDP and TCP, so that spoofed UDP traffic cannot block a client's TCP
    /// retry.
    limiters: [Mutex<RateLimiter>; 2],
    connections: Mutex<HashMap<IpAddr, usize>>,
    counters: Arc<Counters>,
    allow: AllowList,
    started: std::time::Instant,
}

impl Server {
    /// Binds all addresses and serves them on `runtime`.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid or an address cannot be bound.
    pub fn start(
        config: &Config,
        service: Arc<dyn ClusterTable>,
        services: Option<ServiceLookup>,
        runtime: &Handle,
    ) -> Result<Server, StartError> {
        let mut zone = Zone::new(&config.zone)?;
        zone.ttl = config.ttl;
        zone.answers = Some(config.answers)
            .filter(|n| (1..=ANSWERS_MAX).contains(n))
            .ok_or(StartError::Answers(config.answers))?;
        zone.name_servers = config
            .name_servers
            .iter()
            .map(|n| zone::parse_name(n))
            .collect::<Result<_, _>>()?;

        let sockets = config
            .listen
            .iter()
            .map(|a| bind(*a, &config.listen))
            .collect::<Result<Vec<_>, _>>()?;
        let addresses: Vec<SocketAddr> = sockets.iter().map(|(_, _, a)| *a).collect();
        zone.addresses = addresses
            .iter()
            .map(SocketAddr::ip)
            .filter(|a| !a.is_unspecified())
            .collect();
        zone.addresses.dedup();

        let counters = Arc::new(Counters::default());
        let shared = Arc::new(Shared {
            responder: Mutex::new(
                Responder::new(zone, service, counters.clone()).with_services(services),
            ),
            limiters: [(); 2].map(|()| Mutex::new(RateLimiter::new(config.rate_max))),
            connections: Mutex::default(),
            counters: counters.clone(),
            allow: config.allow.clone(),
            started: std::time::Instant::now(),
        });

        let _guard = runtime.enter();
        let mut tasks = JoinSet::new();
        for (udp, tcp, _) in sockets {
            let udp = UdpSocket::from_std(udp).map_err(StartError::Register)?;
            let tcp = TcpListener::from_std(tcp).map_err(StartError::Register)?;
            tasks.spawn(serve_udp(udp, shared.clone()));
            tasks.spawn(accept_tcp(tcp, shared.clone()));
        }
        Ok(Server {
            addresses,
            counters,
            _tasks: tasks,
        })
    }

    /// Returns the bound addresses with their actual ports.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns a handle to the live counters.
    pub fn counters(&self) -> Arc<Counters> {
        self.counters.clone()
    }
}

/// TCP listen backlog.
const BACKLOG: i32 = 128;

type Bound = (std::net::UdpSocket, std::net::TcpListener, SocketAddr);

/// Binds UDP and TCP sockets on the same port. `listen` contains all configured addresses.
fn bind(address: SocketAddr, listen: &[SocketAddr]) -> Result<Bound, StartError> {
    // A dual-stack socket would conflict with a separate IPv4 socket on the same port.
    let only_v6 = address.is_ipv6()
        && listen
            .iter()
            .any(|a| a.is_ipv4() && a.port() == address.port());
    let bind_error = |protocol| {
        move |source| StartError::Bind {
            address,
            protocol,
            source,
        }
    };

    let mut attempt = 0;
    loop {
        attempt += 1;
        let udp: std::net::UdpSocket = open(address, Type::DGRAM, only_v6)
            .map_err(bind_error("UDP"))?
            .into();
        let local = udp.local_addr().map_err(bind_error("UDP"))?;
        let tcp = match open(local, Type::STREAM, only_v6).map(std::net::TcpListener::from) {
            Err(_) if address.port() == 0 && attempt < PORT_ATTEMPTS => continue,
            other => other.map_err(bind_error("TCP"))?,
        };
        udp.set_nonblocking(true).map_err(bind_error("UDP"))?;
        tcp.set_nonblocking(true).map_err(bind_error("TCP"))?;
        return Ok((udp, tcp, local));
    }
}

fn open(address: SocketAddr, kind: Type, only_v6: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if only_v6 {
        socket.set_only_v6(true)?;
    }
    if kind == Type::STREAM {
        // Allow a restart while old connections are in TIME_WAIT.
        socket.set_reuse_address(true)?;
    }
    socket.bind(&address.into())?;
    if kind == Type::STREAM {
        socket.listen(BACKLOG)?;
    }
    Ok(socket)
}

impl Shared {
    fn now(&self) -> Instant {
        Instant::ZERO + self.started.elapsed()
    }

    fn respond(&self, request: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let unix = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |d| d.as_secs());
        // The 32-bit serial wraps in 2106, which serial arithmetic (RFC 1982) allows.
        let respond = || lock(&self.responder).respond(request, transport, self.now(), unix as u32);
        // A panic must not end the task that serves all UDP clients.
        catch_unwind(AssertUnwindSafe(respond)).ok()?
    }

    fn within_rate(&self, client: IpAddr, transport: Transport) -> bool {
        lock(&self.limiters[usize::from(transport == Transport::Tcp)])
            .try_acquire(client, self.now())
    }
}

/// Locks `mutex`, ignoring poisoning. A panic cannot leave the shared state inconsistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Delay after a socket error, to prevent a busy loop.
const ERROR_BACKOFF: Duration = Duration::from_millis(50);

async fn serve_udp(socket: UdpSocket, shared: Arc<Shared>) {
    // The extra byte makes oversized requests detectable.
    let mut buffer = vec![0; REQUEST_BYTES_MAX + 1];
    loop {
        let (length, peer) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            Err(e) => {
                // Linux also reports delivery errors for earlier responses here.
                shared.counters.increment(Counter::SocketErrors);
                tracing::debug!(error = %e, "cannot receive a DNS request");
                tokio::time::sleep(ERROR_BACKOFF).await;
                continue;
            }
        };

        let request = &buffer[..length];
        shared.counters.increment(Counter::Udp);
        // Port 0 cannot receive a response.
        if !shared.allow.allows(peer.ip()) || peer.port() == 0 {
            shared.counters.increment(Counter::NotAllowed);
            continue;
        }

        let response = if shared.within_rate(peer.ip(), Transport::Udp) {
            shared.respond(request, Transport::Udp)
        } else if shared
            .counters
            .increment(Counter::RateLimited)
            .is_multiple_of(RATE_SLIP)
        {
            let truncate = || lock(&shared.responder).truncated_response(request);
            catch_unwind(AssertUnwindSafe(truncate)).unwrap_or_default()
        } else {
            None
        };

        // If sending fails, the client will retry.
        if let Some(response) = response
            && let Err(e) = socket.send_to(&response, peer).await
        {
            shared.counters.increment(Counter::SocketErrors);
            tracing::debug!(error = %e, "cannot send a DNS response");
        }
    }
}

async fn accept_tcp(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(received) => received,
            Err(e) => {
                shared.counters.increment(Counter::SocketErrors);
                tracing::debug!(error = %e, "cannot accept a DNS connection");
                tokio::time::sleep(ERROR_BACKOFF).await;
                continue;
            }
        };

        if !shared.allow.allows(peer.ip()) {
            shared.counters.increment(Counter::NotAllowed);
            continue;
        }
        while connections.try_join_next().is_some() {}
        match ConnectionPermit::acquire(&shared, peer.ip()) {
            Some(permit) => drop(connections.spawn(serve_connection(stream, peer.ip(), permit))),
            None => drop(shared.counters.increment(Counter::Connections)),
        }
    }
}

/// Counts one TCP connection against the limits until dropped.
struct ConnectionPermit {
    shared: Arc<Shared>,
    client: IpAddr,
}

impl ConnectionPermit {
    fn acquire(shared: &Arc<Shared>, client: IpAddr) -> Option<ConnectionPermit> {
        let mut open = lock(&shared.connections);
        let client_count = open.get(&client).copied().unwrap_or(0);
        if open.values().sum::<usize>() >= CONNECTIONS_MAX
            || client_count >= CONNECTIONS_PER_ADDRESS_MAX
        {
            return None;
        }
        open.insert(client, client_count + 1);
        Some(ConnectionPermit {
            shared: shared.clone(),
            client,
        })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = lock(&self.shared.connections);
        match open.get_mut(&self.client) {
            Some(n) if *n > 1 => *n -= 1,
            _ => drop(open.remove(&self.client)),
        }
    }
}

/// Serves a connection, and keeps its permit until the client has received the responses.
async fn serve_connection(stream: TcpStream, client: IpAddr, permit: ConnectionPermit) {
    let mut socket = TcpClient::new(stream);
    serve_requests(socket.stream(), client, &permit.shared).await;
    timeout(TCP_WRITE_TIMEOUT, socket.finish()).await.ok();
}

/// Serves length-prefixed requests (RFC 7766) until the client disconnects or is idle.
async fn serve_requests(stream: &mut TcpStream, client: IpAddr, shared: &Shared) {
    let mut buffer = vec![0; REQUEST_BYTES_MAX];
    loop {
        let request = async {
            let length = usize::from(stream.read_u16().await?);
            let Some(body) = buffer.get_mut(..length) else {
                return Ok(None);
            };
            stream.read_exact(body).await?;
            io::Result::Ok(Some(length))
        };
        let length = match timeout(TCP_IDLE_TIMEOUT, request).await {
            Err(_) => {
                shared.counters.increment(Counter::Idle);
                return;
            }
            Ok(Ok(None)) => {
                shared.counters.increment(Counter::TooLong);
                return;
            }
            Ok(Ok(Some(length))) => length,
            // The client disconnected.
            Ok(Err(_)) => return,
        };

        shared.counters.increment(Counter::Tcp);
        if !shared.within_rate(client, Transport::Tcp) {
            shared.counters.increment(Counter::RateLimited);
            return;
        }

        let Some(response) = shared.respond(&buffer[..length], Transport::Tcp) else {
            return;
        };
        let Ok(response_length) = u16::try_from(response.len()) else {
            return;
        };
        let framed = [&response_length.to_be_bytes()[..], &response].concat();
        match timeout(TCP_WRITE_TIMEOUT, stream.write_all(&framed)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => {
                shared.counters.increment(Counter::Idle);
                return;
            }
        }
    }
}
