//! Tests the client against the real HTTP server and against misbehaving servers.
#![allow(clippy::unwrap_used)]

#[path = "../../../frontends/http/tests/http/backend.rs"]
mod backend;

use backend::{Count, Echo, backend};
use peermon_api::*;
use peermon_client::{Client, Target, Timeouts, limits};
use peermon_http::{Config, Server};
use peermon_testbed::fake::FakeService;
use proptest::prelude::*;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);

fn temp_path(name: &str) -> PathBuf {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let n = NEXT.fetch_add(1, Ordering::Relaxed);
    std::env::temp_dir().join(format!("peermon-client-{}-{n}-{name}", std::process::id()))
}

fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(
            start.elapsed() < TIMEOUT,
            "timed out waiting until {description}"
        );
        std::thread::sleep(Duration::from_millis(2));
    }
}

struct TestEnv {
    fake: Arc<FakeService>,
    unix: Client,
    tcp: Client,
    server: Server,
}

fn setup(token: Option<&str>) -> TestEnv {
    let fake = FakeService::echoing();
    let tcp = vec![([127, 0, 0, 1], 0).into()];
    let server = Server::start(
        Config {
            tcp,
            unix: Some(temp_path("s")),
            token: token.map(Into::into),
            ..Config::default()
        },
        backend(fake.clone()),
    )
    .unwrap();
    let [tcp, unix] = &server.urls()[..] else {
        panic!("expected a TCP and a Unix endpoint")
    };
    let client =
        |text: &str| Client::new(Target::parse(text).unwrap(), token.map(Into::into)).unwrap();
    TestEnv {
        fake,
        unix: client(unix),
        tcp: client(tcp),
        server,
    }
}

#[test]
fn client_results_match_direct_service_calls() {
    let env = setup(Some(crate::backend::TOKEN));
    for client in [&env.unix, &env.tcp] {
        for query in [
            NodesQuery::default(),
            NodesQuery {
                state: Some(State::Down),
                ..NodesQuery::default()
            },
            NodesQuery {
                all: true,
                ..NodesQuery::default()
            },
            NodesQuery {
                state: Some(State::Left),
                all: true,
                ..NodesQuery::default()
            },
            NodesQuery {
                conditions: vec!["a > 80% && b != \"+ü\"".into(), "me".into()],
                order: vec!["-load.1".into(), "x".into()],
                ..NodesQuery::default()
            },
        ] {
            assert_eq!(client.call(&query), env.fake.nodes(&query));
        }
        for name in [
            "alpha",
            "missing",
            "twin",
            "conflict",
            "many",
            "unavailable",
            "a/b?c#d%20 é\n",
            "a+b&node={node}",
            &"b".repeat(64),
        ] {
            assert_eq!(
                client.call(&GetNode::new(name)),
                env.fake.node(name),
                "{name}"
            );
        }

        for query in [
            BestQuery::default(),
            BestQuery {
                n: 7,
                by: RankBy::Cpu,
                cpu_delta: 0.123456789,
                mem_delta: 0.0,
                explain: true,
                cpus: Some(2),
                mem: Some(1.5e9),
                gpus: Some(0),
                gpu_mem: Some(1e300),
                gpu_model: Some("a 100".into()),
                gpu_share: Some(15e9),
                label: vec!["a".into(), "b=c d".into()],
                zone: Some("rack-7".into()),
                conditions: vec!["x < 5%".into()],
                order: vec!["a".into(), "b".into()],
                include_nodes: true,
                top_tier: true,
            },
            BestQuery {
                by: RankBy::Mem,
                cpu_delta: 1e-9,
                mem_delta: 1e300,
                ..BestQuery::default()
            },
        ] {
            assert_eq!(client.call(&query), env.fake.best(&query));
        }

        for query in [
            SeriesQuery {
                metric: vec!["cpu.busy".into()],
                ..SeriesQuery::default()
            },
            SeriesQuery {
                node: vec!["a b".into(), "c".into()],
                metric: vec!["cpu.busy".into(), "x&y".into()],
                seconds: 12.5,
                points: Some(7),
                aggregate: Aggregation::Max,
            },
        ] {
            assert_eq!(client.call(&query), env.fake.series(&query));
        }

        assert_eq!(client.call(&GetStatus {}), env.fake.status());
        assert_eq!(client.call(&ListClaims {}), env.fake.claims());
        assert_eq!(report(client, Some("alpha")), env.fake.health());

        // Larger than the socket buffers in both directions.
        let echo = Echo {
            value: "x".repeat(900_000),
        };
        assert!(client.call(&echo) == Ok(echo));
    }
}

