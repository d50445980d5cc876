//! Tests of browser features: login, sessions, security headers and compression.
use crate::harness::{Response, TestEnv, setup, setup_with};
use peermon_http::{has_web_ui, limits};
use peermon_testbed::fake::FakeService;

const BROWSER: (&str, &str) = ("Accept", "text/html,application/xhtml+xml,*/*;q=0.8");

fn start_with_token() -> TestEnv {
    setup_with(
        FakeService::echoing(),
        Some(crate::backend::TOKEN),
        limits::Timeouts::default(),
    )
}

fn log_in(env: &TestEnv, body: &str, headers: &[(&str, &str)]) -> Response {
    env.tcp.request(
        "POST",
        "/login",
        &[
            &[("Content-Type", "application/x-www-form-urlencoded")],
            headers,
        ]
        .concat(),
        body,
    )
}

/// Logs in and returns the session cookie as `name=value`.
fn session_cookie(env: &TestEnv) -> String {
    let response = log_in(
        env,
        "token=s3cret-0123456789",
        &[("Origin", "http://localhost")],
    );
    assert_eq!((response.status, response.header("location")), (303, "/"));
    let set = response.header("set-cookie");
    let (cookie, flags) = set.split_once("; ").unwrap();
    assert_eq!(flags, "Path=/; HttpOnly; SameSite=Strict");
    let (name, id) = cookie.split_once('=').unwrap();
    let port = env.server().urls()[0]
        .rsplit(':')
        .next()
        .unwrap()
        .to_string();
    assert_eq!((name, id.len()), (format!("peermon-{port}").as_str(), 32));
    cookie.to_string()
}

#[test]
fn browser_without_a_session_is_redirected_to_login() {
    let env = start_with_token();
    let response = env.tcp.request("GET", "/", &[BROWSER], "");
    assert_eq!(
        (response.status, response.header("location")),
        (303, "/login")
    );
    env.tcp.get("/").expect_error(401, "unauthorised");
    env.tcp
        .request(
            "GET",
            "/api/v1/nodes",
            &[("Accept", "application/json")],
            "",
        )
        .expect_error(401, "unauthorised");

    let form = env.tcp.request("GET", "/login", &[BROWSER], "");
    assert_eq!(form.status, 200);
    assert_eq!(form.body.contains("<script"), has_web_ui());
    // The page needs the files of the web UI.
    for attribute in form.body.split('"').filter(|text| text.contains("assets/")) {
        let path = attribute.trim_start_matches('.');
        assert_eq!(env.tcp.get(path).status, 200, "{path}");
    }

    for endpoint in [&env.unix, &setup().tcp] {
        let response = endpoint.get("/login");
        assert_eq!(
            (response.status, response.header("location")),
            (303, "/"),
            "no login should be required"
        );
    }
}

#[test]
fn session_grants_read_access_until_logout() {
    let env = start_with_token();
    let cookie = session_cookie(&env);
    let send_with_cookie = |method: &str, path: &str, headers: &[(&str, &str)]| {
        env.tcp.request(
            method,
            path,
            &[&[("Cookie", cookie.as_str())], headers].concat(),
            "",
        )
    };
    for path in ["/api/v1/nodes", "/metrics", "/readyz", "/"] {
        assert_eq!(send_with_cookie("GET", path, &[]).status, 200, "{path}");
    }

    // Other services on this host also receive the cookie, so it must never grant write access.
    for same_origin in [
        ("Origin", "http://localhost"),
        ("Sec-Fetch-Site", "same-origin"),
    ] {
        send_with_cookie("POST", "/api/v1/echo", &[same_origin]).expect_error(401, "unauthorised");
    }
    let token = [
        ("Origin", "http://localhost"),
        ("Authorization", "Bearer s3cret-0123456789"),
    ];
    assert_eq!(send_with_cookie("POST", "/api/v1/echo", &token).status, 200);
    for cross_origin in [
        ("Origin", "http://evil.example.org"),
        ("Origin", "null"),
        ("Sec-Fetch-Site", "cross-site"),
        ("X", "y"),
    ] {
        send_with_cookie("POST", "/api/v1/echo", &[cross_origin]).expect_error(403, "forbidden");
        send_with_cookie("POST", "/logout", &[cross_origin]).expect_error(403, "forbidden");
    }

    let forged = env.tcp.request(
        "GET",
        "/api/v1/nodes",
        &[("Cookie", &cookie.replace('=', "=0"))],
        "",
    );
    forged.expect_error(401, "unauthorised");

    let response = send_with_cookie("POST", "/logout", &[("Origin", "http://localhost")]);
    assert_eq!(
        (response.status, response.header("location")),
        (303, "/login")
    );
    assert!(
        response.header("set-cookie").contains("=; ")
            && response.header("set-cookie").contains("Max-Age=0"),
        "{response:?}"
    );
    send_with_cookie("GET", "/api/v1/nodes", &[]).expect_error(401, "unauthorised");
}

