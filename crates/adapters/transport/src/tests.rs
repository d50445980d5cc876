//! Tests of real transports on loopback.

mod hostile;

use crate::budget::Meter;
use crate::connection::Connection;
use crate::limits::{
    GUEST_REQUEST_BYTES_MAX, GUESTS_MAX, IDLE_TIMEOUT, MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX,
    STREAM_WINDOW,
};
use crate::{Access, Directory, Target, Transport, bind, call_once, frame, tls};
use futures_util::future::{self, FutureExt, join_all};
use futures_util::{StreamExt, stream};
use peermon_api::{Caller, Dispatch, EndpointInfo, Error, Method, Reply, Route, Stream};
use peermon_model::NodeId;
use peermon_trust::NodeKey;
use rustls::sign::CertifiedKey;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const CLIENT: u8 = 1;
const SERVER: u8 = 2;
const RELAY: u8 = 3;
const OUTSIDER: u8 = 4;
const DENIED_ADDRESS: [u8; 4] = [127, 0, 0, 9];
/// Makes a node that no table lists a member.
const PROOF: &str = "proof";
const TIMEOUT: Duration = Duration::from_secs(60);

fn key(node: u8) -> NodeKey {
    NodeKey::from_seed(&[node; 32])
}

/// Three members and an outsider.
#[derive(Default)]
struct Network {
    nodes: Mutex<HashMap<NodeId, Node>>,
    counters: Mutex<HashMap<&'static str, usize>>,
    /// Items produced by endless streams, each of which holds a reference.
    produced: Arc<AtomicUsize>,
}

struct Node {
    transport: Transport,
    addresses: Vec<SocketAddr>,
    access: Access,
}

impl Network {
    fn new() -> Arc<Self> {
        let network = Arc::<Network>::default();
        for node in CLIENT..=OUTSIDER {
            let listener = bind(([127, 0, 0, 1], 0).into()).expect("a free port");
            let addresses = vec![listener.local_addr().expect("bound")];
            let transport =
                Transport::new(Arc::new(View(key(node), network.clone())), network.clone());
            tokio::spawn(transport.clone().serve(listener));
            network.nodes().insert(
                key(node).id(),
                Node {
                    transport,
                    addresses,
                    access: Access::Member,
                },
            );
        }
        network.with(OUTSIDER, |node| node.access = Access::Guest);
        network
    }

    fn nodes(&self) -> MutexGuard<'_, HashMap<NodeId, Node>> {
        self.nodes.lock().expect("not poisoned")
    }

    fn with<T>(&self, node: u8, action: impl FnOnce(&mut Node) -> T) -> T {
        action(self.nodes().get_mut(&key(node).id()).expect("a known node"))
    }

    fn transport(&self, node: u8) -> Transport {
        self.with(node, |node| node.transport.clone())
    }

    fn open(&self, from: u8, path: &'static str, body: &[u8]) -> Reply {
        let route = Route::peer(path).timeout(TIMEOUT);
        self.transport(from)
            .send(key(SERVER).id(), None, &route, body.into())
    }

    async fn call(&self, from: u8, path: &'static str, body: &[u8]) -> Result<Vec<u8>, Error> {
        self.open(from, path, body)
            .await?
            .next()
            .await
            .expect("a response")
    }

    async fn connect_from(&self, source: [u8; 4]) -> io::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((source, 0).into())?;
        socket
            .connect(self.with(SERVER, |node| node.addresses[0]))
            .await
    }

    fn counter(&self, name: &'static str) -> usize {
        *self
            .counters
            .lock()
            .expect("not poisoned")
            .entry(name)
            .or_default()
    }

    async fn wait_for_streams_to_end(&self) {
        let ended = async {
            while Arc::strong_count(&self.produced) > 1 {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, ended)
            .await
            .expect("the server drops its streams");
    }
}

impl Dispatch for Network {
    fn endpoints(&self) -> Vec<EndpointInfo> {
        Vec::new()
    }