#[test]
fn http_errors_map_to_api_errors() {
    let env = setup(None);
    let bad = env.tcp.send(&BestQuery::ROUTE, "n=x".into()).unwrap_err();
    assert!(
        matches!(&bad, Error::BadRequest(m) if m.contains("invalid n \"x\"")),
        "{bad}"
    );
    let echo = Echo {
        value: "x".repeat(2_000_000),
    };
    assert!(
        matches!(env.tcp.call(&echo), Err(Error::Unauthorised(m)) if m.contains("Unix socket"))
    );
    let large = env.unix.call(&echo).unwrap_err();
    assert!(
        matches!(&large, Error::BadRequest(m) if m.contains("too large")),
        "{large}"
    );
    let long = env
        .unix
        .call(&GetNode::new(&"x".repeat(15_000)))
        .unwrap_err();
    assert!(
        matches!(&long, Error::BadRequest(m) if m.contains("bytes long")),
        "{long}"
    );
    assert!(
        matches!(env.unix.call(&GetNode::new("panics")), Err(Error::Unavailable(m)) if m.contains("log"))
    );
    assert!(matches!(
        env.unix.call(&GetNode::new("")),
        Err(Error::BadRequest(_))
    ));

    let env = setup(Some(crate::backend::TOKEN));
    for token in [None, Some("wrong")] {
        let client = Client::new(env.tcp.target().clone(), token.map(Into::into)).unwrap();
        assert!(
            matches!(client.call(&NodesQuery::default()), Err(Error::Unauthorised(m)) if m.contains("token"))
        );
    }
    for bad in ["", "a b", "a\r\nX: y", "é"] {
        let e = Client::new(env.tcp.target().clone(), Some(bad.into())).unwrap_err();
        assert!(
            matches!(&e, Error::BadRequest(m) if m.contains("api.token_file")),
            "{bad:?}: {e}"
        );
    }
    assert!(!format!("{:?}", env.tcp).contains("s3cret-0123456789"));
}

#[test]
fn subscription_delivers_its_items_and_then_its_end() {
    let env = setup(None);
    for (client, fail) in [(&env.unix, false), (&env.tcp, true)] {
        let request = Count {
            to: 50_000,
            fail: Some(fail),
        };
        let error = fail.then(|| Err(Error::Conflict("failed".into())));
        assert!(
            client
                .subscribe(&request)
                .unwrap()
                .eq((0..request.to).map(Ok).chain(error))
        );
    }
}

#[test]
fn dropping_a_subscription_cancels_it() {
    let env = setup(None);
    let subscribe = |_| env.unix.subscribe(&Count { to: 1, fail: None }).unwrap();
    let mut subscriptions: Vec<_> = (0..300).map(subscribe).collect();
    for subscription in &mut subscriptions {
        assert_eq!(subscription.next_timeout(Duration::MAX), Ok(Next::Item(0)));
        assert_eq!(subscription.next_timeout(Duration::ZERO), Ok(Next::Timeout));
    }
    assert_eq!(env.fake.subscribers(), 300);

    subscriptions.truncate(1);
    wait_until("the streams are cancelled", || env.fake.subscribers() == 1);
    env.server.stop();
    assert!(matches!(
        subscriptions[0].next(),
        Some(Err(Error::Unavailable(_)))
    ));
}

#[test]
fn connection_is_reused_until_the_daemon_closes_it() {
    let env = setup(None);
    let Target::Unix(path) = env.unix.target() else {
        panic!("expected a socket")
    };
    env.unix.call(&ListZones {}).unwrap();
    std::fs::remove_file(path).unwrap();
    env.unix.call(&ListZones {}).unwrap();

    env.server.stop();
    let config = Config {
        unix: Some(path.clone()),
        ..Config::default()
    };
    let _restarted = Server::start(config, backend(env.fake)).unwrap();
    env.unix.call(&ListZones {}).unwrap();
}

fn event(i: u32) -> Event {
    Event::Record {
        time_ms: 1_700_000_000_123,
        name: "beta".into(),
        id: "bb".into(),
        incarnation: 1,
        sequence: i,
    }
}

/// Returns whether the stream ends without another event. An error may give the reason.
fn has_ended(stream: &mut Subscription<WatchEvents>) -> bool {
    let next = stream.next_timeout(TIMEOUT);
    next.or_else(|_| stream.next_timeout(TIMEOUT)) == Ok(Next::Closed)
}

