//! Tests of a real server and pool on loopback.

use crate::limits::{HANDSHAKES_MAX, RESPONSE_BYTES_MAX};
use crate::{Error, Handler, Pool, Response, Server, StatusCode, bind, pool, tls};
use futures_util::future::join_all;
use peermon_model::NodeId;
use peermon_trust::NodeKey;
use rustls::sign::CertifiedKey;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpSocket, TcpStream};

const SERVER: u8 = 1;
const MEMBER: u8 = 2;
const OUTSIDER: u8 = 3;
const DENIED_ADDRESS: [u8; 4] = [127, 0, 0, 9];

fn key(seed: u8) -> NodeKey {
    NodeKey::from_seed(&[seed; 32])
}

/// Echoes the path. `/leave` ends the membership of [`MEMBER`], and `/large` exceeds the size limit.
#[derive(Default)]
struct Echo {
    member_left: AtomicBool,
}

impl Handler for Echo {
    fn key(&self) -> NodeKey {
        key(SERVER)
    }

    fn allows(&self, address: IpAddr) -> bool {
        address != IpAddr::from(DENIED_ADDRESS)
    }

    fn is_member(&self, peer: NodeId) -> bool {
        peer == key(MEMBER).id() && !self.member_left.load(Relaxed)
    }

    fn respond(&self, path: &str) -> Response {
        self.member_left.fetch_or(path == "/leave", Relaxed);
        let body = match path {
            "/large" => vec![0; RESPONSE_BYTES_MAX + 1],
            _ => path.into(),
        };
        Response {
            status: StatusCode::OK,
            body,
        }
    }
}

struct Fixture {
    server: Arc<Server<Echo>>,
    address: SocketAddr,
    pool: Pool,
}

impl Fixture {
    fn new(client: u8) -> Self {
        let listener = bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let address = listener.local_addr().expect("bound");
        let server = Server::new(Echo::default());
        tokio::spawn(Arc::clone(&server).serve(listener));
        Fixture {
            server,
            address,
            pool: Pool::new(key(client)),
        }
    }

    async fn get(&self, path: &str) -> Result<Response, Error> {
        self.pool.get(key(SERVER).id(), &[self.address], path).await
    }

    async fn connect_from(&self, source: [u8; 4]) -> io::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((source, 0).into())?;
        socket.connect(self.address).await
    }

    fn counter(&self, name: &str) -> u64 {
        self.server
            .counters()
            .iter()
            .find(|counter| counter.0 == name)
            .expect("known counter")
            .1
    }
}

#[tokio::test]
async fn concurrent_requests_share_one_connection() {
    let fixture = Fixture::new(MEMBER);
    for response in join_all((0..50).map(|_| fixture.get("/a"))).await {
        assert_eq!(response.expect("a response").body, b"/a");
    }
    assert_eq!(fixture.counter("peer.accepted"), 1);
}

#[tokio::test]
async fn non_member_is_refused() {
    let fixture = Fixture::new(OUTSIDER);
    fixture.get("/").await.expect_err("not a member");
    assert_eq!(fixture.counter("peer.dropped.handshake"), 1);
}

#[tokio::test]
async fn member_id_without_its_private_key_is_refused() {
    let fixture = Fixture::new(MEMBER);
    let forged = CertifiedKey::new(
        tls::credentials(key(MEMBER)).cert.clone(),
        Arc::clone(&tls::credentials(key(OUTSIDER)).key),
    );
    let connector = tls::connector(Arc::new(forged), key(SERVER).id());

    // In TLS 1.3 the client may finish its handshake before the server rejects it.
    if let Ok(sender) = pool::handshake(&connector, fixture.address).await {
        pool::send(sender, "/").await.expect_err("a bad signature");
    }
    assert_eq!(fixture.counter("peer.dropped.handshake"), 1);
}

#[tokio::test]
async fn former_member_cannot_use_an_open_connection() {
    let fixture = Fixture::new(MEMBER);
    fixture.get("/leave").await.expect("still a member");
    fixture.get("/").await.expect_err("no longer a member");
}

#[tokio::test]
async fn server_with_another_key_is_refused() {
    let Fixture { pool, address, .. } = Fixture::new(MEMBER);
    let result = pool.get(key(OUTSIDER).id(), &[address], "/").await;
    assert!(matches!(result, Err(Error::Connect { .. })), "{result:?}");
}

#[tokio::test]
async fn oversized_response_is_an_error() {
    let fixture = Fixture::new(MEMBER);
    assert!(matches!(fixture.get("/large").await, Err(Error::TooLarge)));
    fixture.get("/").await.expect("the pool recovers");
}

#[tokio::test]
async fn silent_address_delays_neither_other_addresses_nor_other_peers() -> io::Result<()> {
    let Fixture { pool, address, .. } = Fixture::new(MEMBER);
    let silent = bind(([127, 0, 0, 1], 0).into())?;
    let addresses = [silent.local_addr()?, address];

    let stalled = join_all((0..50).map(|_| pool.get(key(OUTSIDER).id(), &addresses[..1], "/")));
    tokio::select! {
        biased;
        _ = stalled => panic!("the request waited for the silent peer"),
        response = pool.get(key(SERVER).id(), &addresses, "/") => response.expect("a response"),
    };
    Ok(())
}

#[tokio::test]
async fn connection_flood_does_not_lock_out_members() -> io::Result<()> {
    let fixture = Fixture::new(MEMBER);
    let mut flood = Vec::new();
    for _ in 0..2 * HANDSHAKES_MAX {
        flood.push(fixture.connect_from([127, 0, 0, 2]).await?);
    }

    fixture.get("/").await.expect("a response");
    assert!(fixture.counter("peer.dropped.limit") > 0);
    Ok(())
}

#[tokio::test]
async fn denied_address_is_dropped_before_the_handshake() -> io::Result<()> {
    let fixture = Fixture::new(MEMBER);
    let mut stream = fixture.connect_from(DENIED_ADDRESS).await?;
    assert_eq!(stream.read(&mut [0]).await?, 0);
    assert_eq!(fixture.counter("peer.dropped.address"), 1);
    Ok(())
}
