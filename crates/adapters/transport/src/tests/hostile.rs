//! Tests of the limits, against a scripted peer.

use super::{CLIENT, Network, OUTSIDER, PROOF, RELAY, SERVER, TIMEOUT, key};
use crate::limits::{
    GUEST_RESPONSE_BYTES_MAX, GUEST_STREAMS_MAX, HEADER_BYTES_MAX, MEMBER_BUDGET,
    MEMBER_CONNECTIONS_MAX, STREAM_WINDOW,
};
use crate::testing::{HostilePeer, Session, error_frame, item_frame};
use crate::{bind, call_once};
use futures_util::future;
use peermon_api::{Error, Route};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const MIB: usize = 1 << 20;
const GUEST_MEMORY: &str = "peer.dropped.guest_memory";
const MEMBER_MEMORY: &str = "peer.dropped.member_memory";

type TestResult = Result<(), Box<dyn std::error::Error>>;

impl Network {
    fn address(&self) -> SocketAddr {
        self.with(SERVER, |node| node.addresses[0])
    }

    async fn connect(&self, peer: &HostilePeer) -> io::Result<Session> {
        peer.connect(self.address()).await
    }

    async fn wait_for_count(&self, name: &'static str, count: usize) {
        let counted = async {
            while self.counter(name) < count {
                sleep(Duration::from_millis(10)).await;
                self.transport(SERVER).maintain();
            }
        };
        timeout(TIMEOUT, counted).await.expect(name);
    }

    /// Checks that a member was evicted, and that another one is still served.
    async fn assert_member_evicted(&self) -> TestResult {
        self.wait_for_count(MEMBER_MEMORY, 1).await;
        self.call(CLIENT, "echo", &vec![0; MIB]).await?;
        Ok(())
    }
}

fn listed_member() -> HostilePeer {
    HostilePeer::new(key(RELAY))
}

fn unlisted_member() -> HostilePeer {
    HostilePeer {
        proof: PROOF.into(),
        ..HostilePeer::outsider()
    }
}

async fn call_stranger(address: SocketAddr, request: &str) -> Result<Vec<u8>, Error> {
    let route = Route::peer("guest/zeros").timeout(TIMEOUT);
    let response = call_once(key(OUTSIDER), None, &[address], &route, request.into()).await;
    response.map(|(_, response)| response)
}

/// Returns the outcome of a call to a stranger that sends `body` and then stalls.
async fn start_stranger(body: &[u8]) -> io::Result<impl Future<Output = Option<Error>> + use<>> {
    let listener = bind(([127, 0, 0, 1], 0).into())?;
    let call = tokio::spawn(call_stranger(listener.local_addr()?, ""));
    let mut session = HostilePeer::outsider().accept(&listener).await?;
    let stream = session.begin_response().await?;
    session.send(stream, body).await.ok();
    Ok(async move {
        let (result, ()) = tokio::join!(call, session.wait_until_closed());
        result.expect("the call does not panic").err()
    })
}

