//! The text that all kinds of receiver share.

use peermon_alert::{CLOSED_BECAUSE, Notification, NotifiedAlert};
use peermon_api::{Alert, AlertSeverity, AlertState};
use peermon_expr::nodeset;
use peermon_model::{Timestamp, units};
use std::collections::BTreeSet;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use url::form_urlencoded::byte_serialize;

/// Alerts described in a message for people. The subject still names all nodes.
const DETAILS_MAX: usize = 10;

/// A notification and the circumstances in which it is sent.
#[derive(Clone, Debug)]
pub struct Message {
    /// The alerts.
    pub notification: Notification,
    /// The name of the sending node.
    pub sender: String,
    /// The address of the web UI, without a trailing slash.
    pub base_url: String,
    /// The current time.
    pub time: Timestamp,
}

impl Message {
    pub(crate) fn alerts(&self) -> impl Iterator<Item = &Alert> {
        self.notification
            .alerts
            .iter()
            .map(|notified| &*notified.alert)
    }

    pub(crate) fn is_firing(&self) -> bool {
        self.alerts().any(|alert| alert.state.is_firing())
    }

    pub(crate) fn status(&self) -> &'static str {
        if self.is_firing() {
            "firing"
        } else {
            "resolved"
        }
    }

    pub(crate) fn severity(&self) -> AlertSeverity {
        self.alerts()
            .map(|alert| alert.severity)
            .max()
            .unwrap_or_default()
    }

    /// Returns the nodes as a node set, such as `node[01-40]`.
    pub(crate) fn nodes(&self) -> String {
        let folded = nodeset::fold(self.alerts().map(|alert| alert.node.as_str()));
        let parts = std::iter::once(folded.text).chain(folded.skipped);
        parts
            .filter(|part| !part.is_empty())
            .collect::<Vec<_>>()
            .join(",")
    }

    pub(crate) fn rules(&self) -> String {
        let names: BTreeSet<_> = self.alerts().map(|alert| alert.name.as_str()).collect();
        Vec::from_iter(names).join(",")
    }

    /// Returns a line such as `[FIRING] node-down: node[01-40]`.
    pub fn subject(&self) -> String {
        let subject = format!(
            "[{}] {}: {}",
            self.status().to_uppercase(),
            self.rules(),
            self.nodes()
        );
        subject.trim_end_matches(": ").into()
    }

    pub(crate) fn body(&self) -> String {
        let mut paragraphs: Vec<_> = (self.notification.alerts.iter())
            .take(DETAILS_MAX)
            .map(|notified| self.details(notified))
            .collect();
        if let more @ 1.. = self.alerts().count().saturating_sub(DETAILS_MAX) {
            paragraphs.push(format!("... and {more} more: {}/#/alerts", self.base_url));
        }
        let advice: BTreeSet<_> = self.alerts().map(|alert| alert.advice.clone()).collect();
        paragraphs.extend(advice.into_iter().filter(|advice| !advice.is_empty()));
        paragraphs.push(format!("Sent by peermon on {}.", self.sender));
        paragraphs.join("\n\n")
    }

    /// Cuts `text` to at most `bytes_max` bytes, and then ends it with a link to all alerts.
    pub(crate) fn shorten(&self, text: &str, bytes_max: usize) -> String {
        if text.len() <= bytes_max {
            return text.into();
        }
        let ending = format!("\n... shortened; see {}/#/alerts", self.base_url);
        let ending = truncate(&ending, bytes_max / 2);
        [truncate(text, bytes_max - ending.len()), ending].concat()
    }

    /// Returns the address of a chart from half an hour before the alert to half an hour from now.
    pub(crate) fn link(&self, alert: &Alert) -> String {
        let encode = |text: &str| byte_serialize(text.as_bytes()).collect::<String>();
        // The CPU chart shows when a node stopped, and how busy it was.
        let metric = alert
            .evidence
            .metric
            .as_deref()
            .filter(|metric| *metric != peermon_alert::ISOLATED.name);
        let nodes = match alert.node.as_str() {
            "" => String::new(),
            node => format!("&nodes={}", encode(node)),
        };
        format!(
            "{}/#/explorer?metric={}{nodes}&from={:.0}&to={:.0}",
            self.base_url,
            encode(metric.unwrap_or("cpu.busy")),
            alert.since.as_seconds() - 1800.0,
            self.time.as_seconds() + 1800.0,
        )
    }

    fn details(&self, NotifiedAlert { alert, end, .. }: &NotifiedAlert) -> String {
        let prefix = match alert.state {
            AlertState::Resolved if alert.annotations.contains_key(CLOSED_BECAUSE) => "Closed: ",
            AlertState::Resolved => "Resolved: ",
            AlertState::Flapping => "Flapping: ",
            AlertState::Pending | AlertState::Firing => "",
        };
        let fields = [
            ("Node", alert.node.clone()),
            ("Severity", alert.severity.name().into()),
            ("Started", rfc3339(alert.since)),
            ("Ended", end.map(rfc3339).unwrap_or_default()),
            ("Value", values(alert, alert.value.as_slice())),
            ("Trend", values(alert, &alert.evidence.trend)),
            (
                "Processes",
                alert.evidence.processes.join(&format!("\n{:13}", "")),
            ),
            ("Chart", self.link(alert)),
        ];

        let mut text = format!("{prefix}{}", alert.message);
        for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
            text += &format!("\n  {name:11}{value}");
        }
        text
    }
}

/// Formats numbers in the alert's unit.
pub(crate) fn values(alert: &Alert, values: &[f64]) -> String {
    let formatted = values
        .iter()
        .filter_map(|value| Some(units::format(alert.unit?, *value)));
    formatted.collect::<Vec<_>>().join(", ")
}

pub(crate) fn rfc3339(time: Timestamp) -> String {
    let time = OffsetDateTime::from_unix_timestamp(time.0 / 1_000_000).ok();
    time.and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_default()
}

pub(crate) fn truncate(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::sync::Arc;

    pub(crate) fn message(node: &str, text: &str) -> Message {
        let alert = Alert {
            node: node.into(),
            message: text.into(),
            ..Alert::default()
        };
        Message {
            notification: Notification {
                id: String::new(),
                receiver: String::new(),
                group: [].into(),
                alerts: vec![NotifiedAlert {
                    alert: Arc::new(alert),
                    end: None,
                    sequence: 1,
                }],
            },
            sender: "sender".into(),
            base_url: String::new(),
            time: Timestamp(0),
        }
    }

    fn body(node: &str) -> String {
        message(node, "the queue is long").body()
    }

    #[test]
    fn details_and_link_name_the_node_if_there_is_one() {
        for text in ["Node       n7\n", "&nodes=n7&"] {
            assert!(body("n7").contains(text), "{}", body("n7"));
        }
        assert!(!body("").to_lowercase().contains("node"), "{}", body(""));
    }
}
