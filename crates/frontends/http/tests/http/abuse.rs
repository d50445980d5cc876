//! Tests with malformed, slow and excessive requests.

use crate::harness::{Endpoint, Response, TestEnv, setup, setup_with, wait_until};
use peermon_http::limits::{self, Timeouts};
use peermon_testbed::fake::FakeService;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use std::io::Read;
use std::time::Duration;

fn short_timeouts() -> Timeouts {
    let short = Duration::from_millis(100);
    Timeouts {
        header: short,
        body: short,
        ..Timeouts::default()
    }
}

#[test]
fn malformed_http_returns_a_json_error() {
    let env = setup();
    for endpoint in env.endpoints() {
        for garbage in [
            "\u{1}\u{2}\u{3}\r\n\r\n",
            "hello\r\n\r\n",
            "GET / HTTP/9.9\r\n\r\n",
            "GET / HTTP/1.1\r\nno colon\r\n\r\n",
        ] {
            Response::parse(&endpoint.send_raw(garbage.as_bytes()))
                .expect_error(400, "bad_request");
        }
        Response::parse(&endpoint.send_raw(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"))
            .expect_error(505, "bad_version");
        let bad_length =
            "POST /api/v1/echo HTTP/1.1\r\nHost: localhost\r\nContent-Length: -1\r\n\r\n";
        Response::parse(&endpoint.send_raw(bad_length.as_bytes())).expect_error(400, "bad_request");
    }
    assert!(env.server().counters()["bad_request"] >= 10);
}

#[test]
fn oversized_requests_are_rejected() {
    let env = setup();
    for endpoint in env.endpoints() {
        let path = |n: usize| format!("/{}", "x".repeat(n - 1));
        endpoint
            .get(&path(limits::URL_BYTES_MAX))
            .expect_error(404, "not_found");
        let message = endpoint
            .get(&path(limits::URL_BYTES_MAX + 1))
            .expect_error(414, "uri_too_long");
        assert!(
            message.contains(&limits::URL_BYTES_MAX.to_string()),
            "{message}"
        );
        let huge = "x".repeat(limits::HEADER_BYTES_MAX * 2);
        endpoint
            .get(&format!("/{huge}"))
            .expect_error(431, "head_too_large");
        endpoint
            .request("GET", "/", &[("X-Huge", &huge)], "")
            .expect_error(431, "head_too_large");
        let many = vec![("x", "y"); 200];
        endpoint
            .request("GET", "/", &many, "")
            .expect_error(431, "head_too_large");
    }

    let max_body = format!(
        r#"{{"value":"t"{}}}"#,
        " ".repeat(limits::BODY_BYTES_MAX - 13)
    );
    assert_eq!(
        env.unix
            .request("POST", "/api/v1/echo", &[], &max_body)
            .status,
        200
    );
    let message = env
        .unix
        .request("POST", "/api/v1/echo", &[], &(max_body.clone() + " "))
        .expect_error(413, "too_large");
    assert!(
        message.contains(&limits::BODY_BYTES_MAX.to_string()),
        "{message}"
    );

    // The limit also applies to chunked bodies, which declare no length.
    let head = "POST /api/v1/echo HTTP/1.1\r\nHost: localhost\r\nConnection: \
                close\r\nTransfer-Encoding: chunked\r\n\r\n";
    let chunked = format!(
        "{head}{:x}\r\n{max_body}\r\n1\r\n \r\n0\r\n\r\n",
        max_body.len()
    );
    Response::parse(&env.unix.send_raw(chunked.as_bytes())).expect_error(413, "too_large");
    let broken = format!("{head}zz\r\n");
    Response::parse(&env.unix.send_raw(broken.as_bytes())).expect_error(400, "bad_request");
}

#[test]
fn slow_requests_time_out() {
    let env = setup_with(FakeService::echoing(), None, short_timeouts());
    for endpoint in env.endpoints() {
        Response::parse(&endpoint.send_raw(b"GET /api/v1/no")).expect_error(408, "timeout");
        assert!(
            endpoint.send_raw(b"").is_empty(),
            "an idle connection should close without a response"
        );
    }

    let slow_body = b"POST /api/v1/echo HTTP/1.1\r\nHost: localhost\r\nContent-Length: 50\r\n\r\n{";
    Response::parse(&env.unix.send_raw(slow_body)).expect_error(408, "timeout");
}

#[test]
fn truncated_body_is_rejected() {
    let env = setup();
    let mut stream = env.unix.connect();
    stream
        .write_all(
            b"POST /api/v1/echo HTTP/1.1\r\nHost: x\r\nContent-Length: 50\r\n\r\n{\"value\":\"t\"}",
        )
        .unwrap();
    stream.shutdown_write();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    assert!(
        !response.starts_with(b"HTTP/1.1 200"),
        "{}",
        String::from_utf8_lossy(&response)
    );
    assert_eq!(env.unix.get("/healthz").status, 200);
}

#[test]
fn hung_call_does_not_block_other_requests() {
    let env = setup_with(
        FakeService::echoing(),
        None,
        Timeouts {
            call: Duration::from_millis(100),
            ..Timeouts::default()
        },
    );
    let held = env.fake.ready.lock().unwrap();
    let message = env.unix.get("/readyz").expect_error(503, "unavailable");
    assert!(message.contains("0.1 s"), "{message}");
    wait_until("other requests succeed", || {
        env.unix.get("/metrics/cluster").status == 200
    });
    drop(held);
}

#[test]
fn flood_evicts_only_its_own_connections() {
    let env = setup();
    let others = env.endpoints().map(Endpoint::connect);
    let _idle: Vec<_> = (0..limits::TCP_CONNECTIONS_MAX)
        .map(|_| connect_from(2, &env.tcp))
        .collect();
    wait_until("the limit is reached", || {
        env.server().counters().contains_key("connections")
    });

    for mut stream in others {
        stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").unwrap();
        assert!(std::io::read_to_string(stream).unwrap().ends_with("ok\n"));
    }
}

#[test]
fn hung_calls_of_one_client_leave_workers_for_others() {
    let env = setup();
    env.fake.hold(true);
    let mut held: Vec<_> = (0..40).map(|_| env.tcp.connect()).collect();
    for stream in &mut held {
        stream
            .write_all(b"GET /api/v1/nodes/held HTTP/1.0\r\n\r\n")
            .unwrap();
    }
    wait_until("the requests were read", || {
        env.server().counters().get("requests") == Some(&40)
    });
    assert_eq!(env.unix.get("/api/v1/nodes").status, 200);
    env.fake.hold(false);
}

/// Connects from the source address 127.0.0.`last_octet`.
fn connect_from(last_octet: u8, endpoint: &Endpoint) -> std::net::TcpStream {
    let Endpoint::Tcp(address) = endpoint else {
        panic!("expected a TCP endpoint")
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
        .unwrap();
    runtime.block_on(async {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, last_octet], 0).into()).unwrap();
        socket.connect(*address).await.unwrap().into_std().unwrap()
    })
}