#[test]
fn events_arrive_until_either_side_closes() {
    let env = setup(None);
    for client in [&env.unix, &env.tcp] {
        let mut stream = client.subscribe(&WatchEvents {}).unwrap();
        let member = Event::Member {
            time_ms: 1_700_000_000_123,
            name: "a".into(),
            id: "aa".into(),
            state: State::Suspect,
            incarnation: 7,
        };
        for e in [member, event(1), event(2), Event::Lost { count: 9 }] {
            assert_eq!(env.fake.emit(&e), 1);
            assert_eq!(stream.next_timeout(TIMEOUT), Ok(Next::Item(e)));
        }
        assert_eq!(stream.next_timeout(Duration::ZERO), Ok(Next::Timeout));
        env.fake.end_events();
        assert_eq!(stream.next_timeout(TIMEOUT), Ok(Next::Closed));

        let stream = client.subscribe(&WatchEvents {}).unwrap();
        drop(stream);
        wait_until("the daemon notices the disconnect", || {
            env.fake.emit(&event(3));
            env.fake.subscribers() == 0
        });
    }

    let mut stream = env.tcp.subscribe(&WatchEvents {}).unwrap();
    env.server.stop();
    assert!(has_ended(&mut stream));
}

#[test]
fn missing_daemon_error_suggests_starting_one() {
    let socket = temp_path("none");
    let free = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let refused = temp_path("stale");
    drop(UnixListener::bind(&refused).unwrap());
    for text in [
        socket.display().to_string(),
        refused.display().to_string(),
        format!("http://{free}"),
    ] {
        let client = Client::new(Target::parse(&text).unwrap(), None).unwrap();
        let e = client.call(&GetStatus {}).unwrap_err();
        let expected = format!(
            "cannot connect to a peermon daemon at {text}; start one with `peermon daemon`, or \
             select one with --api"
        );
        assert_eq!(e, Error::Unavailable(expected));
        assert_eq!(client.subscribe(&WatchEvents {}).err(), Some(e));
    }
    std::fs::remove_file(refused).unwrap();

    let client = Client::new(
        Target::parse("http://no-such-host.invalid:1").unwrap(),
        None,
    )
    .unwrap();
    assert!(
        matches!(client.call(&GetStatus {}), Err(Error::Unavailable(m)) if m.contains("http://no-such-host.invalid:1"))
    );

    let candidates = [
        Target::Unix(socket.clone()),
        Target::parse(&format!("http://{free}")).unwrap(),
    ];
    let e = Target::find(None, None, &candidates).unwrap_err();
    let expected = format!(
        "cannot connect to a peermon daemon at {} or http://{free}; start one with `peermon \
         daemon`, or select one with --api",
        socket.display()
    );
    assert_eq!(e, Error::Unavailable(expected));
}

#[test]
fn find_selects_the_first_reachable_candidate() {
    let env = setup(None);
    let missing = Target::Unix(temp_path("none"));
    let unix = env.unix.target().clone();
    let tcp = env.tcp.target().clone();
    let find = |candidates: &[Target]| Target::find(None, None, candidates);
    assert_eq!(
        find(&[missing.clone(), unix.clone(), tcp.clone()]),
        Ok(unix.clone())
    );
    assert_eq!(find(&[missing.clone(), tcp.clone(), unix]), Ok(tcp));
    assert_eq!(
        Target::find(Some("/x/y"), None, &[missing]),
        Ok(Target::Unix("/x/y".into()))
    );
}

#[test]
fn find_refuses_a_socket_that_another_user_can_replace() {
    use std::os::unix::fs::PermissionsExt;

    let directory = temp_path("shared");
    std::fs::create_dir(&directory).unwrap();
    let socket = directory.join("peermon.sock");
    let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    let find = || Target::find(None, None, &[Target::Unix(socket.clone())]);
    let set_mode = |mode| std::fs::set_permissions(&directory, PermissionsExt::from_mode(mode));

    set_mode(0o777).unwrap();
    assert!(matches!(find(), Err(Error::Unauthorised(_))));
    set_mode(0o1777).unwrap();
    assert!(find().is_ok());
    // Only root can give a file away.
    if std::os::unix::fs::chown(&socket, Some(65_534), None).is_ok() {
        assert!(matches!(find(), Err(Error::Unauthorised(_))));
    }
    std::fs::remove_dir_all(&directory).unwrap();
}

/// Starts a server that replies to one request with `response`, then closes unless `keep_open` is
/// set.
fn serve_once(response: Vec<u8>, keep_open: bool) -> Target {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        let (mut s, _) = listener.accept().unwrap();
        let mut seen = Vec::new();
        let mut buffer = [0; 1024];
        while !seen.windows(4).any(|w| w == b"\r\n\r\n") {
            match s.read(&mut buffer) {
                Ok(n @ 1..) => seen.extend_from_slice(&buffer[..n]),
                Ok(0) | Err(_) => return,
            }
        }
        let _sent = s.write_all(&response);
        if keep_open {
            // Block until the client disconnects.
            let _ended = s.read(&mut buffer);
        }
    });
    Target::Http {
        host: "127.0.0.1".into(),
        port,
        tls: false,
    }
}

fn default_client(target: Target) -> Client {
    Client::new(target, None).unwrap()
}

