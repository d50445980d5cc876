//! The translation between the Prometheus API and the daemon's endpoints.

use crate::backend::{TOKEN, backend};
use crate::harness::{Endpoint, Response, wait_until};
use parking_lot::Mutex;
use peermon_api::prometheus::{self, EvaluateAsPrometheus, PrometheusResult};
use peermon_api::query::*;
use peermon_api::{Alert, AlertList, AlertState, Call, Caller, Error, ListAlerts, Route};
use peermon_http::limits::{LONG_URL_BYTES_MAX, QUERIES_MAX};
use peermon_http::{Backend, Config, Server};
use peermon_model::{Kind, Labels, Timestamp, Unit};
use peermon_runtime::Router;
use peermon_testbed::fake::FakeService;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::watch;

const FORM: (&str, &str) = ("Content-Type", "application/x-www-form-urlencoded");

/// Records the requests that reach the endpoints.
#[derive(Default)]
struct Calls {
    evaluations: Mutex<Vec<Evaluate>>,
    listings: Mutex<Vec<ListLabels>>,
    /// The query `slow` waits for this.
    is_released: watch::Sender<bool>,
}

struct Api {
    server: Server,
    tcp: Endpoint,
    calls: Arc<Calls>,
}

impl Api {
    fn start(token: Option<&str>) -> Api {
        let calls = Arc::new(Calls::default());
        let router = Router::default();
        router.call(&calls, evaluate);
        router.call(&calls, evaluate_as_prometheus);
        router.call(&calls, list_labels);
        router.call(&(), list_alerts);
        router.call(&(), list_rules);
        let config = Config {
            tcp: vec![([127, 0, 0, 1], 0).into()],
            token: token.map(Into::into),
            ..Config::default()
        };
        let backend = Backend {
            endpoints: Arc::new(router),
            ..backend(FakeService::echoing())
        };
        let server = Server::start(config, backend).unwrap();
        let address = server.urls()[0].trim_start_matches("http://").parse();
        Api {
            tcp: Endpoint::Tcp(address.unwrap()),
            server,
            calls,
        }
    }

    fn get(&self, path: &str) -> Response {
        self.tcp.get(&format!("/prometheus/api/v1/{path}"))
    }

    fn post(&self, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let path = format!("/prometheus/api/v1/{path}");
        self.tcp.request("POST", &path, headers, body)
    }

    fn data(&self, path: &str) -> Value {
        let mut json = self.get(path).json();
        assert_eq!(json["status"], "success", "{path}: {json}");
        json["data"].take()
    }
}

fn labels(name: &str, value: &str) -> Labels {
    [(name.into(), value.into())].into()
}

fn time(seconds: f64) -> Option<Timestamp> {
    Some(Timestamp::from_seconds(seconds))
}

async fn evaluate(calls: Arc<Calls>, _: Caller, request: Evaluate) -> Result<Evaluation, Error> {
    calls.evaluations.lock().push(request.clone());
    match request.query.as_str() {
        "syntax" => return Err(Error::BadRequest("invalid".into())),
        "clash" => return Err(Error::Conflict("clashed".into())),
        "large" => return Err(Error::TooMany("too large".into())),
        "disk" => return Err(Error::Unavailable("failed".into())),
        "slow" => drop(calls.is_released.subscribe().wait_for(|open| *open).await),
        _ => {}
    }
    let time = request.to.unwrap_or_default();
    let series = |node| ResultSeries {
        labels: labels("instance", node),
        unit: Unit::None,
        points: vec![(time, f64::INFINITY)],
        kind: None,
        bands: Vec::new(),
    };
    Ok(Evaluation {
        gap: None,
        incomplete: Vec::new(),
        result_type: ResultType::Vector,
        time,
        series: vec![series("a"), series("b")],
        text: None,
        warnings: vec!["c did not answer".into()],
        infos: vec!["a remark".into()],
        unanswered: Vec::new(),
        from: None,
        step: None,
    })
}