#[tokio::test]
async fn error_from_a_stranger_keeps_only_its_kind() -> TestResult {
    for (json, code) in [
        (r#"{"code":"forbidden","message":"erase it"}"#, "forbidden"),
        (r#"{"code":"erase it","message":""}"#, "unavailable"),
    ] {
        let error = start_stranger(&error_frame(json.as_bytes())).await?.await;
        let error = error.ok_or("no error")?;
        assert_eq!(error.code(), code);
        assert!(!error.to_string().contains("erase"), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn oversized_response_from_a_stranger_is_refused() -> TestResult {
    let long_error = format!(
        r#"{{"code":"conflict","message":"{}"}}"#,
        "x".repeat(10_000)
    );
    let long_item = vec![0; GUEST_RESPONSE_BYTES_MAX + 1];
    for body in [error_frame(long_error.as_bytes()), item_frame(&long_item)] {
        let error = start_stranger(&body).await?.await;
        assert!(matches!(error, Some(Error::TooMany(_))), "{error:?}");
    }
    Network::new()
        .wait_for_count("peer.dropped.oversized", 2)
        .await;
    Ok(())
}

#[tokio::test]
async fn stalled_strangers_share_a_budget_and_do_not_block_a_join() -> TestResult {
    let network = Network::new();
    let unfinished = &item_frame(&vec![0; 5 * MIB])[..9 * MIB / 2];
    let first = start_stranger(unfinished).await?;
    let _others = [
        start_stranger(unfinished).await?,
        start_stranger(unfinished).await?,
    ];

    let response = call_stranger(network.address(), &(2 * MIB).to_string()).await?;
    assert_eq!(response.len(), 2 * MIB);
    assert!(matches!(first.await, Some(Error::TooMany(_))));
    network.wait_for_count(GUEST_MEMORY, 1).await;
    Ok(())
}

#[tokio::test]
async fn guest_that_never_reads_cannot_hold_large_responses() -> TestResult {
    let network = Network::new();
    let mut session = network.connect(&HostilePeer::outsider()).await?;
    session.set_window(0).await?;
    for _ in 0..3 {
        let length = (6 * MIB).to_string();
        session.request("guest/zeros", length.as_bytes()).await?;
    }
    network.wait_for_count(GUEST_MEMORY, 1).await;
    Ok(())
}

#[tokio::test]
async fn guest_cannot_open_many_streams() -> TestResult {
    let network = Network::new();
    let mut session = network.connect(&HostilePeer::outsider()).await?;
    session.set_window(0).await?;
    for _ in 0..4 * GUEST_STREAMS_MAX {
        session.open("echo").await?;
    }
    timeout(TIMEOUT, session.wait_until_closed()).await?;
    assert_eq!(network.counter("peer.dropped.limit"), 1);
    assert!(network.counter("peer.dropped.not_member") <= GUEST_STREAMS_MAX);
    Ok(())
}

#[tokio::test]
async fn large_headers_close_the_connection() -> TestResult {
    let network = Network::new();
    let mut session = network.connect(&listed_member()).await?;
    session.open(&"x".repeat(HEADER_BYTES_MAX as usize)).await?;
    timeout(TIMEOUT, session.wait_until_closed()).await?;
    network.wait_for_count("peer.dropped.oversized", 1).await;
    Ok(())
}

#[tokio::test]
async fn unlisted_member_can_open_many_streams() -> TestResult {
    const STREAMS: usize = 500;
    let network = Network::new();
    let mut session = network.connect(&unlisted_member()).await?;
    for _ in 0..STREAMS {
        session.request("silent", b"").await?;
    }

    let body = vec![7; MIB];
    let stream = session.request("echo", &body).await?;
    assert!(session.receive().await? == (stream, item_frame(&body)));
    assert_eq!(Arc::strong_count(&network.produced), STREAMS + 1);
    Ok(())
}

#[tokio::test]
async fn unfinished_requests_are_limited_across_connections_and_keys() -> TestResult {
    let body = vec![0; 5 * MIB];
    for peer in [listed_member, unlisted_member] {
        let network = Network::new();
        let mut sessions = Vec::new();
        for _ in 0..=MEMBER_BUDGET / body.len() {
            let mut session = network.connect(&peer()).await?;
            let stream = session.open("echo").await?;
            session.send(stream, &body).await.ok();
            sessions.push(session);
        }
        network.assert_member_evicted().await?;
    }
    Ok(())
}

#[tokio::test]
async fn responses_that_a_member_does_not_read_are_limited() -> TestResult {
    let network = Network::new();
    let mut session = network.connect(&listed_member()).await?;
    session.set_window(0).await?;
    for _ in 0..=MEMBER_BUDGET / (8 * MIB) {
        let length = (8 * MIB).to_string();
        session.request("zeros", length.as_bytes()).await.ok();
    }
    network.assert_member_evicted().await
}

#[tokio::test]
async fn requests_that_handlers_keep_are_limited() -> TestResult {
    let network = Network::new();
    let mut session = network.connect(&listed_member()).await?;
    for _ in 0..3 {
        session.request("busy", &vec![0; MIB]).await.ok();
    }
    network.assert_member_evicted().await?;
    network.wait_for_streams_to_end().await;
    Ok(())
}

#[tokio::test]
async fn responses_that_the_caller_does_not_read_are_limited() -> TestResult {
    let network = Network::new();
    let listener = bind(([127, 0, 0, 1], 0).into())?;
    let address = listener.local_addr()?;
    network.with(RELAY, |node| node.addresses = vec![address]);

    let route = Route::peer("silent").timeout(TIMEOUT);
    let requests = (0..=MEMBER_BUDGET / STREAM_WINDOW as usize).map(|_| {
        network
            .transport(SERVER)
            .send(key(RELAY).id(), None, &route, vec![])
    });
    let _unread = tokio::spawn(future::join_all(requests));
    let mut session = listed_member().accept(&listener).await?;
    let mut streams = Vec::new();
    for _ in 0..=MEMBER_BUDGET / STREAM_WINDOW as usize {
        streams.push(session.begin_response().await?);
    }
    for stream in streams {
        session
            .send(stream, &vec![0; STREAM_WINDOW as usize])
            .await
            .ok();
    }
    network.assert_member_evicted().await
}

#[tokio::test]
async fn relayed_data_is_charged_to_the_member_that_asked_for_the_tunnel() -> TestResult {
    const TUNNELS: usize = MEMBER_BUDGET / STREAM_WINDOW as usize + 1;
    let network = Network::new();
    let listener = bind(([127, 0, 0, 1], 0).into())?;
    let address = listener.local_addr()?;
    network.with(RELAY, |node| node.addresses = vec![address]);

    // The target accepts the connection, and then neither answers nor reads.
    let mut session = network.connect(&unlisted_member()).await?;
    let _target = tokio::spawn(async move { listed_member().accept(&listener).await });
    for _ in 0..TUNNELS {
        if let Ok(stream) = session.open_tunnel(key(RELAY).id()).await {
            session
                .send(stream, &vec![0; STREAM_WINDOW as usize])
                .await
                .ok();
        }
    }
    network.assert_member_evicted().await?;
    timeout(TIMEOUT, session.wait_until_closed()).await?;
    Ok(())
}

#[tokio::test]
async fn new_connection_of_a_member_replaces_its_oldest() -> TestResult {
    let network = Network::new();
    let mut sessions = Vec::new();
    for _ in 0..=MEMBER_CONNECTIONS_MAX {
        let mut session = network.connect(&listed_member()).await?;
        session.request("echo", b"").await?;
        session.receive().await?;
        sessions.push(session);
    }
    assert_eq!(network.counter("peer.dropped.limit"), 1);
    timeout(TIMEOUT, sessions[0].wait_until_closed()).await?;
    Ok(())
}
