//! Checks the OpenAPI document against actual responses.
use crate::harness::{Response, setup};
use serde_json::Value;
use std::collections::BTreeSet;

/// Methods, paths and example URLs.
const ENDPOINTS: &[(&str, &str, &str)] = &[
    ("get", "/", "/"),
    ("post", "/api/v1/echo", "/api/v1/echo"),
    (
        "get",
        "/api/v1/best",
        "/api/v1/best?n=2&explain=true&include_nodes=true",
    ),
    ("get", "/api/v1/claims", "/api/v1/claims"),
    ("get", "/api/v1/health", "/api/v1/health"),
    ("get", "/api/v1/processes", "/api/v1/processes"),
    ("get", "/api/v1/devices", "/api/v1/devices"),
    ("get", "/api/v1/nodes", "/api/v1/nodes?all=true"),
    ("get", "/api/v1/nodes/{node}", "/api/v1/nodes/alpha"),
    (
        "get",
        "/api/v1/nodes/{node}/processes",
        "/api/v1/nodes/alpha/processes",
    ),
    (
        "get",
        "/api/v1/nodes/{node}/devices",
        "/api/v1/nodes/alpha/devices",
    ),
    (
        "get",
        "/api/v1/nodes/{node}/health",
        "/api/v1/nodes/alpha/health",
    ),
    (
        "get",
        "/api/v1/nodes/{node}/status",
        "/api/v1/nodes/alpha/status",
    ),
    ("get", "/api/v1/openapi.json", "/api/v1/openapi.json"),
    (
        "get",
        "/api/v1/series",
        "/api/v1/series?node=alpha&metric=cpu.busy&seconds=10&points=5&aggregate=max",
    ),
    ("get", "/api/v1/status", "/api/v1/status"),
    ("get", "/api/v1/zones", "/api/v1/zones"),
    ("get", "/healthz", "/healthz"),
    ("get", "/metrics", "/metrics"),
    ("get", "/metrics/cluster", "/metrics/cluster"),
    ("get", "/readyz", "/readyz"),
];

fn document() -> Value {
    let document = setup().tcp.get("/api/v1/openapi.json").json();
    assert_eq!(document["openapi"], "3.1.0");
    document
}

#[test]
fn responses_match_their_schemas() {
    let spec = document();
    let env = setup();
    for (method, path, url) in ENDPOINTS {
        let response = env.unix.request(&method.to_uppercase(), url, &[], "");
        assert_eq!(response.status, 200, "{method} {path}: {response:?}");
        let documented = &spec["paths"][path][method]["responses"]["200"]["content"];
        let media = response.header("content-type").split(';').next().unwrap();
        let schema = &documented[media]["schema"];
        assert!(
            schema.is_object(),
            "{method} {path} is documented as {media}: {documented}"
        );
        if media == "application/json" {
            check(&spec, schema, &response.json(), path);
        }
    }
}

#[test]
fn errors_match_their_schemas() {
    let spec = document();
    let env = setup();
    let errors: Vec<(&str, &str, Response)> = vec![
        ("get", "/api/v1/nodes", env.unix.get("/api/v1/nodes?x=1")),
        (
            "get",
            "/api/v1/nodes/{node}",
            env.unix.get("/api/v1/nodes/missing"),
        ),
        ("get", "/api/v1/best", env.unix.get("/api/v1/best?n=0")),
        (
            "post",
            "/api/v1/echo",
            env.unix.request("POST", "/api/v1/echo", &[], "?"),
        ),
        (
            "post",
            "/api/v1/echo",
            env.tcp.request("POST", "/api/v1/echo", &[], ""),
        ),
    ];
    for (method, path, response) in errors {
        assert!(response.status >= 400);
        let schema = &spec["paths"][path][method]["responses"]["default"]["content"]["application/json"]
            ["schema"];
        check(&spec, schema, &response.json(), path);
    }
}

