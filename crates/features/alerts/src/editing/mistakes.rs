//! Finds valid receivers and routes that cannot do what their author meant.

use crate::api::{AlertReceiver, ReceiverKind};
use crate::notify::job_message;
use peermon_alert::Routing;
use peermon_model::Matchers;
use std::time::Duration;

/// Alertmanager's default `resolve_timeout`, after which it ends an alert that was not repeated.
const RESOLVE_TIMEOUT: Duration = Duration::from_mins(5);

/// Describes the first setting that cannot work, or that contradicts another.
pub(crate) fn conflict(receiver: &AlertReceiver) -> Option<&'static str> {
    let AlertReceiver { kind, routing, .. } = receiver;
    let only_repeats = Routing {
        repeat: routing.repeat,
        ..Routing::default()
    };
    let address = receiver
        .target
        .expose()
        .split('?')
        .next()
        .unwrap_or_default();
    let port = url::Url::parse(address).ok().and_then(|url| url.port());

    Some(
        if *kind != ReceiverKind::Smtp && (!receiver.to.is_empty() || receiver.from.is_some()) {
            "only mail has `to` and `from`; remove them"
        } else if *kind == ReceiverKind::Heartbeat && *routing != only_repeats {
            "a heartbeat has no alerts; leave out matchers, severity and grouping"
        } else if receiver.jobs && matches!(kind, ReceiverKind::Heartbeat | ReceiverKind::Pagerduty)
        {
            "a message about a job is no heartbeat or incident; open another receiver to jobs"
        } else if receiver.jobs && !job_message::may_pass(routing) {
            "its severity or matchers keep out all messages about jobs, which are at most warnings and have \
         alertname=job-ended; change those, or do not open it to jobs"
        } else if *kind == ReceiverKind::Alertmanager
            && routing.routed_as.is_none()
            && routing.repeat.get() >= RESOLVE_TIMEOUT
        {
            "Alertmanager ends an alert that is not repeated within 5m; shorten the repeat interval"
        } else if *kind != ReceiverKind::Heartbeat && routing.interval() > routing.repeat.get() {
            "the repeat interval is shorter than the group interval, which defaults to the group wait; \
         change one of them"
        } else if address
            .split([',', ';', ' '])
            .skip(1)
            .any(|part| part.contains("://"))
        {
            "the target has several URLs; add a receiver for each"
        } else if port == Some(0) {
            "no server listens on port 0; correct the URL"
        } else if address.starts_with("smtp:") && port == Some(465) {
            "port 465 starts with TLS; write smtps://"
        } else {
            return None;
        },
    )
}

/// Describes the first matcher that compares with a text which looks like a pattern.
pub(crate) fn literal_pattern(matchers: &Matchers) -> Option<String> {
    let mut plain = matchers
        .iter()
        .filter(|one| !one.operator().to_string().contains('~'));
    let found = plain
        .find(|one| one.value().contains(['*', '|', '[', '^']) || one.value().contains(".+"))?;
    Some(format!(
        "{}{}{:?} compares with exactly that text; for a regular expression, use =~ or !~",
        found.label(),
        found.operator(),
        found.value()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn settings_that_cannot_work_are_refused() {
        for (kind, mut fields, expected) in [
            ("webhook", json!({"to": ["a@b"]}), "only mail"),
            (
                "webhook",
                json!({"target": "http://a/,http://b/"}),
                "several URLs",
            ),
            (
                "webhook",
                json!({"routing": {"group_interval": "5h"}}),
                "shorter",
            ),
            (
                "webhook",
                json!({"options": {"max_alerts": -1}}),
                "max_alerts",
            ),
            (
                "webhook",
                json!({"http_config": {"bearer_token_file": "/a"}}),
                "write its value",
            ),
            (
                "heartbeat",
                json!({"routing": {"match": ["a=b"]}}),
                "no alerts",
            ),
            (
                "alertmanager",
                json!({"routing": {"repeat": "1h"}}),
                "within 5m",
            ),
            (
                "slack",
                json!({"options": {"fields": [{"titel": "a"}]}}),
                "titel",
            ),
            (
                "pagerduty",
                json!({"target": "k", "options": {"severity": "page"}}),
                "severity",
            ),
        ] {
            fields["kind"] = kind.into();
            fields["target"] = fields["target"].as_str().unwrap_or("http://a/").into();
            let receiver = serde_json::from_value(fields).expect("a receiver");
            let error = crate::check_receiver("a", &receiver).expect_err(expected);
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn pattern_in_a_plain_matcher_is_pointed_out() {
        for (text, is_noted) in [
            ("a=b|c", true),
            ("a!=b*", true),
            ("a=~b.*", false),
            ("a=b.c", false),
        ] {
            let matchers = text.parse().expect("a matcher");
            assert_eq!(literal_pattern(&matchers).is_some(), is_noted, "{text}");
        }
    }
}
