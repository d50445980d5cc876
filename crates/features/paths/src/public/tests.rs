//! Tests of tickets, and of visitors that break the rules.

use crate::api::{CreatePathTicket, ListPathTests, RunPathTest};
use crate::protocol::Action;
use crate::visit_protocol::{self, Inbox, ToNode, ToVisitor};
use crate::visitor;
use peermon_api::Error;
use peermon_diagnosis::{Leg, Report, stamp};
use peermon_runtime::testing::Cluster;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};

const VISITOR: [u8; 4] = [127, 0, 0, 1];
const THIRD_PARTY: [u8; 4] = [127, 0, 0, 2];
/// The node's `path.max_rate`.
const RATE: f64 = 2e6;

fn node() -> Cluster {
    let cluster = Cluster::new(1, &[crate::FEATURE]);
    cluster.configure(0, "path.max_rate = '2M'\npath.max_duration = '1s'");
    cluster
}

struct Ticket {
    url: String,
    node: SocketAddr,
    secret: String,
}

async fn ticket(cluster: &Cluster, ttl_seconds: u32) -> Ticket {
    let created = cluster
        .node(0)
        .call(&CreatePathTicket { ttl_seconds })
        .await;
    let url = created.unwrap().url;
    let (node, secret) = url["http://".len()..].split_once("/?ticket=").unwrap();
    Ticket {
        node: node.parse().unwrap(),
        secret: secret.into(),
        url,
    }
}

