//! Tests of token authentication and `Host` validation.
use crate::harness::{Response, setup, setup_with};
use peermon_http::limits::Timeouts;
use peermon_testbed::fake::FakeService;

const PRIVILEGED_REQUESTS: &[(&str, &str)] = &[("/api/v1/echo", "{}")];

#[test]
fn tcp_is_read_only_without_a_token() {
    let env = setup();
    for (path, body) in PRIVILEGED_REQUESTS {
        let response = env.tcp.request("POST", path, &[], body);
        assert!(
            response
                .expect_error(401, "unauthorised")
                .contains("Unix socket"),
            "{path}"
        );
        assert_eq!(response.header("www-authenticate"), "Bearer");
        // An empty token must not match when none is configured.
        env.tcp
            .request("POST", path, &[("Authorization", "Bearer ")], body)
            .expect_error(401, "unauthorised");
        assert_eq!(
            env.unix.request("POST", path, &[], body).status,
            200,
            "{path}"
        );
    }
    assert_eq!(env.tcp.get("/api/v1/nodes").status, 200);
}

#[test]
fn token_is_required_on_tcp_except_for_healthz() {
    let env = setup_with(
        FakeService::echoing(),
        Some(crate::backend::TOKEN),
        Timeouts::default(),
    );
    for path in [
        "/",
        "/api/v1/nodes",
        "/metrics",
        "/readyz",
        "/nothing",
        "/healthz/",
        "/healthz?x",
    ] {
        let expected = if path == "/healthz?x" { 200 } else { 401 };
        assert_eq!(env.tcp.get(path).status, expected, "{path}");
    }
    assert_eq!(env.tcp.get("/healthz").body, "ok\n");

    for (authorization, valid) in [
        ("Bearer s3cret-0123456789", true),
        ("bearer  s3cret-0123456789 ", true),
        ("Bearer s3cre", false),
        ("Bearer s3cret-01234567892", false),
        ("Bearer", false),
        ("s3cret-0123456789", true),
        ("s3cre", false),
        ("Basic s3cret-0123456789", false),
        ("Bearer\ts3cret-0123456789", false),
    ] {
        let response = env.tcp.request(
            "GET",
            "/api/v1/nodes",
            &[("Authorization", authorization)],
            "",
        );
        assert_eq!(
            response.status,
            if valid { 200 } else { 401 },
            "{authorization:?}"
        );
        if !valid {
            assert!(response.expect_error(401, "unauthorised").contains("token"));
        }
    }

    for (path, body) in PRIVILEGED_REQUESTS {
        // Any `Host` is allowed with a token, since a DNS rebinding attacker does not know it.
        let headers = [
            ("Authorization", "Bearer s3cret-0123456789"),
            ("Host", "node7.example.org:19811"),
        ];
        assert_eq!(
            env.tcp.request("POST", path, &headers, body).status,
            200,
            "{path}"
        );
    }
    assert_eq!(
        env.unix.get("/api/v1/nodes").status,
        200,
        "the socket needs no token"
    );
    assert!(env.server().counters()["unauthorised"] >= 7);
}

/// Peers request this URL every few seconds (see the HTTP probe in `peermon-probes`).
#[test]
fn peer_probe_is_not_counted_as_a_failed_login() {
    let env = setup_with(
        FakeService::echoing(),
        Some(crate::backend::TOKEN),
        Timeouts::default(),
    );
    assert_eq!(env.tcp.get("/healthz?40718").status, 200);
    assert_eq!(
        env.server()
            .counters()
            .get("unauthorised")
            .copied()
            .unwrap_or_default(),
        0
    );
}

#[test]
fn dns_rebinding_is_rejected() {
    let env = setup();
    for (host, allowed) in [
        ("localhost", true),
        ("127.0.0.1:19811", true),
        ("[::1]:1", true),
        ("evil.example.org", false),
        ("", false),
    ] {
        let response = env
            .tcp
            .request("GET", "/api/v1/nodes", &[("Host", host)], "");
        if allowed {
            assert_eq!(response.status, 200, "{host}");
        } else {
            assert!(
                response
                    .expect_error(403, "forbidden")
                    .contains(&format!("{host:?}")),
                "{host}"
            );
        }
        assert_eq!(
            env.unix
                .request("GET", "/api/v1/nodes", &[("Host", host)], "")
                .status,
            200,
            "{host}"
        );
    }

    let raw = |text: &str| Response::parse(&env.tcp.send_raw(text.as_bytes()));
    raw("GET http://evil.example.org/ HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .expect_error(403, "forbidden");
    raw("GET / HTTP/1.1\r\nConnection: close\r\n\r\n").expect_error(400, "bad_request");
    assert_eq!(raw("GET / HTTP/1.0\r\n\r\n").status, 200);
}
