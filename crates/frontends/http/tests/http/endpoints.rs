//! Tests of how typed endpoints appear over HTTP.

use crate::harness::setup;
use serde_json::json;

#[test]
fn control_request_takes_a_json_object_or_no_body() {
    let env = setup();
    for (body, value) in [(r#"{"value":"x"}"#, "x"), ("", "")] {
        let response = env.unix.request("POST", "/api/v1/echo", &[], body);
        assert_eq!(response.json(), json!({ "value": value }));
    }
}

#[test]
fn raw_endpoint_exchanges_bytes() {
    let response = setup().tcp.request("POST", "/api/v1/reverse", &[], "a\0c");
    assert_eq!(response.body, "c\0a");
    assert_eq!(response.header("content-type"), "application/x-protobuf");
    assert_eq!(response.header("content-encoding"), "snappy");
}

#[test]
fn text_endpoint_takes_a_path_parameter() {
    let env = setup();
    let response = env.tcp.get("/api/v1/greet/a+b%20%26%2Fc%3D");
    assert_eq!(response.body, "hello a+b &/c=\n");
    assert_eq!(response.header("content-type"), "text/plain; version=1");

    let twice = env.tcp.get("/api/v1/greet/a?name=b");
    assert!(twice.expect_error(400, "bad_request").contains("repeated"));

    let document = env.tcp.get("/api/v1/openapi.json").json();
    let parameter = &document["paths"]["/api/v1/greet/{name}"]["get"]["parameters"][0];
    assert_eq!(parameter["in"], "path");
    assert_eq!(parameter["required"], true);
}

#[test]
fn scrape_address_defaults_to_the_host_header() {
    let env = setup();
    for (query, address) in [("", "localhost:1"), ("?address=proxy:2", "proxy:2")] {
        let path = format!("/api/v1/prometheus/targets{query}");
        let response = env
            .unix
            .request("GET", &path, &[("Host", "localhost:1")], "");
        assert_eq!(response.json()[0]["targets"], json!([address]));
    }
}

#[test]
fn ready_items_and_the_error_share_one_chunk() {
    let body = setup().tcp.get("/api/v1/count?to=2&fail=true").body;
    let error = r#"{"error":{"code":"conflict","message":"failed"}}"#;
    let chunk = format!("\r\ndata: 0\n\ndata: 1\n\nevent: error\ndata: {error}\n\n\r\n0\r\n\r\n");
    assert!(body.ends_with(&chunk), "{body:?}");
}

#[test]
fn invalid_subscription_fails_before_streaming() {
    let response = setup().tcp.get("/api/v1/count?to=x");
    let message = response.expect_error(400, "bad_request");
    assert!(message.contains("invalid to \"x\""), "{message}");
}

#[test]
fn operation_is_derived_from_the_request_type() {
    let document = setup().tcp.get("/api/v1/openapi.json").json();
    assert_eq!(document["paths"]["/api/v1/echo"]["post"]["x-role"], "user");

    let operation = &document["paths"]["/api/v1/count"]["get"];
    assert_eq!(operation["summary"], "Streams the numbers below `to`.");
    let parameters = operation["parameters"].as_array().unwrap();
    for (name, required, kind) in [("to", true, "integer"), ("fail", false, "boolean")] {
        let parameter = parameters.iter().find(|p| p["name"] == name).unwrap();
        assert_eq!(parameter["required"], required);
        assert_eq!(parameter["schema"]["type"], kind);
    }
}