/// Runs the real visitor, and returns its result and the number of sub-tests that began.
async fn visit(url: &str, options: RunPathTest, anonymize: bool) -> (Result<Report, Error>, usize) {
    let url = url.parse().unwrap();
    let run = move || {
        let mut begun = 0;
        let result = visitor::run(&url, &options, anonymize, &mut |_, _, _| begun += 1);
        (result, begun)
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

/// Posts to the node from an address, and returns the status, or `None` if the node closes the connection.
async fn post(from: [u8; 4], node: SocketAddr, target: &str) -> (Option<u16>, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((from, 0).into()).unwrap();
    // A small buffer keeps what has been written close to what the node has accepted.
    socket.set_send_buffer_size(4096).unwrap();
    let mut stream = socket.connect(node).await.unwrap();
    let request = format!("POST /{target} HTTP/1.1\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();

    let mut head = String::new();
    while !head.ends_with("\r\n\r\n")
        && let Ok(byte) = stream.read_u8().await
    {
        head.push(byte.into());
    }
    (
        head.split(' ').nth(1).map(|code| code.parse().unwrap()),
        stream,
    )
}

/// A visitor that a test scripts.
struct Scripted {
    node: SocketAddr,
    secret: String,
    inbox: Inbox,
    writer: OwnedWriteHalf,
    downloads: Vec<TcpStream>,
}

impl Scripted {
    /// Starts a test that asks for far more than the node's rate.
    async fn start(ticket: &Ticket) -> Scripted {
        let options = json!({"quick": true, "streams": 4, "cap_bits_per_second": 1e10}).to_string();
        let query =
            serde_urlencoded::to_string([("ticket", &ticket.secret), ("options", &options)]);
        let (status, stream) =
            post(VISITOR, ticket.node, &format!("test?{}", query.unwrap())).await;
        assert_eq!(status, Some(200));

        let (reader, mut writer) = stream.into_split();
        let mut inbox = Inbox::new(reader, u64::MAX);
        let hello = json!({"hello": {"name": "n0", "facts": {}}});
        visit_protocol::send(&mut writer, &hello).await.unwrap();
        let Some(ToVisitor::Welcome { secret }) = inbox.next().await else {
            panic!("the node sent no welcome");
        };
        Scripted {
            node: ticket.node,
            secret,
            inbox,
            writer,
            downloads: Vec::new(),
        }
    }

    async fn open(&self, from: [u8; 4], id: u32) -> (Option<u16>, TcpStream) {
        let target = format!("data?test={}&stream={id}", self.secret);
        post(from, self.node, &target).await
    }

    /// Plays along, without measuring anything, until `pick` accepts a message.
    async fn until<T>(&mut self, pick: impl Fn(&ToVisitor) -> Option<T>) -> T {
        loop {
            let message = self.inbox.next().await.unwrap();
            if let Some(picked) = pick(&message) {
                return picked;
            }
            match message {
                ToVisitor::Receive { id, .. } => {
                    let (_, stream) = self.open(VISITOR, id).await;
                    self.downloads.push(stream);
                }
                ToVisitor::Step { id, action, .. } => {
                    let is_reach = action == json!(Action::Reach);
                    let result = if is_reach {
                        json!(Leg::default())
                    } else {
                        Value::Null
                    };
                    self.answer(id, result).await;
                }
                _ => {}
            }
        }
    }

    async fn answer(&mut self, id: u32, result: Value) {
        let answer = ToNode::Answer {
            id,
            result: Ok(result),
        };
        visit_protocol::send(&mut self.writer, &answer)
            .await
            .unwrap();
    }
}

fn download(message: &ToVisitor) -> Option<u32> {
    match message {
        ToVisitor::Receive { id, .. } => Some(*id),
        _ => None,
    }
}

fn parallel_upload(message: &ToVisitor) -> Option<u32> {
    match message {
        ToVisitor::Step { id, action, .. } if action["Tcp"]["streams"] == 4 => Some(*id),
        _ => None,
    }
}

#[tokio::test]
async fn used_expired_or_forged_ticket_starts_nothing() {
    let cluster = node();
    let expired = ticket(&cluster, 1).await;
    let expiry = tokio::time::Instant::now() + Duration::from_secs(1);
    let used = ticket(&cluster, 60).await;
    let unused = ticket(&cluster, 60).await;
    drop(Scripted::start(&used).await);
    tokio::time::sleep_until(expiry).await;

    let node = unused.node;
    let forged = "0".repeat(unused.secret.len());
    for secret in [
        &used.secret,
        &expired.secret,
        &forged,
        &unused.secret[1..],
        "",
    ] {
        let url = format!("http://{node}/?ticket={secret}");
        let (result, begun) = visit(&url, RunPathTest::default(), false).await;
        assert!(
            matches!((&result, begun), (Err(Error::Forbidden(_)), 0)),
            "{result:?}"
        );

        let (status, _) = post(VISITOR, node, &format!("start?ticket={secret}")).await;
        assert_eq!(status, Some(403));
        let (status, _) = post(VISITOR, node, &format!("data?test={secret}&stream=1")).await;
        assert_eq!(status, Some(404));
    }
    let stored = cluster.node(0).call(&ListPathTests::default()).await;
    assert_eq!(stored.unwrap().tests, []);
}

#[tokio::test]
async fn refusal_does_not_spend_the_ticket() {
    let cluster = node();
    let first = ticket(&cluster, 60).await;
    let second = ticket(&cluster, 60).await;

    let too_long = RunPathTest {
        duration_seconds: Some(2.0),
        ..RunPathTest::default()
    };
    let with_disks = RunPathTest {
        disk: true,
        ..RunPathTest::default()
    };
    for options in [too_long, with_disks] {
        let (result, _) = visit(&first.url, options, false).await;
        assert!(matches!(result, Err(Error::BadRequest(_))), "{result:?}");
    }

    let running = Scripted::start(&first).await;
    let (result, _) = visit(&second.url, RunPathTest::default(), false).await;
    assert!(matches!(result, Err(Error::Conflict(_))), "{result:?}");
    drop(running);
    Scripted::start(&second).await;
}

#[tokio::test]
async fn node_sends_nothing_to_a_third_address() {
    let cluster = node();
    let mut visitor = Scripted::start(&ticket(&cluster, 60).await).await;
    let node = visitor.node;
    let bind = |address| UdpSocket::bind((IpAddr::from(address), 0));
    let own = bind(VISITOR).await.unwrap();
    let third = bind(THIRD_PARTY).await.unwrap();

    // The third party knows the secret and is the last to announce itself, as if its address were forged.
    let probe = stamp::request(0, stamp::NtpTime::from_unix(Duration::ZERO), None);
    for socket in [&own, &third] {
        socket
            .send_to(visitor.secret.as_bytes(), node)
            .await
            .unwrap();
    }
    for socket in [&third, &own] {
        socket.send_to(&probe, node).await.unwrap();
    }
    own.recv(&mut [0; 64]).await.unwrap();

    let id = visitor.until(download).await;
    assert_eq!(visitor.open(THIRD_PARTY, id).await.0, Some(403));
    assert_eq!(visitor.open(VISITOR, id).await.0, Some(200));

    // The node now probes the route.
    own.recv(&mut [0; 64]).await.unwrap();
    assert!(third.into_std().unwrap().recv(&mut [0; 64]).is_err());
}

#[tokio::test]
async fn visitor_cannot_exceed_the_rate_of_the_node() {
    /// What the kernels buffer of each connection, and send before pacing sets in.
    const SLACK_BYTES: f64 = 400e3;
    let allowed = |start: Instant, connections: f64| {
        RATE / 8.0 * start.elapsed().as_secs_f64() + connections * SLACK_BYTES
    };
    let cluster = node();
    let mut visitor = Scripted::start(&ticket(&cluster, 60).await).await;

    // The first connection only shows that the port is open.
    let id = visitor.until(download).await;
    visitor.open(VISITOR, id).await;
    let id = visitor.until(download).await;
    let start = Instant::now();
    let (_, mut stream) = visitor.open(VISITOR, id).await;
    let mut bytes = 0;
    while let Ok(count @ 1..) = stream.read(&mut vec![0; 64 << 10]).await {
        bytes += count;
    }
    assert!(bytes > 0 && (bytes as f64) < allowed(start, 1.0), "{bytes}");

    let id = visitor.until(parallel_upload).await;
    let start = Instant::now();
    let mut uploads = Vec::new();
    while let (Some(200), stream) = visitor.open(VISITOR, id).await {
        uploads.push(stream);
        assert!(uploads.len() <= 8);
    }
    let flood = |mut stream: TcpStream| async move {
        let mut bytes = 0;
        while let Ok(count) = stream.write(&vec![0; 64 << 10]).await {
            bytes += count;
        }
        bytes
    };
    // The answer ends the step, and with it the uploads.
    let answer = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        visitor.answer(id, Value::Null).await;
    };
    let floods = futures_util::future::join_all(uploads.into_iter().map(flood));
    let bytes: usize = tokio::join!(floods, answer).0.into_iter().sum();
    assert!(bytes > 0 && (bytes as f64) < allowed(start, 8.0), "{bytes}");
}

#[tokio::test]
async fn flood_of_probes_adds_little_to_a_download() {
    let cluster = node();
    let mut visitor = Scripted::start(&ticket(&cluster, 60).await).await;
    let id = visitor.until(download).await;
    visitor.open(VISITOR, id).await;
    // The node has begun its transfer, and waits for this connection.
    visitor.until(download).await;

    let socket = UdpSocket::bind((IpAddr::from(VISITOR), 0)).await.unwrap();
    let probe = stamp::request(0, stamp::NtpTime::from_unix(Duration::ZERO), None);
    let start = Instant::now();
    let mut replies = 0;
    while start.elapsed() < Duration::from_secs(1) {
        for _ in 0..20 {
            socket.send_to(&probe, visitor.node).await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
        while socket.try_recv(&mut [0; 64]).is_ok() {
            replies += 1;
        }
    }
    let rate = f64::from(replies) * probe.len() as f64 * 8.0 / start.elapsed().as_secs_f64();
    assert!(replies > 0 && rate < 0.1 * RATE, "{rate}");
}

#[tokio::test]
async fn anonymous_visitor_is_measured_but_not_identified() {
    let cluster = node();
    let options = RunPathTest {
        quick: true,
        ..RunPathTest::default()
    };
    let (result, _) = visit(&ticket(&cluster, 60).await.url, options, true).await;
    let path = result.unwrap().measurements;

    assert_eq!(path.interrupted, None);
    assert_eq!(path.cap_bits_per_second, Some(RATE));
    assert!(path.latency.is_some() && path.b.usage.contains_key("tcp_reverse"));
    for leg in [&path.forward, &path.reverse] {
        assert!(leg.route.as_ref().unwrap().reachable);
        assert!(leg.tcp.as_ref().unwrap().bytes > 0);
    }

    let stored = cluster.node(0).call(&ListPathTests::default()).await;
    let stored = &stored.unwrap().tests[0];
    assert_eq!(
        (&*stored.a, &*stored.b, stored.b_address),
        ("n0", "client:anonymous", None)
    );
    assert!(
        !json!([path.forward, path.reverse])
            .to_string()
            .contains("127.0.0.1")
    );
}
