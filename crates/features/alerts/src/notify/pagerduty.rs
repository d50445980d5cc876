//! PagerDuty's Events API, in version 2 or, with `api_version = 1`, in version 1.
//!
//! A group is one incident, whose key is a hash of the group's key, as in Alertmanager. PagerDuty pages only for a
//! trigger whose key has no open incident, and drops a resolution that has none. `receiver add` therefore gives each alert
//! a group of its own. Where alerts share a group, a new one replaces the incident, unless the receiver is imported.

use crate::notify::fields::{Fields, without_empty};
use crate::notify::limit::Limit;
use crate::notify::message::{Message, headline};
use crate::notify::post::Server;
use crate::notify::reply::{Complaint, FindComplaint, Reply};
use crate::notify::{Error, Integration, ReceiverError};
use peermon_alert::template::{Markup, Reason};
use peermon_alert::{SEND_TIMEOUT, SendOutcome};
use reqwest::StatusCode;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const URL: &str = "https://events.pagerduty.com/v2/enqueue";
const URL_V1: &str = "https://events.pagerduty.com/generic/2010-04-15/create_event.json";
const SEVERITIES: [&str; 4] = ["critical", "error", "warning", "info"];
const DEFAULT_SUMMARY: &str = "pagerduty.default.description";
const SUMMARY: Limit = Limit::Characters(1_024);
/// The limit for the source, class, component and group.
const NAME: Limit = Limit::Characters(255);
/// Leaves room for the other fields in the 512 kB of an event.
const DETAILS_SIZE: Limit = Limit::Bytes(450_000);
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
    let is_known = severity.trim().is_empty() || SEVERITIES.contains(&severity.trim());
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

pub(crate) async fn send(server: &Server<'_>, fields: &Fields<'_>) -> Result<(), Error> {
    let message = fields.message;
    let mut event = event(fields);
    let (action, complaint): (_, FindComplaint) =
        match fields.integration.options::<Options>().api_version {
            Some(1) => ("event_type", complaint_v1),
            _ => ("event_action", complaint),
        };
    let mut send = |name: &str| {
        event[action] = name.into();
        server.send(server.json(&event), Some(complaint))
    };

    let has_missed = message.notification.alerts.iter().any(|one| one.was_missed);
    let joins_others =
        message.notification.reason == Reason::Added || (has_missed && message.left_out(1) > 0);
    if joins_others && message.routed_as.is_none() && message.sends_resolved {
        let result = tokio::time::timeout(SEND_TIMEOUT / 2, send("resolve")).await;
        let result = result.unwrap_or(Err(Error::Timeout));
        result.map_err(|error| Error::Replacement(Box::new(error)))?;
    }
    if message.is_firing() || has_missed {
        send("trigger").await?;
    }
    if !message.is_firing() && (message.sends_resolved || !has_missed) {
        send("resolve").await?;
    }
    Ok(())
}

fn complaint(reply: &Reply) -> Option<Complaint> {
    let status = reply.json["status"].as_str()?;
    (reply.status.is_success() && status != "success").then(Complaint::default)
}

fn complaint_v1(reply: &Reply) -> Option<Complaint> {
    match reply.status {
        StatusCode::FORBIDDEN => Some(Complaint::new(
            "rate limited",
            Some(SendOutcome::TryLater(None)),
        )),
        _ => complaint(reply),
    }
}