    fn dispatch(&self, caller: Caller, _: Method, path: &str, body: Vec<u8>) -> Reply {
        let produced = Arc::clone(&self.produced);
        let count = move |_: &_| {
            produced.fetch_add(1, Relaxed);
        };
        let once = |item| stream::iter([Ok(item)]).boxed();
        let items = match path {
            "echo" | "guest/echo" => once(body),
            "caller" => once(caller.principal.to_string().into()),
            "zeros" | "guest/zeros" => {
                let length = String::from_utf8_lossy(&body).parse().expect("a length");
                once(vec![0; length])
            }
            "busy" => {
                let held = stream::pending().inspect(count).boxed();
                return future::pending().map(|()| Ok(held)).boxed();
            }
            "repeat" => stream::repeat(Ok(body)).inspect(count).boxed(),
            "silent" => stream::pending().inspect(count).boxed(),
            "fail" => once(body)
                .chain(stream::repeat(Err(Error::Conflict("a\x1bb".into()))))
                .boxed(),
            _ => return future::err(Error::NotFound(path.into())).boxed(),
        };
        future::ok(items).boxed()
    }
}

struct View(NodeKey, Arc<Network>);

impl Directory for View {
    fn key(&self) -> NodeKey {
        self.0.clone()
    }

    fn allows(&self, address: IpAddr) -> bool {
        address != IpAddr::from(DENIED_ADDRESS)
    }

    fn proof(&self) -> String {
        String::new()
    }

    fn access(&self, peer: NodeId, proof: &str) -> Access {
        match self.1.nodes().get(&peer) {
            Some(node) => node.access,
            None if proof == PROOF => Access::Member,
            None => Access::Guest,
        }
    }

    fn target(&self, peer: NodeId) -> Result<Target, Error> {
        let nodes = self.1.nodes();
        let node = nodes.get(&peer).ok_or(Error::NotFound(peer.short()))?;
        let target = Target {
            name: peer.short(),
            addresses: node.addresses.clone(),
        };
        (node.access == Access::Member)
            .then_some(target)
            .ok_or(Error::NotFound(peer.short()))
    }

    fn relays(&self, _: NodeId) -> Vec<NodeId> {
        vec![key(RELAY).id()]
    }

    fn request_dial_back(&self, peer: NodeId) -> bool {
        let transport = self.1.nodes()[&peer].transport.clone();
        let requester = self.0.id();
        tokio::spawn(async move { transport.dial_back(requester).await });
        true
    }

    fn count(&self, name: &'static str) {
        *self
            .1
            .counters
            .lock()
            .expect("not poisoned")
            .entry(name)
            .or_default() += 1;
    }
}

/// Returns a network for each way of connecting, with the counter that identifies it.
fn topologies() -> [(Arc<Network>, &'static str); 3] {
    [
        (&[][..], "peer.connected.direct"),
        (&[SERVER], "peer.connected.dial_back"),
        (&[SERVER, CLIENT], "peer.connected.relay"),
    ]
    .map(|(unreachable, counter)| {
        let network = Network::new();
        for &node in unreachable {
            network.with(node, |node| node.addresses.clear());
        }
        (network, counter)
    })
}

async fn assert_lost(mut items: Stream<Vec<u8>>) {
    let item = timeout(TIMEOUT, items.next()).await;
    assert!(
        matches!(item, Ok(Some(Err(Error::Unavailable(_))))),
        "{item:?}"
    );
}

#[tokio::test]
async fn requests_share_one_connection_and_identify_the_caller() {
    let expected = Ok(Caller::peer(key(CLIENT).id(), None)
        .principal
        .to_string()
        .into());
    for (network, counter) in topologies() {
        for response in join_all((0..50).map(|_| network.call(CLIENT, "caller", b""))).await {
            assert_eq!(response, expected);
        }
        assert_eq!(network.counter(counter), 1, "{counter}");
    }
}

#[tokio::test]
async fn errors_keep_their_type_and_end_the_stream() -> Result<(), Error> {
    let network = Network::new();
    assert_eq!(
        network.call(CLIENT, "x", b"").await,
        Err(Error::NotFound("x".into()))
    );
    let items: Vec<_> = network.open(CLIENT, "fail", b"").await?.collect().await;
    assert_eq!(items, [Ok(vec![]), Err(Error::Conflict("ab".into()))]);
    Ok(())
}

#[tokio::test]
async fn stalled_streams_are_bounded_and_delay_no_other_request() -> Result<(), Error> {
    const STREAMS: usize = 24;
    const ITEM: [u8; 4096] = [0; _];
    for (network, _) in topologies() {
        let stalled =
            future::try_join_all((0..STREAMS).map(|_| network.open(CLIENT, "repeat", &ITEM)))
                .await?;
        let mut produced = 0;
        while produced != network.produced.load(Relaxed) {
            produced = network.produced.load(Relaxed);
            assert!(produced * ITEM.len() < 2 * STREAMS * STREAM_WINDOW as usize);
            network.call(CLIENT, "echo", &vec![0; 300_000]).await?;
        }

        drop(stalled);
        network.wait_for_streams_to_end().await;
    }
    Ok(())
}

#[tokio::test]
async fn cancelling_many_streams_keeps_the_connection() -> Result<(), Error> {
    let network = Network::new();
    drop(future::try_join_all((0..2_000).map(|_| network.open(CLIENT, "silent", b""))).await?);
    network.wait_for_streams_to_end().await;
    network.call(CLIENT, "echo", b"").await?;
    assert_eq!(network.counter("peer.accepted"), 1);
    Ok(())
}

#[tokio::test]
async fn streams_close_when_either_end_stops_being_a_member() -> Result<(), Error> {
    for (former, remaining) in [(CLIENT, SERVER), (SERVER, CLIENT)] {
        for (network, _) in topologies() {
            let items = network.open(CLIENT, "silent", b"").await?;
            network.with(former, |node| node.access = Access::Guest);
            network.transport(remaining).maintain();

            assert_lost(items).await;
            network.wait_for_streams_to_end().await;
            network
                .call(CLIENT, "echo", b"")
                .await
                .expect_err("no longer a member");
        }
    }
    Ok(())
}

#[tokio::test]
async fn connection_stays_open_while_it_has_a_stream_or_is_used_periodically() -> Result<(), Error>
{
    let network = Network::new();
    let mut items = Some(network.open(CLIENT, "silent", b"").await?);
    for connections in [1, 2, 2] {
        for _ in 0..=IDLE_TIMEOUT.as_secs() {
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(1)).await;
            tokio::time::resume();
            sleep(Duration::from_millis(2)).await;
            network.transport(CLIENT).maintain();
        }
        network.call(CLIENT, "echo", b"").await?;
        assert_eq!(network.counter("peer.accepted"), connections);
        items.take();
    }
    Ok(())
}