#[test]
fn documented_parameters_are_accepted() {
    let spec = document();
    let nodes_params: &[(&str, &str)] = &[
        ("state", "down"),
        ("all", "true"),
        ("where", "me"),
        ("order", "age"),
    ];
    let best_params: &[(&str, &str)] = &[
        ("n", "3"),
        ("by", "mem"),
        ("cpu_delta", "0.5"),
        ("mem_delta", "1e9"),
        ("explain", "true"),
        ("cpus", "2"),
        ("mem", "4e9"),
        ("gpus", "1"),
        ("gpu_mem", "1e9"),
        ("gpu_share", "1e9"),
        ("gpu_model", "a100"),
        ("label", "a%3Db"),
        ("zone", "rack-7"),
        ("where", "me"),
        ("order", "age"),
        ("include_nodes", "true"),
        ("top_tier", "true"),
    ];
    let series_params: &[(&str, &str)] = &[
        ("node", "alpha"),
        ("metric", "load.1"),
        ("seconds", "10"),
        ("points", "5"),
        ("aggregate", "last"),
    ];

    for (path, params) in [
        ("/api/v1/nodes", nodes_params),
        ("/api/v1/best", best_params),
        ("/api/v1/series", series_params),
    ] {
        let documented = spec["paths"][path]["get"]["parameters"].as_array().unwrap();
        let names: BTreeSet<_> = documented
            .iter()
            .map(|p| p["name"].as_str().unwrap())
            .collect();
        assert_eq!(names, params.iter().map(|(n, _)| *n).collect(), "{path}");
        for p in documented {
            assert_eq!(
                (&p["in"], p["required"].as_bool().unwrap_or(false)),
                (&"query".into(), false),
                "{p}"
            );
        }
        let env = setup();
        for (name, value) in params {
            assert_eq!(
                env.tcp.get(&format!("{path}?{name}={value}")).status,
                200,
                "{path} {name}"
            );
        }
    }
}

#[test]
fn events_match_their_schema() {
    let spec = document();
    let env = setup();
    let events = [
        peermon_api::Event::Lost { count: 1 },
        peermon_api::Event::Member {
            time_ms: 1_700_000_000_123,
            name: "a".into(),
            id: "b".into(),
            state: peermon_api::State::Down,
            incarnation: 1,
        },
        peermon_api::Event::Record {
            time_ms: 1_700_000_000_123,
            name: "a".into(),
            id: "b".into(),
            incarnation: 1,
            sequence: 2,
        },
    ];
    drop(env);
    for e in events {
        check(
            &spec,
            &serde_json::json!({"$ref": "#/components/schemas/Event"}),
            &serde_json::to_value(e).unwrap(),
            "Event",
        );
    }
}

#[test]
#[should_panic(expected = "extra is not documented")]
fn validator_rejects_undocumented_fields() {
    let spec = document();
    let body = serde_json::json!({"error": {"code": "x", "message": "y"}, "extra": 1});
    check(
        &spec,
        &spec["components"]["schemas"]["ErrorBody"],
        &body,
        "ErrorBody",
    );
}

/// Asserts that `value` matches `schema` and has no undocumented fields.
fn check(document: &Value, schema: &Value, value: &Value, location: &str) {
    if let Err(e) = validate(document, schema, value, location) {
        panic!("{e}");
    }
}

fn validate(spec: &Value, schema: &Value, value: &Value, location: &str) -> Result<(), String> {
    if let Some(reference) = schema["$ref"].as_str() {
        let target = spec
            .pointer(reference.strip_prefix('#').unwrap())
            .ok_or(format!("{location}: no {reference}"))?;
        return validate(spec, target, value, location);
    }
    if let Some(choices) = schema["oneOf"].as_array() {
        let errors: Vec<_> = choices
            .iter()
            .map(|c| validate(spec, c, value, location))
            .filter_map(Result::err)
            .collect();
        let matching = choices.len() - errors.len();
        return if matching >= 1 {
            Ok(())
        } else {
            Err(format!(
                "{location}: {value} matches no alternative: {errors:?}"
            ))
        };
    }
    if let Some(parts) = schema["allOf"].as_array() {
        return parts
            .iter()
            .try_for_each(|p| validate(spec, p, value, location));
    }
    if let Some(choices) = schema["enum"].as_array() {
        return if choices.contains(value) {
            Ok(())
        } else {
            Err(format!("{location}: {value} is none of {choices:?}"))
        };
    }

    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let type_matches = |t: &Value| t == kind || (t == "integer" && value.is_i64() | value.is_u64());
    let typed = match &schema["type"] {
        Value::Array(types) => types.iter().any(type_matches),
        Value::Null => return Err(format!("{location}: the schema has no type: {schema}")),
        single => type_matches(single),
    };
    if !typed {
        return Err(format!(
            "{location}: {value} is not of type {}",
            schema["type"]
        ));
    }

    match value {
        Value::Array(items) => items
            .iter()
            .try_for_each(|i| validate(spec, &schema["items"], i, &format!("{location}[]"))),
        Value::Object(fields) => {
            for required in schema["required"].as_array().into_iter().flatten() {
                if !fields.contains_key(required.as_str().unwrap()) {
                    return Err(format!("{location}: {required} is missing in {value}"));
                }
            }
            let free_form =
                schema.get("properties").is_none() && schema.get("additionalProperties").is_none();
            for (name, v) in fields.iter().filter(|_| !free_form) {
                let field = match schema["properties"].get(name) {
                    Some(s) => s,
                    None if schema["additionalProperties"].is_object() => {
                        &schema["additionalProperties"]
                    }
                    None => return Err(format!("{location}: {name} is not documented")),
                };
                validate(spec, field, v, &format!("{location}.{name}"))?;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}