async fn evaluate_as_prometheus(
    calls: Arc<Calls>,
    caller: Caller,
    EvaluateAsPrometheus(request): EvaluateAsPrometheus,
) -> Result<PrometheusResult, Error> {
    let evaluation = evaluate(calls, caller, request).await?;
    let json = serde_json::from_slice(&prometheus::encode(&evaluation, None)?);
    Ok(PrometheusResult(json.unwrap()))
}

async fn list_labels(calls: Arc<Calls>, _: Caller, list: ListLabels) -> Result<LabelList, Error> {
    calls.listings.lock().push(list);
    Ok(LabelList {
        values: vec!["value".into()],
        series: vec![labels("job", "a")],
        metadata: vec![MetricMetadata {
            metric: "sent".into(),
            unit: Unit::Bytes,
            kind: Kind::Counter,
            help: "Sent.".into(),
        }],
        warnings: vec!["c did not answer".into()],
    })
}

async fn list_alerts((): (), _: Caller, _: ListAlerts) -> Result<AlertList, Error> {
    let alert = Alert {
        name: "Full".into(),
        state: AlertState::Flapping,
        labels: labels("severity", "critical"),
        since: Timestamp::from_seconds(60.0),
        message: "it is full".into(),
        value: Some(0.5),
        ..Alert::default()
    };
    Ok(AlertList {
        alerts: vec![alert],
        unreachable: vec!["c".into()],
        ..AlertList::default()
    })
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
struct ListRules {}

impl Call for ListRules {
    type Response = Value;
    const ROUTE: Route = Route::query("alerts/rules");
}

async fn list_rules((): (), _: Caller, _: ListRules) -> Result<Value, Error> {
    let rule = |name: &str, field: &str, value: Value| {
        let mut rule = json!({
            "name": name, "when": "a > 1KiB", "for": 60, "keep_firing_for": 0, "enabled": true,
            "severity": "warning", "labels": {}, "annotations": {}, "group": "host",
        });
        rule[field] = value;
        rule
    };
    let mut second = rule("Full.2", "labels", json!({"severity": "page"}));
    second["alert_name"] = "Full".into();
    second["error"] = "clashed".into();
    Ok(json!([
        rule("Full", "labels", json!({"severity": "critical"})),
        second,
        rule("off", "enabled", false.into()),
        rule("own", "group", Value::Null),
        rule("key", "record", "job:a".into()),
    ]))
}

fn check_error(response: &Response, status: u16, error_type: &str) {
    let json = response.json();
    assert_eq!(response.status, status, "{json}");
    assert_eq!(json["status"], "error");
    assert_eq!(json["errorType"], error_type, "{json}");
    assert!(json["error"].is_string());
}

#[test]
fn queries_are_read_from_the_url_and_the_form() {
    let api = Api::start(None);
    assert_eq!(
        api.get("query?query=a&time=4&limit=1&stats=all").json(),
        json!({
            "status": "success",
            "data": {
                "resultType": "vector",
                "result": [{"metric": {"instance": "a"}, "value": [4, "+Inf"]}],
            },
            "warnings": ["c did not answer", "results truncated due to limit"],
            "infos": ["a remark"],
        })
    );

    let form = "query=1%2B1+&start=1970-01-01T00:01:00Z&step=1m30s&timeout=50s";
    let response = api.post("query_range?query=other&end=600.5", &[FORM], form);
    assert_eq!(response.status, 200, "{response:?}");
    let call = api.calls.evaluations.lock().pop().unwrap();
    assert!(call.timeout.is_some_and(|seconds| seconds <= 50.0));
    let expected = Evaluate {
        query: "1+1 ".into(),
        from: time(60.0),
        to: time(600.5),
        step: Some(90.0),
        timeout: call.timeout,
        ..Evaluate::default()
    };
    assert_eq!(call, expected);
}

#[test]
fn errors_have_the_types_and_status_codes_of_prometheus() {
    let api = Api::start(None);
    for (path, status, error_type) in [
        ("query", 400, "bad_data"),
        ("query?query=a&lookback_delta=1m", 400, "bad_data"),
        ("query?query=syntax", 400, "bad_data"),
        ("query?query=a&time=NaN", 400, "bad_data"),
        ("query_range?query=a&start=1&end=2", 400, "bad_data"),
        ("query_range?query=a&start=1&end=2&step=0", 400, "bad_data"),
        ("format_query?query=a(", 400, "bad_data"),
        ("series", 400, "bad_data"),
        ("rules?type=other", 400, "bad_data"),
        ("query?query=clash", 422, "execution"),
        ("query?query=large", 422, "execution"),
        ("query?query=disk", 503, "unavailable"),
        ("query?query=slow&timeout=10ms", 503, "timeout"),
        ("targets", 404, "not_found"),
    ] {
        check_error(&api.get(path), status, error_type);
    }
    let json = [("Content-Type", "application/json")];
    check_error(&api.post("labels", &json, "{}"), 400, "bad_data");
}

#[test]
fn other_sites_cannot_post_queries() {
    let bearer = format!("Bearer {TOKEN}");
    let token = ("Authorization", bearer.as_str());
    let origin = ("Origin", "http://example.org");
    let open = Api::start(None);
    let closed = Api::start(Some(TOKEN));
    for (api, headers, status) in [
        (&open, vec![FORM], 200),
        (&open, vec![FORM, ("Sec-Fetch-Site", "same-origin")], 200),
        (&open, vec![FORM, ("Sec-Fetch-Site", "cross-site")], 403),
        (&open, vec![FORM, origin], 403),
        (&open, vec![FORM, ("Host", "example.org")], 403),
        (&closed, vec![FORM], 401),
        (&closed, vec![FORM, token], 200),
        (&closed, vec![FORM, token, origin], 200),
    ] {
        let response = api.post("query", &headers, "query=a");
        assert_eq!(response.status, status, "{headers:?}");
        assert!(response.json()["status"].is_string());
        let was_evaluated = api.calls.evaluations.lock().pop().is_some();
        assert_eq!(was_evaluated, status == 200);
    }
}

#[test]
fn parallel_queries_wait_for_their_turn() {
    const QUERIES: u64 = 100;
    let api = Api::start(None);
    let tcp = &api.tcp;
    std::thread::scope(|scope| {
        let ask = || tcp.get("/prometheus/api/v1/query?query=slow").status;
        let clients: Vec<_> = (0..QUERIES).map(|_| scope.spawn(ask)).collect();
        let running = || api.calls.evaluations.lock().len();
        wait_until("all requests have arrived", || {
            api.server.counters().get("requests") == Some(&QUERIES) && running() >= QUERIES_MAX
        });
        assert_eq!(running(), QUERIES_MAX);

        api.calls.is_released.send_replace(true);
        for client in clients {
            assert_eq!(client.join().unwrap(), 200);
        }
    });
}

#[test]
fn lists_pass_on_their_filters_and_warnings() {
    let api = Api::start(None);
    let last_call = || api.calls.listings.lock().pop().unwrap();

    let path = "label/U__a_2e_b/values?match[]=a&match%5B%5D=b&start=1&end=2&limit=40000";
    assert_eq!(
        api.get(path).json(),
        json!({"status": "success", "data": ["value"], "warnings": ["c did not answer"]})
    );
    let expected = ListLabels {
        list: LabelListing::Values,
        label: "a.b".into(),
        selector: vec!["a".into(), "b".into()],
        from: time(1.0),
        to: time(2.0),
        limit: Some(40_000),
    };
    assert_eq!(last_call(), expected);

    assert_eq!(api.data("labels?limit=0"), json!(["value"]));
    assert_eq!(last_call(), ListLabels::default());
    assert_eq!(api.data("series?match[]=a"), json!([{"job": "a"}]));
    assert_eq!(last_call().list, LabelListing::Series);
    assert_eq!(
        api.data("metadata?metric=sent"),
        json!({"sent": [{"type": "counter", "help": "Sent.", "unit": "bytes"}]})
    );
    let selector = last_call().selector.concat();
    assert!(
        selector.contains("sent_bucket|sent_sum|sent_count|sent"),
        "{selector}"
    );
}

#[test]
fn selector_in_a_url_can_list_thousands_of_hosts() {
    let api = Api::start(None);
    let path = |length| format!("/prometheus/api/v1/labels?match[]={}", "x".repeat(length));
    let request = |length, connection| {
        format!(
            "GET {} HTTP/1.1\r\nHost: localhost\r\nConnection: {connection}\r\n\r\n",
            path(length)
        )
    };

    // They share a connection, and some have their headers at the end of hyper's buffer.
    let lengths = [1, 15_000, 16_300, 16_330, 200_000, 2, 70_000, 17_000, 3];
    let requests =
        lengths.map(|length| request(length, if length == 3 { "close" } else { "keep-alive" }));
    let responses = String::from_utf8(api.tcp.send_raw(requests.concat().as_bytes())).unwrap();
    assert_eq!(
        responses.matches("HTTP/1.1 200").count(),
        lengths.len(),
        "{responses}"
    );
    let listings = api.calls.listings.lock().clone();
    assert_eq!(
        Vec::from_iter(listings.iter().map(|call| call.selector[0].len())),
        lengths
    );

    api.tcp
        .get(&path(LONG_URL_BYTES_MAX))
        .expect_error(414, "uri_too_long");
}

#[test]
fn rules_are_grouped_and_have_their_own_alerts() {
    let api = Api::start(None);
    let alert = json!({
        "labels": {"severity": "critical"},
        "annotations": {"summary": "it is full"},
        "state": "firing",
        "activeAt": "1970-01-01T00:01:00Z",
        "value": "0.5",
    });
    assert_eq!(api.data("alerts"), json!({"alerts": [alert]}));
    assert!(api.get("alerts").json()["warnings"][0].is_string());

    let rule = api.data("rules")["groups"][0]["rules"][0].take();
    assert_eq!(rule["query"], "a > 1024");
    assert_eq!(rule["duration"], 60.0);
    assert_eq!(rule["alerts"], json!([alert]));
    let failing = api.data("rules")["groups"][0]["rules"][1].take();
    assert_eq!(failing["health"], "err");
    assert_eq!(failing["lastError"], "clashed");

    for (filter, expected) in [
        (
            "type=alert",
            &[
                "host Full firing",
                "host Full inactive",
                "peermon own inactive",
            ][..],
        ),
        ("type=record", &["host job:a -"]),
        ("rule_name[]=own", &["peermon own inactive"]),
        ("rule_group[]=other", &[]),
    ] {
        let data = api.data(&format!("rules?{filter}"));
        let mut lines = Vec::new();
        for group in data["groups"].as_array().unwrap() {
            for rule in group["rules"].as_array().unwrap() {
                let fields = [&group["name"], &rule["name"], &rule["state"]];
                lines.push(fields.map(|field| field.as_str().unwrap_or("-")).join(" "));
            }
        }
        assert_eq!(lines, expected, "{filter}");
    }
}

#[test]
fn optional_endpoints_of_grafana_answer() {
    let api = Api::start(None);
    let build = api.data("status/buildinfo");
    assert!(build["version"].is_string() && build.get("features").is_none());
    assert_eq!(api.data("query_exemplars?query=a"), json!([]));
    assert_eq!(api.data("format_query?query=a%3E1KiB"), "a > 1024");
    assert_eq!(api.tcp.get("/prometheus/-/healthy").status, 200);
    assert_eq!(api.tcp.get("/prometheus/-/ready").status, 200);
}
