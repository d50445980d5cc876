//! The checks of connections, ports and network settings in `peermon status --doctor`.

use crate::local::{Local, Reflectors, TEST_PORT, listen};
use crate::measure::{Pattern, on_thread, probe};
use crate::permit::can_be_peer;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesOrdered;
use peermon_api::doctor::{Check, CheckNetwork, NetworkChecks};
use peermon_api::{Call, ChooseAddress, Error, Route};
use peermon_diagnosis::tuning;
use peermon_diagnosis::units::delay;
use peermon_model::{NodeId, Record, Snapshot, Timestamp, rendezvous, units};
use peermon_runtime::{Context, live_peers, system_time};
use serde::{Deserialize, Serialize};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

/// Peers whose connection and clock are checked.
const PEERS_MAX: usize = 3;
/// History has a resolution of one second.
const CLOCK_OFFSET_MAX: f64 = 1.0;
/// Allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);

pub(crate) fn start(local: &Arc<Local>) {
    local.cx.router.peer_call(local, examine);
    local.cx.router.peer_call(&local.cx, connect_back);
    local
        .cx
        .router
        .peer_call(&(), |(), _, _: ReadClock| async { Ok(system_time()) });
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReadClock {}

impl Call for ReadClock {
    type Response = Timestamp;
    const ROUTE: Route = Route::peer("doctor/clock");
}

/// Asks a peer to try the caller's ports. Only this shows whether a firewall lets others in.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ConnectBack {
    /// The TCP and UDP ports for path tests, if they are open.
    test_ports: Option<(u16, u16)>,
}

/// The ports that a peer could not reach.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Blocked {
    /// The address at which it has tried them.
    address: IpAddr,
    gossip_tcp: bool,
    test_tcp: bool,
    test_udp: bool,
}

impl Call for ConnectBack {
    type Response = Blocked;
    const ROUTE: Route = Route::peer("doctor/connect-back").timeout(Duration::from_secs(6));
}

async fn examine(
    local: Arc<Local>,
    _: NodeId,
    request: CheckNetwork,
) -> Result<NetworkChecks, Error> {
    let cx = &local.cx;
    let table = cx.host.table();
    let others = live_peers(&table).map(|node| node.record.id);
    let peers = rendezvous::rank(&cx.host.name(), others);
    let peers: Vec<&Record> = peers
        .iter()
        .take(PEERS_MAX)
        .filter_map(|id| Some(&*table.node(id)?.record))
        .collect();
    let (outbound, names, inbound, mtu) = tokio::join!(
        join_all(peers.iter().map(|peer| check_peer(cx, peer))),
        join_all(peers.iter().map(|peer| check_name(cx, peer))),
        check_inbound(&local, &table, &peers),
        crate::black_hole::check(&local, &peers)
    );

    let towards = peers
        .first()
        .and_then(|peer| peer.address())
        .map_or(local.address(), |address| address.ip());
    let facts = local.endpoint(towards).await?.facts;
    let detail = facts
        .clock_error_seconds
        .map_or("the system clock is not synchronised".into(), |error| {
            format!("synchronised to within {}", delay(error))
        });
    let mut host = vec![Check::new(
        "clock",
        facts.clock_error_seconds.is_some(),
        detail,
        "timedatectl set-ntp true",
    )];
    host.extend(tuning::check(&facts, request.rtt_seconds));
    Ok(NetworkChecks {
        peers: outbound
            .into_iter()
            .chain(names.into_iter().flatten())
            .chain(inbound)
            .chain(mtu)
            .collect(),
        host,
    })
}

async fn check_peer(cx: &Context, peer: &Record) -> Check {
    let name = format!("peer {}", peer.name);
    let before = system_time();
    match cx.peer_call(peer.id, &ReadClock {}).await {
        Ok(time) => {
            let offset = time
                .since(system_time())
                .max(before.since(time))
                .as_secs_f64();
            let agrees = offset < CLOCK_OFFSET_MAX;
            let detail = if agrees {
                "connected; the clocks agree".into()
            } else {
                format!("the clocks differ by {}", units::seconds(offset))
            };
            Check::new(&name, agrees, detail, "timedatectl set-ntp true")
        }
        Err(error) => Check::new(
            &name,
            false,
            error.to_string(),
            "allow the gossip port over TCP too",
        ),
    }
}

/// Says which of a peer's addresses this node uses, if it has several or its name leads to another.
async fn check_name(cx: &Context, peer: &Record) -> Option<Check> {
    let request = ChooseAddress {
        node: peer.id,
        prefer: None,
        ip_version: None,
    };
    let chosen = cx.peer_call(cx.host.id(), &request).await.ok()?;
    let detail = match chosen.unanswered {
        Some(named) => format!(
            "{}, because it does not answer at {named}, the address of its name",
            chosen.address
        ),
        None if peer.addresses.len() < 2 => return None,
        None => chosen.address.to_string(),
    };
    Some(Check {
        name: format!("address of {}", peer.name),
        ok: chosen.unanswered.is_none(),
        detail,
        fix: None,
    })
}