#[tokio::test]
async fn silent_network_failure_is_detected_at_both_ends() -> Result<(), Box<dyn std::error::Error>>
{
    let network = Network::new();
    let proxy = bind(([127, 0, 0, 1], 0).into())?;
    let address = proxy.local_addr()?;
    let mut server = network.connect_from([127, 0, 0, 1]).await?;
    network.with(SERVER, |node| node.addresses = vec![address]);

    let request = tokio::spawn(network.open(CLIENT, "silent", b""));
    let (mut client, _) = proxy.accept().await?;
    let items = tokio::select! {
        items = request => items??,
        _ = tokio::io::copy_bidirectional(&mut client, &mut server) => panic!("closed early"),
    };

    // Both sockets stay open, but nothing is forwarded.
    tokio::time::pause();
    assert_lost(items).await;
    network.wait_for_streams_to_end().await;
    Ok(())
}

#[tokio::test]
async fn non_member_can_only_make_small_guest_requests() {
    let network = Network::new();
    let refused = network.call(OUTSIDER, "echo", b"").await;
    assert!(matches!(refused, Err(Error::Forbidden(_))), "{refused:?}");
    let tunnel = network
        .transport(OUTSIDER)
        .dial_back(key(SERVER).id())
        .await;
    assert!(matches!(tunnel, Err(Error::Forbidden(_))), "{tunnel:?}");

    let addresses = network.with(SERVER, |n| n.addresses.clone());
    let route = Route::peer("guest/echo");
    let call = |size| call_once(key(OUTSIDER), None, &addresses, &route, vec![0; size]);
    assert_eq!(call(1).await, Ok((key(SERVER).id(), vec![0])));
    assert!(matches!(
        call(GUEST_REQUEST_BYTES_MAX + 1).await,
        Err(Error::TooMany(_))
    ));
}

#[tokio::test]
async fn member_id_without_its_private_key_is_refused() -> io::Result<()> {
    let network = Network::new();
    let forged = CertifiedKey::new(
        tls::credentials(key(CLIENT)).cert.clone(),
        Arc::clone(&tls::credentials(key(OUTSIDER)).key),
    );
    let connector = tls::connector(Arc::new(forged), None);
    let stream = Box::new(network.connect_from([127, 0, 0, 1]).await?);

    // In TLS 1.3 the client may finish its handshake before the server rejects it.
    if let Ok(connection) =
        Connection::handshake(&connector, stream, crate::budget::GUESTS, None).await
    {
        assert!(connection.send("", "echo", "", None, vec![]).await.is_err());
    }
    assert_eq!(network.counter("peer.dropped.handshake"), 1);
    Ok(())
}