#[test]
fn pipelined_requests_are_all_served() {
    let env = setup();
    let request = "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let last = "GET /nothing HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let response =
        String::from_utf8(env.tcp.send_raw((request.repeat(200) + last).as_bytes())).unwrap();
    assert_eq!(
        (
            response.matches("HTTP/1.1 200 OK").count(),
            response.matches("HTTP/1.1 404").count()
        ),
        (200, 1)
    );
}

fn send_and_check(env: &TestEnv, bytes: &[u8]) {
    for endpoint in env.endpoints() {
        let mut stream = endpoint.connect();
        let _sent = stream.write_all(bytes);
        stream.shutdown_write();
        let mut response = Vec::new();
        let _read = stream.read_to_end(&mut response);
        assert!(
            response.is_empty() || response.starts_with(b"HTTP/1."),
            "{:?}",
            String::from_utf8_lossy(&response)
        );
        assert!(
            !response.starts_with(b"HTTP/1.1 500"),
            "{:?}",
            String::from_utf8_lossy(&response)
        );
        assert_eq!(endpoint.get("/healthz").body, "ok\n");
    }
}

fn arbitrary_request() -> impl Strategy<Value = String> {
    let method = prop_oneof!["GET", "POST", "HEAD", "[A-Z]{1,12}"];
    let known = proptest::sample::select(vec![
        "/",
        "/api/v1/nodes",
        "/api/v1/best",
        "/api/v1/echo",
        "/metrics",
        "/metrics/cluster",
        "/api/v1/nodes/",
    ]);
    let path = (known, "[ -~]{0,40}").prop_map(|(a, b)| format!("{a}{}", b.replace(' ', "+")));
    let header = prop_oneof![
        "[A-Za-z-]{1,20}: [ -~]{0,40}",
        "(Host|Accept|Authorization|Content-Length|Transfer-Encoding|Expect|Connection|Upgrade): \
         [ -~]{0,30}"
    ];
    (method, path, vec(header, 0..6), "[ -~]{0,60}").prop_map(|(m, p, h, body)| {
        let headers: String = h.iter().map(|h| format!("{h}\r\n")).collect();
        format!("{m} {p} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n{body}")
    })
}

/// Sends inputs generated by `strategy` to one server.
fn fuzz<S: Strategy>(strategy: S, bytes: impl Fn(&S::Value) -> Vec<u8>) {
    let env = setup();
    let config = ProptestConfig {
        cases: 150,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let outcome = TestRunner::new(config).run(&strategy, |value| {
        send_and_check(&env, &bytes(&value));
        Ok(())
    });
    outcome.unwrap();
}

#[test]
fn server_survives_random_bytes() {
    fuzz(vec(any::<u8>(), 0..600), Vec::clone);
}

#[test]
fn server_survives_random_requests() {
    fuzz(arbitrary_request(), |request| request.clone().into_bytes());
}

#[test]
fn unread_responses_are_limited_in_total() {
    let env = setup();
    let body = format!(r#"{{"value":"{}"}}"#, "x".repeat(1_000_000));
    let request = format!(
        "POST /api/v1/echo HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let _stalled = [(); 24].map(|()| {
        let mut stream = env.unix.connect();
        stream.write_all(request.as_bytes()).unwrap();
        stream
    });

    wait_until("connections are closed", || {
        env.server().counters().get("connections") >= Some(&6)
    });
    assert_eq!(env.unix.get("/metrics").status, 200);
}