/// Checks that the test port can be opened, and that `peers` can reach this node's ports.
async fn check_inbound(local: &Local, table: &Snapshot, peers: &[&Record]) -> Vec<Check> {
    let own = table.node(&table.me);
    let Some(address) = own.and_then(|node| node.record.address()) else {
        return Vec::new();
    };
    // A running test is using the port, and a new one must not find it taken.
    let slot = if local.is_testing() {
        None
    } else {
        local.reserve().await.ok()
    };
    let sockets = slot.as_ref().map(|_| open_test_port(local));
    let test_ports = sockets.as_ref().and_then(|sockets| {
        let (tcp, udp) = sockets.as_ref().ok()?;
        Some((tcp[0].local_addr().ok()?.port(), udp.port()))
    });

    let request = ConnectBack { test_ports };
    let calls = peers
        .iter()
        .map(|peer| local.cx.peer_call(peer.id, &request));
    let answers: Vec<_> = std::iter::zip(peers, join_all(calls).await)
        .filter_map(|(peer, answer)| Some((peer.name.as_str(), answer.ok()?)))
        .collect();
    let check = |name: &str, port: String, is_blocked: fn(&Blocked) -> bool| {
        let blocked = answers.iter().filter(|(_, answer)| is_blocked(answer));
        let tried = blocked
            .clone()
            .next()
            .map_or(address.ip(), |(_, answer)| answer.address);
        let blocked: Vec<_> = blocked.map(|(peer, _)| *peer).collect();
        // Each call that failed is reported by `check_peer`, but proves nothing about this port.
        let is_untested = answers.is_empty() && !peers.is_empty();
        let detail = if is_untested {
            format!("{port} could not be tested, because no peer answered")
        } else if answers.is_empty() {
            format!("{port} can be opened; no peer has tried it")
        } else if blocked.is_empty() {
            format!("{port} is reachable")
        } else {
            format!("{port} is not reachable from {}", blocked.join(", "))
        };
        let fix = format!("allow incoming {port} on {tried} in the firewall");
        Check::new(name, blocked.is_empty() && !is_untested, detail, fix)
    };

    let port = format!("TCP port {}", address.port());
    let mut checks = vec![check("peer port", port, |blocked| blocked.gossip_tcp)];
    if let Some((tcp, udp)) = test_ports {
        checks.extend([
            check("path test TCP", format!("TCP port {tcp}"), |b| b.test_tcp),
            check("path test UDP", format!("UDP port {udp}"), |b| b.test_udp),
        ]);
    } else if let Some(Err(detail)) = sockets {
        let fix = "set path.port to a free port";
        checks.push(Check::new("path test port", false, detail, fix));
    }
    checks
}

/// Opens the test port on each advertised address.
fn open_test_port(local: &Local) -> Result<(Vec<TcpListener>, Reflectors), String> {
    let address = local.address();
    let configured = local.config().port;
    let wanted = configured.unwrap_or(if address.is_loopback() { 0 } else { TEST_PORT });
    let failed = |error: io::Error| format!("cannot open {wanted}: {error}");
    let mut tcp = vec![listen(address, Some(wanted), TEST_PORT).map_err(failed)?];
    let port = tcp[0].local_addr().map_err(failed)?.port();
    // Behind NAT, the first listener already covers all addresses.
    tcp.extend(
        local
            .other_addresses()
            .into_iter()
            .filter_map(|other| listen(other, Some(port), TEST_PORT).ok()),
    );
    let udp = local.reflectors().map_err(failed)?;
    if wanted != 0 && udp.port() != wanted {
        return Err(format!("UDP {wanted} is in use"));
    }
    Ok((tcp, udp))
}

/// Tries the ports of `caller`, at the addresses that it advertises and no others.
async fn connect_back(cx: Context, caller: NodeId, request: ConnectBack) -> Result<Blocked, Error> {
    let table = cx.host.table();
    let own = table.node(&table.me).map(|node| &node.record.addresses);
    let addresses = table
        .node(&caller)
        .into_iter()
        .flat_map(|node| &node.record.addresses)
        .filter(|to| can_be_peer(&table, to.ip()))
        .filter(|to| own.is_some_and(|own| own.iter().any(|a| a.is_ipv4() == to.is_ipv4())));
    let mut attempts = Vec::new();
    for address in addresses {
        attempts.push(try_ports(*address, &request));
    }

    // If nothing at all answers at one address, but does at the next, that is a broken network and not a firewall.
    let mut attempts = FuturesOrdered::from_iter(attempts);
    let mut first = None;
    while let Some(blocked) = attempts.next().await {
        let has_open_test_port =
            request.test_ports.is_some() && !(blocked.test_tcp && blocked.test_udp);
        if !blocked.gossip_tcp || has_open_test_port {
            return Ok(blocked);
        }
        first.get_or_insert(blocked);
    }
    first.ok_or_else(|| Error::NotFound("the nodes have no IP version in common".into()))
}

async fn try_ports(address: SocketAddr, request: &ConnectBack) -> Blocked {
    let tcp_blocked = |port: u16| async move {
        let connect = TcpStream::connect((address.ip(), port));
        !matches!(
            tokio::time::timeout(CONNECT_TIMEOUT, connect).await,
            Ok(Ok(_))
        )
    };
    let test_tcp = async {
        match request.test_ports {
            Some((port, _)) => tcp_blocked(port).await,
            None => false,
        }
    };
    let test_udp = async {
        let Some((_, port)) = request.test_ports else {
            return false;
        };
        let target = SocketAddr::new(address.ip(), port);
        let pattern = Pattern::light(Duration::from_millis(300), Duration::from_millis(50));
        let probes = on_thread(move |cancel| probe(target.into(), pattern, cancel)).await;
        !probes.is_ok_and(|probes| probes.received > 0)
    };
    let (gossip_tcp, test_tcp, test_udp) =
        tokio::join!(tcp_blocked(address.port()), test_tcp, test_udp);
    Blocked {
        address: address.ip(),
        gossip_tcp,
        test_tcp,
        test_udp,
    }
}
