//! Tests of the JSON endpoints.
use crate::harness::{Response, setup};
use peermon_api::*;

fn body<T: serde::de::DeserializeOwned>(response: &Response) -> T {
    assert_eq!(
        (
            response.status,
            response.header("content-type"),
            response.header("cache-control")
        ),
        (200, "application/json", "no-store"),
        "{response:?}"
    );
    serde_json::from_str(&response.body).unwrap()
}

fn names(nodes: &[NodeView]) -> String {
    nodes
        .iter()
        .map(|n| n.name.as_str())
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn nodes_are_served_on_both_transports() {
    let env = setup();
    for endpoint in env.endpoints() {
        for (path, expected) in [
            ("/api/v1/nodes", "alpha beta gone twin"),
            ("/api/v1/nodes?all=true", "alpha beta gone twin twin"),
            ("/api/v1/nodes?state=down", "gone"),
            ("/api/v1/nodes?state=stopped&all=1", "twin"),
        ] {
            let nodes: Vec<NodeView> = body(&endpoint.get(path));
            assert_eq!(names(&nodes), expected, "{path}");
        }
        let nodes: Vec<NodeView> = body(&endpoint.get("/api/v1/nodes?all"));
        assert_eq!(nodes, env.fake.nodes);
        for name_or_id in ["alpha", "%61lpha", &"a".repeat(64)] {
            assert_eq!(
                body::<NodeView>(&endpoint.get(&format!("/api/v1/nodes/{name_or_id}"))),
                env.fake.nodes[0]
            );
        }
    }
}

#[test]
fn best_forwards_the_query() {
    let env = setup();
    let best: BestResponse = body(
        &env.tcp
            .get("/api/v1/best?n=1&by=cpu&cpu_delta=0.5&explain=true"),
    );
    assert_eq!(
        (best.best.len(), best.best[0].score, best.left_out.len()),
        (1, -0.5, 4)
    );
    let best: BestResponse = body(&env.tcp.get("/api/v1/best?n=9&mem_delta=5e8"));
    assert_eq!(
        (best.best.len(), best.best[0].score, best.left_out.len()),
        (2, 5e8, 0)
    );
}

#[test]
fn status_and_zones_match_the_service() {
    let env = setup();
    let zones: Vec<ZoneView> = body(&env.tcp.get("/api/v1/zones"));
    assert_eq!(Ok(zones), env.fake.zones());
    let status: Status = body(&env.tcp.get("/api/v1/status"));
    assert_eq!(Ok(status), env.fake.status());
}

#[test]
fn requests_and_refusals_are_counted() {
    let env = setup();
    assert_eq!(env.tcp.get("/api/v1/nodes/missing").status, 404);
    assert_eq!(env.tcp.get("/api/v1/zones").status, 200);
    let expected = [("http.refused.not_found", 1), ("http.requests", 2)];
    assert_eq!(
        env.server().status_counters()(),
        expected.map(|(name, count)| (name.to_string(), count))
    );
}

#[test]
fn invalid_parameters_are_named() {
    let env = setup();
    for (query, expected) in [
        ("best?n=0", "n: expected an integer from 1 to 100000"),
        ("best?n=-1", "invalid n \"-1\""),
        ("best?n=1e3", "invalid n \"1e3\""),
        ("best?n=99999999999999999999999", "invalid n \"999"),
        ("best?n=1&n=2", "parameter n must not be repeated"),
        ("best?by=luck", "by: unknown variant `luck`, expected one"),
        (
            "best?explain=perhaps",
            "\"perhaps\": expected true or false",
        ),
        ("best?cpus=-1", "\"-1\": expected a non-negative integer"),
        ("best?cpus=", "invalid cpus \"\""),
        ("best?gpus=99999999999", "gpus: number too large"),
        ("best?mem=8GiB", "invalid mem \"8GiB\": expected a number"),
        ("best?%ff=1", "unknown field"),
        ("best?&&&=&", "unknown field ``"),
        ("nodes?state=Alive", "state: unknown variant `Alive`"),
        ("nodes?sate=alive", "`sate`, expected one of `state`, `all`"),
        ("series?aggregate=sum", "`sum`, expected one of `mean`"),
        ("series?points=1.5", "invalid points \"1.5\""),
        ("live?seconds=NaN", "expected a number from 0.25 to 60"),
    ] {
        let response = env.unix.get(&format!("/api/v1/{query}"));
        let message = response.expect_error(400, "bad_request");
        assert!(message.contains(expected), "{query}: {message}");
    }
}

#[test]
fn health_readiness_and_index_endpoints_respond() {
    let env = setup();
    for path in ["/healthz", "/readyz"] {
        let response = env.tcp.get(path);
        assert_eq!(
            (response.status, response.body.as_str()),
            (200, "ok\n"),
            "{path}"
        );
    }

    *env.fake.ready.lock().unwrap() = Err("no samples yet".into());
    assert_eq!(
        env.tcp.get("/readyz").expect_error(503, "unavailable"),
        "no samples yet"
    );
    assert_eq!(env.tcp.get("/healthz").status, 200);

    let page = env.tcp.get("/");
    assert_eq!(page.header("content-type"), "text/plain; charset=utf-8");
    for line in [
        "peermon 1.2.3 on alpha",
        "GET  /api/v1/nodes/{node}",
        "POST /api/v1/echo",
    ] {
        assert!(page.body.contains(line), "{line} in {}", page.body);
    }

    let head = env.tcp.request("HEAD", "/healthz", &[], "");
    assert_eq!(
        (
            head.status,
            head.header("content-length"),
            head.body.as_str()
        ),
        (200, "3", "")
    );
}

#[test]
fn service_errors_map_to_status_codes() {
    let env = setup();
    for (node, status, code) in [
        ("missing", 404, "not_found"),
        ("twin", 409, "ambiguous"),
        ("conflict", 409, "conflict"),
        ("many", 429, "too_many"),
        ("unavailable", 503, "unavailable"),
        ("panics", 503, "unavailable"),
        ("alpha", 200, ""),
    ] {
        let response = env.tcp.get(&format!("/api/v1/nodes/{node}"));
        if status == 200 {
            assert_eq!(response.status, 200, "the server should survive a panic");
        } else {
            response.expect_error(status, code);
        }
    }
}

#[test]
fn invalid_requests_get_specific_errors() {
    let env = setup();
    for (method, path, status, code, expected) in [
        ("GET", "/nothing", 404, "not_found", "/nothing not found"),
        ("POST", "/nothing", 404, "not_found", "not found"),
        ("GET", "/api/v1/nodes/", 404, "not_found", "not found"),
        ("GET", "/api/v1/nodes/a/b", 404, "not_found", "not found"),
        ("GET", "/api/v1/nodes/%ff", 400, "bad_request", "name"),
        (
            "GET",
            "/api/v1/echo",
            405,
            "method_not_allowed",
            "does not support GET",
        ),
        (
            "POST",
            "/api/v1/nodes",
            405,
            "method_not_allowed",
            "does not support POST",
        ),
        (
            "DELETE",
            "/metrics",
            405,
            "method_not_allowed",
            "does not support DELETE",
        ),
        (
            "OPTIONS",
            "/api/v1/echo",
            405,
            "method_not_allowed",
            "does not support OPTIONS",
        ),
        (
            "BREW",
            "/",
            405,
            "method_not_allowed",
            "does not support BREW",
        ),
    ] {
        let response = env.unix.request(method, path, &[], "");
        let message = response.expect_error(status, code);
        assert!(message.contains(expected), "{method} {path}: {message}");
        if status == 405 {
            let allow = if path.contains("echo") {
                "POST"
            } else {
                "GET,HEAD"
            };
            assert_eq!(response.header("allow"), allow, "{method} {path}");
        }
    }

    for (text, expected) in [
        ("{", "EOF"),
        ("[]", "JSON object"),
        (r#"{"tokne":"x"}"#, "unknown field `tokne`"),
        (r#"{"value":7}"#, "invalid type: integer `7`"),
    ] {
        let message = env
            .unix
            .request("POST", "/api/v1/echo", &[], text)
            .expect_error(400, "bad_request");
        assert!(message.contains(expected), "{text}: {message}");
    }
}
