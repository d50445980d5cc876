use super::*;
use crate::definition::spec::Origin;
use crate::polling::buffer::Jobs;
use crate::polling::trial::testing::{lines, source};
use futures_util::{FutureExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use peermon_runtime::{BatchReceiver, Bus};
use serde_json::{Value, json};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// Converts an object of strings, or of encoded values, to attributes.
fn attributes(object: &Value) -> Value {
    let pairs = object.as_object().unwrap().iter();
    let attribute = |(key, value): (&String, &Value)| match value {
        Value::String(text) => json!({"key": key, "value": {"stringValue": text}}),
        value => json!({"key": key, "value": value}),
    };
    pairs.map(attribute).collect()
}

fn request(resource: &Value, scope: &Value, metric: &Value) -> Value {
    json!({"resourceMetrics": [{
        "resource": {"attributes": attributes(resource)},
        "scopeMetrics": [{"scope": scope, "metrics": [metric]}],
    }]})
}

fn counter(value: u32) -> Value {
    json!({"name": "a", "sum": {"isMonotonic": true, "dataPoints": [{"asInt": value}]}})
}

/// Sends requests in JSON. Returns the result, with refusals among the warnings.
fn send(requests: impl IntoIterator<Item = Value>) -> crate::api::SourceTest {
    let (_, env) = source(json!({"kind": "otlp"}));
    let mut senders = Senders::default();
    for request in requests {
        let body = Bytes::from(request.to_string());
        let result = translate::read_request(&env, &mut senders, Encoding::Json, &body);
        if let Some(rejected) = result.unwrap() {
            env.warn(rejected.error_message);
        }
    }
    env.report(Ok(()))
}

#[test]
fn points_become_series() {
    let values = attributes(&json!({
        "a.b": {"intValue": "1"},
        "a_b": {"doubleValue": "NaN"},
        "c": {"arrayValue": {"values": [{"boolValue": true}, {"doubleValue": 1.5}]}},
        "d": {"kvlistValue": {"values": [{"key": "e", "value": {"bytesValue": "AQ=="}}]}},
    }));
    let le = attributes(&json!({"le": "x"}));
    for (kind, point, expected) in [
        (
            "gauge",
            json!({"asDouble": "-Infinity"}),
            &[r#"{"a.é"} -inf"#][..],
        ),
        ("gauge", json!({"flags": 1, "asInt": 0}), &[]),
        (
            "sum",
            json!({"asInt": "7", "attributes": values}),
            &[r#"{"a.é",a.b="1",a_b="NaN",c="[true,1.5]",d="{\"e\":\"AQ==\"}"} 7"#],
        ),
        (
            "histogram",
            json!({"count": "6", "sum": 900, "bucketCounts": [1, "2", 3], "explicitBounds": [0.5, 10]}),
            &[
                r#"{"a.é_bucket",le="+Inf"} 6"#,
                r#"{"a.é_bucket",le="0.5"} 1"#,
                r#"{"a.é_bucket",le="10"} 3"#,
                r#"{"a.é_count"} 6"#,
                r#"{"a.é_sum"} 900"#,
            ],
        ),
        (
            "histogram",
            json!({"count": 1, "attributes": le}),
            &[
                r#"{"a.é_bucket",exported_le="x",le="+Inf"} 1"#,
                r#"{"a.é_count",le="x"} 1"#,
            ],
        ),
        (
            "summary",
            json!({"count": 2, "sum": 3, "quantileValues": [{"quantile": 0.5, "value": 1}]}),
            &[
                r#"{"a.é",quantile="0.5"} 1"#,
                r#"{"a.é_count"} 2"#,
                r#"{"a.é_sum"} 3"#,
            ],
        ),
    ] {
        let metric = json!({"name": "a.é", "unit": "ms", kind: {"dataPoints": [point]}});
        let test = send([request(&json!({}), &json!({}), &metric)]);
        let expected = Vec::from_iter(expected.iter().map(|line| format!("here {line}")));
        assert_eq!((lines(&test), test.warnings), (expected, Vec::new()));
    }
}

#[test]
fn buckets_of_an_exponential_histogram_are_refused() {
    let metric = json!({"name": "a", "exponentialHistogram": {"dataPoints": [{"count": 2}]}});
    let test = send([request(&json!({}), &json!({}), &metric)]);
    assert_eq!(lines(&test), ["here a_count 2"]);
    assert!(test.warnings[0].contains("explicit_bucket_histogram"));
}

#[test]
fn delta_that_is_sent_again_counts_once() {
    let test = send([1, 1, 2, 2, 3, 1, 2].map(|second: u64| {
        let [start, end] = [second, second + 1].map(|time| time * 1_000_000_000);
        let point = json!({"asInt": 5, "startTimeUnixNano": start, "timeUnixNano": end});
        let sum = json!({"isMonotonic": true, "aggregationTemporality": 1, "dataPoints": [point]});
        request(&json!({}), &json!({}), &json!({"name": "a", "sum": sum}))
    }));
    assert_eq!(lines(&test), ["here a 15"]);
}

#[test]
fn point_without_a_value_is_refused() {
    let metric = json!({"name": "a", "sum": {"isMonotonic": true, "dataPoints": [{}]}});
    let test = send([request(&json!({}), &json!({}), &metric)]);
    assert!(test.samples.is_empty() && test.warnings[0].contains("no value"));
}

#[test]
fn resource_and_scope_become_labels() {
    let resource = json!({"service.namespace": "shop", "service.name": "cart",
        "service.instance.id": "7", "os.type": "linux"});
    let scope =
        json!({"name": "lib", "version": "1", "attributes": attributes(&json!({"k": "v"}))});
    let test = send([request(&resource, &scope, &counter(1))]);

    let expected = [
        r#"7 a{otel_scope_k="v",otel_scope_name="lib",otel_scope_version="1"} 1"#,
        r#"7 target_info{os.type="linux"} 1"#,
    ];
    assert_eq!(lines(&test), expected);
    assert!(test.samples.iter().all(|s| s.labels["job"] == "shop/cart"));
}

#[test]
fn senders_stay_distinct_or_cause_a_warning() {
    for (id, key, series) in [
        ("", "host.name", 2),
        ("", "process.pid", 2),
        // The first series is from before the ID was seen to be shared.
        ("1", "host.name", 3),
        ("1", "process.pid", 3),
        ("", "service.name", 2),
    ] {
        let test = send(
            [("x", 900), ("y", 1)]
                .repeat(3)
                .into_iter()
                .map(|(name, total)| {
                    let resource = json!({"service.instance.id": id, key: name});
                    request(&resource, &json!({}), &counter(total))
                }),
        );
        let found = test.samples.iter().filter(|sample| sample.metric == "a");
        assert_eq!(
            (found.count(), test.warnings),
            (series, Vec::new()),
            "{key}"
        );
    }

    let test = send([900, 1, 901, 2].map(|total| request(&json!({}), &json!({}), &counter(total))));
    assert!(test.warnings[0].contains("several senders"));
}

#[tokio::test]
async fn unfinished_requests_share_one_budget() {
    let budget = Semaphore::new(100);
    let sixty = || Bytes::from_static(&[0; 60]);
    let frames = stream::iter([Ok::<_, !>(Frame::data(sixty()))]);
    let stalled = StreamBody::new(frames.chain(stream::pending()));
    let mut stalled = Box::pin(receive(stalled, &budget));
    assert_eq!((&mut stalled).now_or_never(), None);

    let refused = receive(Full::new(sixty()), &budget).await;
    assert_eq!(
        refused.expect_err("no room").0,
        StatusCode::SERVICE_UNAVAILABLE
    );
    drop(stalled);
    assert_eq!(receive(Full::new(sixty()), &budget).await, Ok(vec![0; 60]));
}

/// A listener, and what it has published.
struct Rig {
    env: Env,
    jobs: Jobs,
    senders: Senders,
    bus: Bus,
    batches: BatchReceiver,
}

impl Rig {
    fn new(series_max: usize) -> Rig {
        let definition =
            json!({"kind": "otlp", "ttl": "8s", "series_max": series_max, "drop": ["b_sum"]});
        let definition = serde_json::from_value(definition).unwrap();
        let spec = crate::definition::scrape_job::validate(definition, Origin::File).unwrap();
        let (jobs, bus) = (Jobs::default(), Bus::default());
        Rig {
            env: Env::new(Arc::new(spec), "here", None, Arc::clone(&jobs)),
            jobs,
            senders: Senders::default(),
            batches: bus.subscribe(),
            bus,
        }
    }

    fn receive(&mut self, encoding: Encoding, body: &Bytes) -> String {
        let result = translate::read_request(&self.env, &mut self.senders, encoding, body);
        format!("{:?}", result.unwrap())
    }

    /// Returns the warnings, and the samples without their times, which follow the wall clock.
    fn publish(&mut self) -> Vec<String> {
        self.env.buffer().publish(&self.bus, None);
        let mut seen = self.env.buffer().take_warnings();
        while let Ok(batch) = self.batches.try_recv() {
            seen.extend(batch.iter().map(|p| format!("{:?} {}", p.series, p.value)));
        }
        seen
    }
}

/// An attribute without a value changes the bytes of a point, and not its series. One listener gets another in each
/// request.
#[tokio::test(start_paused = true)]
async fn known_series_are_treated_like_unknown_ones() {
    // With a lower limit they would forget ended counters, in an order that follows the wall clock.
    let [mut cached, mut fresh] = [Rig::new(40), Rig::new(40)];
    for step in 0..1500_u64 {
        let seeded = BuildHasherDefault::<DefaultHasher>::new();
        let random = |purpose: u8, limit| seeded.hash_one((step, purpose)) as usize % limit;
        let resource = json!({
            "service.name": (["shop", "shop", "cart"][random(0, 3)]),
            "service.instance.id": "7",
            "host.name": if step > 1000 { random(1, 2) } else { 0 }.to_string(),
        });
        let scope = json!({"name": (["lib", "lib", "lib", ""][random(2, 4)])});
        let body = |empty: String| {
            let point = json!({
                "attributes": attributes(&json!({"k": random(3, 2).to_string(), empty: ""})),
                "flags": u8::from(random(4, 12) == 0),
                "asInt": step, "count": step, "sum": 1, "bucketCounts": [1, 2],
                "explicitBounds": [random(5, 2)],
            });
            let data = json!({"dataPoints": [point]});
            let (name, kind) = [("a", "gauge"), ("a", "sum"), ("b", "histogram")][random(6, 3)];
            let metric = json!({"name": name, kind: data});
            Bytes::from(request(&resource, &scope, &metric).to_string())
        };

        let expected = fresh.receive(Encoding::Json, &body(format!("x{step}")));
        assert_eq!(cached.receive(Encoding::Json, &body("x".into())), expected);
        if random(7, 50) == 0 {
            for rig in [&cached, &fresh] {
                let mut jobs = rig.jobs.write();
                if !jobs.remove("shop") {
                    jobs.insert("shop".into());
                }
            }
        }
        // Counters that begin wait for the wall clock, so these two calls get the same time.
        if random(8, 5) == 0 {
            tokio::time::advance(Duration::from_secs(1)).await;
            let time = peermon_runtime::now() + Duration::from_hours(1);
            let [found, expected] = [&mut cached, &mut fresh].map(|rig| {
                rig.env.buffer().begin_poll(time);
                rig.publish()
            });
            assert_eq!(found, expected, "{step}");
        }
    }
}

#[test]
fn labels_of_known_series_need_no_allocation() {
    let field = |number: u8, bytes: &[u8]| {
        let length = [bytes.len() as u8 | 0x80, (bytes.len() >> 7) as u8];
        [&[number << 3 | 2][..], &length, bytes].concat()
    };
    let point = |index: usize| {
        let value = field(2, &field(1, index.to_string().as_bytes()));
        let attribute = |key| field(7, &[field(1, &[key]), value.clone()].concat());
        let as_int = [0x31, 1, 0, 0, 0, 0, 0, 0, 0];
        field(1, &[&b"abcd".map(attribute).concat()[..], &as_int].concat())
    };
    let gauge = Vec::from_iter((0..100).flat_map(point));
    let metric = [field(1, b"a"), field(5, &gauge)].concat();
    let body = Bytes::from(field(1, &field(2, &field(2, &metric))));

    let mut rig = Rig::new(100);
    let [first, second] = [(); 2].map(|()| {
        let receive = || assert_eq!(rig.receive(Encoding::Protobuf, &body), "None");
        let count = allocation_counter::measure(receive).count_total;
        rig.publish();
        count
    });
    // Each point has a list of attributes and one of parts.
    assert!(first > 1000 && second < 250, "{first} {second}");
}
