//! PagerDuty's Events API, in version 2 or, with `api_version = 1`, in version 1.

use crate::notify::Integration;
use crate::notify::fields::{Fields, ellipsis, without_empty};
use peermon_alert::template::Markup;
use serde_json::{Value, json};

const URL: &str = "https://events.pagerduty.com/v2/enqueue";
const URL_V1: &str = "https://events.pagerduty.com/generic/2010-04-15/create_event.json";
const SUMMARY_CHARACTERS_MAX: usize = 1_024;
/// Leaves room for the other fields in the 512 kB of an event.
const DETAILS_BYTES_MAX: usize = 500_000;
/// The details that an event has unless the options give them, and their templates.
const DETAILS: [(&str, &str); 4] = [
    (
        "firing",
        r#"{{ template "pagerduty.default.instances" .Alerts.Firing }}"#,
    ),
    (
        "resolved",
        r#"{{ template "pagerduty.default.instances" .Alerts.Resolved }}"#,
    ),
    ("num_firing", "{{ len .Alerts.Firing }}"),
    ("num_resolved", "{{ len .Alerts.Resolved }}"),
];

pub(crate) fn url(integration: &Integration) -> Result<&str, String> {
    if integration.target.expose().is_empty() || integration.target.expose().contains("://") {
        return Err(
            "expected PagerDuty's integration key; for another URL, add --option url=URL".into(),
        );
    }
    let own = integration.options.get("url").and_then(Value::as_str);
    Ok(own.unwrap_or(if is_version_1(integration) {
        URL_V1
    } else {
        URL
    }))
}

/// A group is one incident, which is resolved when its last alert is.
pub(crate) fn event(fields: &Fields<'_>) -> Value {
    let message = fields.message;
    let is_firing = message.is_firing() || message.notification.unlisted > 0;
    let action = if is_firing { "trigger" } else { "resolve" };
    let key = fields.expand(fields.integration.target.expose(), Markup::Text);
    let hash = ring::digest::digest(
        &ring::digest::SHA256,
        message.notification.group_key.as_bytes(),
    );
    let incident = String::from_iter(hash.as_ref().iter().map(|byte| format!("{byte:02x}")));
    let summary = fields.text("description", "pagerduty.default.description");
    let summary = ellipsis(summary, SUMMARY_CHARACTERS_MAX);
    let client = fields.text("client", "pagerduty.default.client");
    let client_url = fields.text("client_url", "pagerduty.default.clientURL");

    if is_version_1(fields.integration) {
        return without_empty(json!({
            "service_key": key,
            "incident_key": incident,
            "event_type": action,
            "description": summary,
            "details": details(fields),
            "client": client,
            "client_url": client_url,
        }));
    }
    let or = |text: String, default: &str| {
        if text.is_empty() {
            default.into()
        } else {
            text
        }
    };
    let severity = message
        .routed_as
        .as_ref()
        .map_or(message.severity().name(), |_| "error");
    without_empty(json!({
        "routing_key": key,
        "dedup_key": incident,
        "event_action": action,
        "payload": without_empty(json!({
            "summary": summary,
            "source": or(fields.text("source", ""), &client),
            "severity": or(fields.text("severity", ""), severity),
            "class": fields.text("class", ""),
            "component": fields.text("component", ""),
            "group": fields.text("group", ""),
            "custom_details": details(fields),
        })),
        "client": client,
        "client_url": client_url,
        "images": those_with(fields.nested("images"), "src"),
        "links": those_with(fields.nested("links"), "href"),
    }))
}

fn is_version_1(integration: &Integration) -> bool {
    integration.options.get("api_version") == Some(&json!(1))
}

fn details(fields: &Fields<'_>) -> Value {
    let mut details = fields.nested("details");
    for (name, template) in DETAILS {
        if details[name].is_null() {
            details[name] = fields.expand(template, Markup::Text).into();
        }
    }
    match details.to_string().len() {
        ..DETAILS_BYTES_MAX => details,
        _ => {
            json!({"error": "The details were too large for an event. See the alerts in peermon."})
        }
    }
}

/// Keeps the objects of a list that have some text in a field.
fn those_with(mut list: Value, field: &str) -> Value {
    if let Value::Array(items) = &mut list {
        items.retain(|item| item[field].as_str().is_some_and(|text| !text.is_empty()));
    }
    list
}