#[test]
fn anonymous_viewers_only_read_and_only_from_their_networks() {
    let status = |network: &str, request: &str| {
        let config = peermon_http::Config {
            tcp: vec![([127, 0, 0, 1], 0).into()],
            token: Some(crate::backend::TOKEN.into()),
            anonymous_viewers: vec![network.parse().unwrap()],
            ..peermon_http::Config::default()
        };
        let backend = crate::backend::backend(FakeService::echoing());
        let server = peermon_http::Server::start(config, backend).unwrap();
        let address = server.urls()[0].replace("http://", "");
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        let head = format!("{request}\r\nContent-Length: 0\r\n\r\n");
        std::io::Write::write_all(&mut stream, head.as_bytes()).unwrap();
        let mut line = [0; 12];
        std::io::Read::read_exact(&mut stream, &mut line).unwrap();
        String::from_utf8_lossy(&line[9..]).into_owned()
    };

    let read = "GET /api/v1/nodes HTTP/1.1\r\nHost: 127.0.0.1";
    assert_eq!(status("127.0.0.0/8", read), "200");
    assert_eq!(status("10.0.0.0/8", read), "401");
    let write = "POST /api/v1/echo HTTP/1.1\r\nHost: 127.0.0.1";
    assert_eq!(status("127.0.0.0/8", write), "401");
    let image = format!("{read}\r\nUser-Agent: Mozilla/5.0");
    assert_eq!(status("127.0.0.0/8", &image), "403");
    let rebound = "GET /api/v1/nodes HTTP/1.1\r\nHost: evil.example.org";
    assert_eq!(status("127.0.0.0/8", rebound), "401");
}