fn short_timeout_client(target: Target) -> Client {
    let timeouts = Timeouts {
        response: Duration::from_millis(150),
        ..Timeouts::default()
    };
    Client::with_timeouts(target, None, timeouts).unwrap()
}

#[test]
fn malformed_responses_report_the_reason() {
    let head = "HTTP/1.1 200 OK\r\n";
    let huge = format!(
        "{head}X-Huge: {}\r\n\r\n",
        "x".repeat(limits::HEADER_BYTES_MAX * 4)
    );
    for (response, expected) in [
        ("", "lost the connection"),
        ("SSH-2.0-OpenSSH_9.2\r\n", "unexpected response"),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n{",
            "lost the connection",
        ),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}",
            "invalid JSON for /api/v1/status (missing field",
        ),
        ("HTTP/1.1 200 OK\r\n\r\n<html>", "invalid JSON"),
        (
            "HTTP/1.1 204 No Content\r\n\r\n",
            "status 204 without an error message",
        ),
        (
            "HTTP/1.1 302 Found\r\nLocation: http://elsewhere/\r\n\r\n",
            "status 302 without an error message",
        ),
        (
            "HTTP/1.1 500 Oops\r\nContent-Length: 4\r\n\r\noops",
            "status 500 without an error message",
        ),
        (&huge, "too large"),
    ] {
        let client = default_client(serve_once(response.into(), false));
        let e = client.call(&GetStatus {}).unwrap_err();
        let address = client.target().to_string();
        assert!(
            matches!(&e, Error::Unavailable(m) if m.contains(expected) && m.contains(&address)),
            "{response:.80}: {e}"
        );
    }
}

#[test]
fn incomplete_responses_time_out() {
    for partial in [
        "",
        "HTTP/1.1 200 OK\r\nConte",
        "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n{",
        "HTTP/1.1 100 Continue\r\n\r\n",
    ] {
        let e = short_timeout_client(serve_once(partial.into(), true))
            .call(&GetStatus {})
            .unwrap_err();
        assert!(
            matches!(&e, Error::Unavailable(m) if m.contains("did not respond within 0.15 s")),
            "{partial:?}: {e}"
        );
    }

    // The timeout covers the entire response, even if data keeps trickling in.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let trickle = std::thread::spawn(move || {
        let (mut s, _) = listener.accept().unwrap();
        // A client closes a connection on which a response precedes its request.
        let _request = s.read(&mut [0; 1024]);
        while s.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").is_ok() {
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    let e = short_timeout_client(Target::Http {
        host: "127.0.0.1".into(),
        port,
        tls: false,
    })
    .call(&GetStatus {})
    .unwrap_err();
    assert!(
        e.to_string().contains("did not respond within 0.15 s"),
        "{e}"
    );
    trickle.join().unwrap();
}

#[test]
fn idle_or_malformed_event_stream_closes() {
    let head =
        "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n";
    // The first event is from a newer version, and is skipped.
    let message = "data: {\"event\":\"new\"}\n\ndata: {\"event\":\"lost\",\"count\":1}\n\n";
    let chunk = format!("{:x}\r\n{message}\r\n", message.len());
    for (rest, keep_open) in [
        ("", true),
        ("", false),
        ("zz\r\n", false),
        ("5\r\nab", true),
    ] {
        let timeouts = Timeouts {
            stream_idle: Duration::from_millis(150),
            ..Timeouts::default()
        };
        let server = serve_once(format!("{head}{chunk}{rest}").into(), keep_open);
        let mut stream = Client::with_timeouts(server, None, timeouts)
            .unwrap()
            .subscribe(&WatchEvents {})
            .unwrap();
        assert_eq!(
            stream.next_timeout(TIMEOUT),
            Ok(Next::Item(Event::Lost { count: 1 })),
            "{rest:?}"
        );
        assert!(has_ended(&mut stream), "{rest:?} {keep_open}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_responses_do_not_panic(
        head in prop_oneof!["HTTP/1.1 200 OK\r\n(Content-Length: [0-9]{1,3}\r\n|Transfer-Encoding: chunked\r\n|[ -~]{0,20}\r\n){0,3}\r\n", ".{0,40}"],
        body in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        let response = [head.as_bytes(), &body].concat();
        let client = default_client(serve_once(response, false));
        let status = client.call(&GetStatus {});
        prop_assert!(status.is_err());
    }

    #[test]
    fn random_targets_do_not_panic(text in "(http://|unix:|)[\\[\\]:./a-z0-9%\u{0}é ]{0,30}") {
        if let Ok(target) = Target::parse(&text) {
            let shown = target.to_string();
            if matches!(target, Target::Http { .. }) {
                prop_assert_eq!(Target::parse(&shown), Ok(target));
            }
        }
    }
}