#[tokio::test]
async fn server_with_another_key_is_refused() {
    let addresses = Network::new().with(OUTSIDER, |node| node.addresses.clone());
    let route = Route::peer("echo");
    let result = call_once(
        key(CLIENT),
        Some(key(SERVER).id()),
        &addresses,
        &route,
        vec![],
    )
    .await;
    assert!(
        result
            .expect_err("the wrong key")
            .to_string()
            .contains("certificate")
    );
}

#[tokio::test]
async fn messages_are_limited_in_size() -> Result<(), Error> {
    let network = Network::new();
    let zeros = async |length: usize| {
        let length = length.to_string();
        network.call(CLIENT, "zeros", length.as_bytes()).await
    };
    assert!(matches!(
        zeros(MESSAGE_BYTES_MAX + 1).await,
        Err(Error::TooMany(_))
    ));
    assert_eq!(zeros(MESSAGE_BYTES_MAX).await?.len(), MESSAGE_BYTES_MAX);

    let body = vec![0; REQUEST_BYTES_MAX + 1];
    assert!(matches!(
        network.call(CLIENT, "echo", &body).await,
        Err(Error::TooMany(_))
    ));
    assert_eq!(
        network.call(CLIENT, "echo", &body[1..]).await?.len(),
        REQUEST_BYTES_MAX
    );
    Ok(())
}

#[tokio::test]
async fn long_error_is_shortened_to_fit_its_frame() {
    let meter = Meter::open(crate::budget::GUESTS, None, CancellationToken::new());
    let encoded = frame::encode(Err(Error::Conflict("\"".repeat(100_000))), 0);
    let decoded = frame::read(&mut &encoded[..], &meter, 0).await;
    assert!(
        matches!(decoded, Ok(Some(Err(Error::Conflict(_))))),
        "{decoded:?}"
    );
}

#[tokio::test]
async fn malformed_frames_are_errors() {
    let meter = Meter::open(crate::budget::GUESTS, None, CancellationToken::new());
    for (mut bytes, expected) in [
        (&[255, 255, 255, 255][..], "too big"),
        (&[0, 0, 0, 9, 0], "remaining"),
        (&[0, 0, 0, 1, 7], "unknown frame"),
        (&[0, 0, 0, 0], "unknown frame"),
    ] {
        let frame = frame::read(&mut bytes, &meter, MESSAGE_BYTES_MAX).await;
        let error = frame.expect_err(expected);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn dead_address_delays_neither_other_addresses_nor_other_peers() -> io::Result<()> {
    let network = Network::new();
    let silent = bind(([127, 0, 0, 1], 0).into())?;
    let address = silent.local_addr()?;
    network.with(RELAY, |node| node.addresses = vec![address]);
    network.with(SERVER, |node| node.addresses.insert(0, address));

    let client = network.transport(CLIENT);
    let stalled =
        join_all((0..50).map(|_| client.send(key(RELAY).id(), None, &Route::peer("echo"), vec![])));
    tokio::select! {
        biased;
        _ = stalled => panic!("the request waited for the dead peer"),
        response = network.call(CLIENT, "echo", b"") => response.expect("a response"),
    };
    Ok(())
}

#[tokio::test]
async fn connection_flood_from_many_addresses_does_not_lock_out_members() -> io::Result<()> {
    let network = Network::new();
    let mut flood = Vec::new();
    for index in 0..GUESTS_MAX + 20 {
        flood.push(network.connect_from([127, 0, 1, index as u8]).await?);
    }

    network.call(CLIENT, "echo", b"").await.expect("a response");
    assert!(network.counter("peer.dropped.limit") >= 20);
    assert_eq!(network.counter("peer.connected.dial_back"), 0);
    Ok(())
}

#[tokio::test]
async fn denied_address_is_dropped_before_the_handshake() -> io::Result<()> {
    let network = Network::new();
    assert_eq!(
        network
            .connect_from(DENIED_ADDRESS)
            .await?
            .read(&mut [0])
            .await?,
        0
    );
    assert_eq!(network.counter("peer.dropped.address"), 1);
    Ok(())
}
