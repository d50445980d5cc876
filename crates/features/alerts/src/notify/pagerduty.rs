//! PagerDuty's Events API, in version 2 or, with `api_version = 1`, in version 1.

use crate::notify::fields::{Fields, ellipsis, without_empty};
use crate::notify::{Integration, ReceiverError};
use peermon_alert::template::Markup;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const URL: &str = "https://events.pagerduty.com/v2/enqueue";
const URL_V1: &str = "https://events.pagerduty.com/generic/2010-04-15/create_event.json";
const SUMMARY_CHARACTERS_MAX: usize = 1_024;
/// Leaves room for the other fields in the 512 kB of an event.
const DETAILS_BYTES_MAX: usize = 500_000;
/// The details that an event has unless the options give them, and their templates.
const DETAILS: [(&str, &str); 4] = [
    ("firing", "{{ toJson .Alerts.Firing }}"),
    ("resolved", "{{ toJson .Alerts.Resolved }}"),
    ("num_firing", "{{ len .Alerts.Firing }}"),
    ("num_resolved", "{{ len .Alerts.Resolved }}"),
];

peermon_outbound::section! {
    pub(crate) struct Options {
        api_version: Option<u8>,
        class: Option<String>,
        client: Option<String>,
        client_url: Option<String>,
        component: Option<String>,
        description: Option<String>,
        details: BTreeMap<String, Value>,
        group: Option<String>,
        images: Vec<Image>,
        links: Vec<Link>,
        severity: Option<String>,
        source: Option<String>,
        url: Option<String>,
    }
}

peermon_outbound::section! {
    struct Image {
        src: Option<String>,
        alt: Option<String>,
        href: Option<String>,
    }
}

peermon_outbound::section! {
    struct Link {
        href: Option<String>,
        text: Option<String>,
    }
}

/// Refuses the values for which PagerDuty would refuse every event.
pub(crate) fn check(options: &Options) -> Result<(), ReceiverError> {
    let severity = options
        .severity
        .as_deref()
        .unwrap_or_default()
        .to_lowercase();
    let is_known = ["", "critical", "error", "warning", "info"].contains(&severity.trim());
    match options.api_version.unwrap_or(2) {
        2 if !is_known && !severity.contains("{{") => Err(ReceiverError::Invalid(
            "severity must be critical, error, warning or info",
        )),
        1 | 2 => Ok(()),
        _ => Err(ReceiverError::Invalid("api_version must be 1 or 2")),
    }
}

pub(crate) fn url(integration: &Integration) -> Result<String, ReceiverError> {
    if integration.target.expose().is_empty() || integration.target.expose().contains("://") {
        return Err(ReceiverError::Invalid(
            "expected PagerDuty's integration key; for another URL, add --option url=URL",
        ));
    }
    let options: Options = integration.options();
    let usual = match options.api_version {
        Some(1) => URL_V1,
        _ => URL,
    };
    Ok(options.url.unwrap_or(usual.into()))
}

/// A group is one incident, which is resolved when its last alert is.
pub(crate) fn event(fields: &Fields<'_>) -> Value {
    let message = fields.message;
    let options: Options = fields.integration.options();
    let is_firing = message.is_firing();
    let action = if is_firing { "trigger" } else { "resolve" };
    let key = fields.expand(fields.integration.target.expose(), Markup::Text);
    let hash = ring::digest::digest(
        &ring::digest::SHA256,
        message.notification.group_key.as_bytes(),
    );
    let incident = String::from_iter(hash.as_ref().iter().map(|byte| format!("{byte:02x}")));
    let summary = fields.text(options.description, "pagerduty.default.description");
    let summary = ellipsis(summary, SUMMARY_CHARACTERS_MAX);
    let client = fields.text(options.client, "pagerduty.default.client");
    let client_url = fields.text(options.client_url, "pagerduty.default.clientURL");

    if options.api_version == Some(1) {
        return without_empty(json!({
            "service_key": key,
            "incident_key": incident,
            "event_type": action,
            "description": summary,
            "details": details(fields, &options.details),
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
            "source": or(fields.text(options.source, ""), &client),
            "severity": or(fields.text(options.severity, ""), severity),
            "class": fields.text(options.class, ""),
            "component": fields.text(options.component, ""),
            "group": fields.text(options.group, ""),
            "custom_details": details(fields, &options.details),
        })),
        "client": client,
        "client_url": client_url,
        "images": those_with(fields.nested(options.images), "src"),
        "links": those_with(fields.nested(options.links), "href"),
    }))
}

fn details(fields: &Fields<'_>, own: &BTreeMap<String, Value>) -> Value {
    let defaults = DETAILS
        .into_iter()
        .map(|(name, template)| (name.to_string(), Value::from(template)));
    let details = fields.structured(defaults.chain(own.clone()).collect());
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