/// Returns an event without its action. A template that gives an invalid value would make PagerDuty refuse it, so such
/// a field has its default.
fn event(fields: &Fields<'_>) -> Value {
    let message = fields.message;
    let options: Options = fields.integration.options();
    let key = fields.expand(fields.integration.target.expose(), Markup::Text);
    let client = fields.text(options.client, "pagerduty.default.client");
    let client_url = fields.text(options.client_url, "pagerduty.default.clientURL");
    let is_imported = message.routed_as.is_some();
    let has_template = options.description.is_some()
        || is_imported
        || message.templates.is_custom(DEFAULT_SUMMARY);
    let summary = has_template.then(|| fields.body(options.description, DEFAULT_SUMMARY, SUMMARY));
    let summary = summary
        .filter(|text| !text.trim().is_empty())
        .unwrap_or_else(|| own_summary(message));

    if options.api_version == Some(1) {
        return without_empty(json!({
            "service_key": key,
            "incident_key": incident_key(message),
            "description": summary,
            "details": details(fields, &options.details),
            "client": client,
            "client_url": client_url,
        }));
    }
    let name = |option| NAME.cut(&fields.text(option, ""));
    let nodes = if is_imported {
        String::new()
    } else {
        message.nodes()
    };
    let sources = [
        name(options.source),
        NAME.cut(&nodes),
        NAME.cut(&client),
        "peermon".into(),
    ];
    let severity = fields.text(options.severity, "").trim().to_lowercase();
    let severity = match SEVERITIES.contains(&severity.as_str()) {
        true => severity.as_str(),
        false if is_imported => "error",
        false => message.severity().name(),
    };
    without_empty(json!({
        "routing_key": key,
        "dedup_key": incident_key(message),
        "payload": without_empty(json!({
            "summary": summary,
            "source": sources.iter().find(|source| !source.trim().is_empty()),
            "severity": severity,
            "class": name(options.class),
            "component": name(options.component),
            "group": name(options.group),
            "custom_details": details(fields, &options.details),
        })),
        "client": client,
        "client_url": client_url,
        "images": those_with(fields.nested(options.images), "src"),
        "links": those_with(fields.nested(options.links), "href"),
    }))
}

fn incident_key(message: &Message) -> String {
    let mut text = message.notification.group_key.clone();
    // People close the incidents of such a receiver, so a new failure cannot count on its key being free.
    if !message.sends_resolved && message.routed_as.is_none() {
        let alerts = message
            .notification
            .alerts
            .iter()
            .map(|notified| &notified.alert);
        if let Some(latest) = alerts.max_by_key(|alert| (alert.starts_at(), &alert.id)) {
            text += &format!(" {} {}", latest.id, latest.since.0);
        }
    }
    let hash = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    String::from_iter(hash.as_ref().iter().map(|byte| format!("{byte:02x}")))
}

/// Names as many alerts as fit, beginning with the news.
fn own_summary(message: &Message) -> String {
    let lines = Vec::from_iter(message.alerts().map(headline));
    let ending = |count| match message.left_out(count) {
        0 => String::new(),
        more => format!("; and {more} more"),
    };
    let render = |count: usize| lines[..count].join("; ") + &ending(count);
    let longest = SUMMARY.longest(lines.len(), render);
    longest.unwrap_or_else(|| SUMMARY.cut_with(&render(1), &format!("…{}", ending(1))))
}

fn details(fields: &Fields<'_>, own: &BTreeMap<String, Value>) -> Value {
    let defaults = DETAILS
        .into_iter()
        .map(|(name, template)| (name.to_string(), Value::from(template)));
    let templates: Value = defaults.chain(own.clone()).collect();
    let whole = fields.structured(templates.clone());
    if DETAILS_SIZE.fits(&whole.to_string()) {
        return whole;
    }

    let excerpt = fields.longest_excerpt(DETAILS_SIZE, |excerpt, count| {
        let mut details = excerpt.structured(templates.clone());
        for name in ["num_firing", "num_resolved"] {
            details[name] = whole[name].clone();
        }
        details["num_left_out"] = fields.message.left_out(count).into();
        details.to_string()
    });
    let excerpt = excerpt.and_then(|text| serde_json::from_str(&text).ok());
    excerpt.unwrap_or_else(
        || json!({"error": "The details were too large for an event. See the alerts in peermon."}),
    )
}

/// Keeps the objects of a list that have some text in a field.
fn those_with(mut list: Value, field: &str) -> Value {
    if let Value::Array(items) = &mut list {
        items.retain(|item| item[field].as_str().is_some_and(|text| !text.is_empty()));
    }
    list
}