#[test]
fn logout_closes_open_streams() {
    let env = start_with_token();
    let cookie = session_cookie(&env);
    let mut stream = env.tcp.connect();
    let head = format!(
        "GET /api/v1/live?seconds=0.25 HTTP/1.1\r\nHost: localhost\r\nCookie: {cookie}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).unwrap();
    let mut status_line = [0; 12];
    stream.read_exact(&mut status_line).unwrap();
    assert_eq!(&status_line, b"HTTP/1.1 200");

    let response = env.tcp.request(
        "POST",
        "/logout",
        &[("Cookie", cookie.as_str()), ("Origin", "http://localhost")],
        "",
    );
    assert_eq!(response.status, 303);
    let mut last = [0; 5];
    while &last != b"0\r\n\r\n" {
        last.rotate_left(1);
        stream.read_exact(&mut last[4..]).unwrap();
    }
}

#[test]
fn invalid_login_creates_no_session() {
    let env = start_with_token();
    for (body, status, expected) in [
        ("token=s3cre", 401, "incorrect token"),
        ("token=", 401, "incorrect token"),
        ("token=%00%ff", 401, "incorrect token"),
        (
            "token=s3cret-01234567892&token=s3cret-0123456789",
            400,
            "token=TOKEN",
        ),
        ("token=<script>", 401, "incorrect token"),
        ("tokne=s3cret-0123456789", 400, "missing token"),
        ("", 400, "missing token"),
        ("{\"token\":\"s3cret-0123456789\"}", 400, "missing token"),
    ] {
        let response = log_in(&env, body, &[]);
        assert_eq!(
            (response.status, response.header("set-cookie")),
            (status, ""),
            "{body}"
        );
        assert!(
            response.body.contains(expected) && !response.body.contains("<script>"),
            "{body}: {response:?}"
        );
    }

    for cross_origin in [
        ("Origin", "http://evil.example.org"),
        ("Origin", "null"),
        ("Sec-Fetch-Site", "same-site"),
    ] {
        log_in(&env, "token=s3cret-0123456789", &[cross_origin]).expect_error(403, "forbidden");
    }
    assert_eq!(
        log_in(&env, "token=+s3cret-0123456789%0A", &[]).status,
        303,
        "surrounding whitespace should be ignored"
    );
    log_in(&env, &"x".repeat(limits::SMALL_BODY_BYTES_MAX + 1), &[]).expect_error(413, "too_large");
}

#[test]
fn failed_logins_are_counted_and_cause_no_lockout() {
    let env = start_with_token();
    for _ in 0..100 {
        assert_eq!(log_in(&env, "token=x", &[]).status, 401);
    }
    assert_eq!(log_in(&env, "token=s3cret-0123456789", &[]).status, 303);
    assert_eq!(env.server().counters()["unauthorised"], 100);
}

#[test]
fn all_responses_have_security_headers() {
    let env = setup();
    for path in ["/", "/api/v1/nodes", "/login", "/nothing", "/healthz"] {
        for accept in ["text/html", "*/*"] {
            let response = env.tcp.request("GET", path, &[("Accept", accept)], "");
            let csp = response.header("content-security-policy");
            assert!(
                csp.starts_with("default-src 'none'; script-src 'self';")
                    && !csp.contains("unsafe"),
                "{path}: {csp}"
            );
            for (name, value) in [
                ("x-content-type-options", "nosniff"),
                ("referrer-policy", "same-origin"),
                ("cross-origin-opener-policy", "same-origin"),
                ("cross-origin-resource-policy", "same-origin"),
                ("access-control-allow-origin", ""),
            ] {
                assert_eq!(response.header(name), value, "{path}");
            }
        }
    }

    for site in ["cross-site", "same-site"] {
        let headers = [("Sec-Fetch-Site", site), ("Sec-Fetch-Mode", "no-cors")];
        env.tcp
            .request("GET", "/api/v1/nodes", &headers, "")
            .expect_error(403, "forbidden");
    }
    let link = [
        ("Sec-Fetch-Site", "cross-site"),
        ("Sec-Fetch-Mode", "navigate"),
        ("Sec-Fetch-Dest", "document"),
        BROWSER,
    ];
    assert_eq!(env.tcp.request("GET", "/", &link, "").status, 200);
    for path in ["/api/v1/nodes", "/metrics", "/metrics/cluster"] {
        let response = env.tcp.request("GET", path, &link, "");
        response.expect_error(403, "forbidden");
    }
    let mapped = b"GET /metrics HTTP/1.0\r\nHost: [::ffff:7f00:1]\r\n\r\n";
    assert_eq!(Response::parse(&env.tcp.send_raw(mapped)).status, 403);
}

#[test]
fn index_serves_the_web_ui_only_to_browsers() {
    let env = setup();
    let page = env.tcp.request("GET", "/", &[BROWSER], "");
    let list = env.tcp.get("/");
    assert_eq!(
        (list.status, list.header("content-type")),
        (200, "text/plain; charset=utf-8")
    );
    assert!(list.header("vary").contains("accept"));
    if has_web_ui() {
        assert_eq!(
            (page.status, page.header("content-type")),
            (200, "text/html; charset=utf-8")
        );
        assert!(
            page.body.contains("<script type=\"module\"")
                && list.body.contains("Open this URL in a browser")
        );
        let again = env.tcp.request(
            "GET",
            "/",
            &[BROWSER, ("If-None-Match", page.header("etag"))],
            "",
        );
        assert_eq!((again.status, again.body.as_str()), (304, ""));
    } else {
        assert_eq!(page.body, list.body);
        assert!(
            list.body.contains("run `make web`") && list.body.contains("GET  /api/v1/nodes"),
            "{}",
            list.body
        );
    }
    env.tcp
        .get("/assets/nothing.js")
        .expect_error(404, "not_found");
    env.tcp
        .get("/assets/../src/lib.rs")
        .expect_error(404, "not_found");
}

#[test]
fn large_tcp_responses_are_compressed() {
    let many = (0..200)
        .map(|i| peermon_testbed::fake::node(&format!("node{i}"), 'a', peermon_api::State::Alive))
        .collect();
    let env = setup_with(
        FakeService::with_nodes(many),
        None,
        limits::Timeouts::default(),
    );
    let raw = |endpoint: &crate::harness::Endpoint, path: &str, encoding: &str| {
        let head = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAccept-Encoding: \
             {encoding}\r\n\r\n"
        );
        let bytes = endpoint.send_raw(head.as_bytes());
        let body_start = bytes.windows(4).position(|w| w == b"\r\n\r\n").unwrap() + 4;
        (
            String::from_utf8(bytes[..body_start].to_vec()).unwrap(),
            bytes[body_start..].to_vec(),
        )
    };

    let (_, plain) = raw(&env.tcp, "/api/v1/nodes", "identity");
    let (head, gzip) = raw(&env.tcp, "/api/v1/nodes", "gzip");
    assert!(
        head.contains("content-encoding: gzip") && head.contains("vary: accept-encoding"),
        "{head}"
    );
    assert!(
        head.contains(&format!("content-length: {}\r\n", gzip.len()))
            && gzip.len() * 5 < plain.len(),
        "{head}"
    );
    let body = std::io::read_to_string(flate2::read::GzDecoder::new(&gzip[..])).unwrap();
    assert_eq!(body.as_bytes(), plain);
    assert!(
        raw(&env.tcp, "/metrics/cluster", "gzip")
            .0
            .contains("content-encoding: gzip")
    );
    for (endpoint, path) in [(&env.tcp, "/api/v1/status"), (&env.unix, "/api/v1/nodes")] {
        assert!(
            !raw(endpoint, path, "gzip").0.contains("content-encoding"),
            "{path}: small and Unix socket responses should not be compressed"
        );
    }
}
