//! The text that all kinds of receiver share.

use crate::notify::limit::Limit;
use peermon_alert::template::{Markup, Templates};
use peermon_alert::{CLOSED_BECAUSE, Notification, NotifiedAlert};
use peermon_api::{Alert, AlertSeverity, AlertState};
use peermon_expr::nodeset;
use peermon_model::{Timestamp, units};
use std::collections::BTreeSet;
use std::sync::Arc;
use url::form_urlencoded::byte_serialize;

/// The annotations that a sender adds: the start of a diagnosis, the address of all of it, and a unit's last log lines.
pub(crate) const CAUSE: &str = "likely_cause";
pub(crate) const DIAGNOSIS_URL: &str = "diagnosis_url";
pub(crate) const JOURNAL: &str = "journal";
/// Alerts described in a message for people. The subject still names all nodes.
const DETAILS_MAX: usize = 10;
/// The length of each value in a message that is too long, so that one alert cannot take the room of all others.
const VALUE: Limit = Limit::Characters(500);
/// The labels that a message for people has in its subject or in fields of their own.
const SHOWN_LABELS: [&str; 4] = ["alertname", "instance", "node", "severity"];
/// The labels that most alerts have and that say nothing, with their values.
const USUAL_LABELS: [(&str, &str); 2] = [("job", "node"), ("zone", "default")];

/// A notification and the circumstances in which it is sent.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    /// The alerts.
    pub(crate) notification: Notification,
    /// Whether it is about the end of a job. Its one alert then neither fires nor is resolved.
    pub(crate) is_about_job: bool,
    /// The receiver's name in the route tree. If it has one, messages have Alertmanager's form.
    pub(crate) routed_as: Option<String>,
    /// Whether the receiver is told of the end of an alert.
    pub(crate) sends_resolved: bool,
    /// The mail addresses that still wait for an earlier message, which this one must not overtake.
    pub(crate) waiting_addresses: BTreeSet<String>,
    /// Whether long values of its alerts have been cut. See [`Message::abridged`].
    pub(crate) is_abridged: bool,
    /// The templates that the receiver's options can include.
    pub(crate) templates: Templates,
    /// The name of the sending node.
    pub(crate) sender: String,
    /// The address of the web UI, without a trailing slash.
    pub(crate) base_url: String,
    /// The current time.
    pub(crate) time: Timestamp,
}

impl Message {
    /// Returns the alerts that are news, and then the others.
    pub(crate) fn notified(&self) -> impl Iterator<Item = &NotifiedAlert> {
        self.notification
            .alerts
            .iter()
            .chain(&self.notification.unchanged)
    }

    /// Returns the alerts in the order for programs and templates: by job,
    /// instance and then all labels, as in Alertmanager.
    pub(crate) fn listed(&self) -> Vec<&NotifiedAlert> {
        let mut listed = Vec::from_iter(self.notified());
        listed.sort_by_key(|notified| {
            let labels = &notified.alert.labels;
            let first =
                ["job", "instance"].map(|name| (!labels.contains_key(name), labels.get(name)));
            (first, labels.len(), labels)
        });
        listed
    }

    pub(crate) fn alerts(&self) -> impl Iterator<Item = &Alert> {
        self.notified().map(|notified| &*notified.alert)
    }

    /// Returns the number of alerts that it is about and has no room for.
    pub(crate) fn unlisted(&self) -> usize {
        self.notification.unlisted
    }

    pub(crate) fn is_firing(&self) -> bool {
        self.alerts().any(|alert| alert.state.is_firing()) || self.unlisted() > 0
    }

    /// Returns whether all alerts have ended, and one of them without a recovery.
    pub(crate) fn is_closed(&self) -> bool {
        let is_closed = |alert: &Alert| alert.annotations.contains_key(CLOSED_BECAUSE);
        !self.is_firing() && self.alerts().any(is_closed)
    }

    /// Returns the status for programs, which know only the two values of Alertmanager.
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
    pub(crate) fn subject(&self) -> String {
        if let Some(job) = self.alerts().next().filter(|_| self.is_about_job) {
            return job.message.trim_end_matches('.').into();
        }
        let state = if self.is_closed() {
            "CLOSED".into()
        } else {
            self.status().to_uppercase()
        };
        let subject = format!("[{state}] {}: {}", self.rules(), self.nodes());
        subject.trim_end_matches(": ").into()
    }

    pub(crate) fn body(&self) -> String {
        self.body_of(DETAILS_MAX)
    }

    /// Returns a body that describes at most `count` alerts, beginning with the news.
    pub(crate) fn body_of(&self, count: usize) -> String {
        let count = count.min(DETAILS_MAX);
        let described = self.notified().take(count);
        let mut paragraphs = Vec::from_iter(described.map(|notified| self.details(notified)));
        paragraphs.extend(self.omission(count));
        let described = self.alerts().take(count);
        let advice =
            described.filter(|alert| alert.annotations.get("description") != Some(&alert.advice));
        let advice: BTreeSet<_> = advice.map(|alert| alert.advice.clone()).collect();
        paragraphs.extend(advice.into_iter().filter(|advice| !advice.is_empty()));
        paragraphs.push(format!("Sent by peermon on {}.", self.sender));
        paragraphs.join("\n\n")
    }

    /// Returns `heading` and the body, with as many alerts as fit. Only the body is escaped here.
    pub(crate) fn text_within(&self, limit: Limit, heading: &str, markup: Markup) -> String {
        let render = |body: String| format!("{heading}{}", markup.escape(&body));
        let whole = render(self.body());
        if limit.fits(&whole) {
            return whole;
        }
        let abridged = self.abridged();
        let longest = limit.longest(DETAILS_MAX, |count| render(abridged.body_of(count)));
        longest.unwrap_or_else(|| self.cut(&render(abridged.body_of(1)), limit))
    }

    /// Returns a copy in which long values are cut.
    pub(crate) fn abridged(&self) -> Message {
        let mut message = self.clone();
        message.is_abridged = true;
        let Notification {
            alerts, unchanged, ..
        } = &mut message.notification;
        for notified in alerts.iter_mut().chain(unchanged) {
            let alert = Arc::make_mut(&mut notified.alert);
            let values = alert
                .labels
                .values_mut()
                .chain(alert.annotations.values_mut());
            for value in values.chain([&mut alert.node, &mut alert.message, &mut alert.advice]) {
                *value = VALUE.cut(value);
            }
            alert.link.take_if(|link| !VALUE.fits(link));
        }
        message
    }

    /// Returns the number of alerts that a text with the first `count` leaves out.
    pub(crate) fn left_out(&self, count: usize) -> usize {
        self.alerts().count().saturating_sub(count) + self.unlisted()
    }

    /// Returns the line that says what a text with the first `count` alerts leaves out.
    pub(crate) fn omission(&self, count: usize) -> Option<String> {
        match self.left_out(count) {
            0 if self.is_abridged => Some(format!("... shortened; see {}", self.list_link())),
            0 => None,
            more => Some(format!("... and {more} more: {}", self.list_link())),
        }
    }

    /// Cuts a text about the first alert, and says what is missing.
    pub(crate) fn cut(&self, text: &str, limit: Limit) -> String {
        let ending = match self.left_out(1) {
            0 => format!("\n... shortened; see {}", self.list_link()),
            more => format!("\n... shortened, and {more} more: {}", self.list_link()),
        };
        limit.cut_with(text, &ending)
    }

    /// Returns the address of the list of all alerts.
    pub(crate) fn list_link(&self) -> String {
        format!("{}/#/alerts", self.base_url)
    }

    /// Returns the address of a chart from half an hour before the alert to half an hour from now.
    pub(crate) fn link(&self, alert: &Alert) -> String {
        if let Some(link) = &alert.link {
            return link.clone();
        }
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
        let mut fields = vec![
            ("Node".into(), alert.node.clone()),
            (
                "Severity".into(),
                alert.labels.get("severity").cloned().unwrap_or_default(),
            ),
            ("Labels".into(), join_pairs(labels(alert))),
            ("Started".into(), rfc3339(alert.since)),
            ("Ended".into(), end.map(rfc3339).unwrap_or_default()),
            ("Value".into(), values(alert, alert.value.as_slice())),
            ("Trend".into(), values(alert, &alert.evidence.trend)),
            ("Processes".into(), alert.evidence.processes.join("\n")),
        ];
        let annotations = alert.annotations.iter().filter(|(name, text)| {
            *name != CLOSED_BECAUSE
                && !(*name == "summary" && alert.message.starts_with(text.trim()))
        });
        fields.extend(annotations.map(|(name, text)| (heading(name), text.trim().into())));
        if self.is_about_job {
            fields.retain(|(name, _)| !["Severity", "Labels"].contains(&name.as_str()));
        }
        let link = if self.is_about_job { "Report" } else { "Chart" };
        fields.push((link.into(), self.link(alert)));
        fields.retain(|(_, value)| !value.is_empty());

        let width = fields
            .iter()
            .map(|(name, _)| name.chars().count())
            .fold(9, usize::max)
            + 2;
        let mut text = format!("{}{}", state_prefix(alert), alert.message);
        for (name, value) in &fields {
            let value = value.replace('\n', &format!("\n  {:width$}", ""));
            text += &format!("\n  {name:width$}{value}");
        }
        text
    }
}

/// Describes an alert in one line, with the node and the labels that its message does not name.
pub(crate) fn headline(alert: &Alert) -> String {
    let message = VALUE.cut(&alert.message).replace('\n', " ");
    let words = BTreeSet::from_iter(message.split([' ', ',', '(', ')', '"']));
    let pairs = std::iter::once(("node", alert.node.as_str())).chain(labels(alert));
    let unnamed = pairs.filter(|(_, value)| !value.is_empty() && !words.contains(value));
    let line = format!("{}{}: {message}", state_prefix(alert), alert.name);
    match join_pairs(unnamed) {
        pairs if pairs.is_empty() => line,
        pairs => format!("{line} ({pairs})"),
    }
}

fn state_prefix(alert: &Alert) -> &'static str {
    match alert.state {
        AlertState::Resolved if alert.annotations.contains_key(CLOSED_BECAUSE) => "Closed: ",
        AlertState::Resolved => "Resolved: ",
        AlertState::Flapping => "Flapping: ",
        AlertState::Pending | AlertState::Firing => "",
    }
}

/// Lists the labels that tell an alert from others.
fn labels(alert: &Alert) -> impl Iterator<Item = (&str, &str)> {
    let pairs = alert
        .labels
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let is_shown = move |(name, value): &(&str, &str)| {
        SHOWN_LABELS.contains(name)
            && (matches!(*name, "alertname" | "severity") || *value == alert.node)
    };
    pairs.filter(move |pair| !is_shown(pair) && !USUAL_LABELS.contains(pair))
}

fn join_pairs<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    Vec::from_iter(pairs.map(|(name, value)| format!("{name}={value}"))).join(", ")
}

/// Turns the name of an annotation such as `runbook_url` into `Runbook`.
fn heading(name: &str) -> String {
    let words = name.trim_end_matches("_url").replace('_', " ");
    let mut characters = words.chars();
    let first = characters.next().into_iter().flat_map(char::to_uppercase);
    first.chain(characters).collect()
}

/// Formats numbers in the alert's unit.
pub(crate) fn values(alert: &Alert, values: &[f64]) -> String {
    let formatted = values
        .iter()
        .filter_map(|value| Some(units::format(alert.unit?, *value)));
    formatted.collect::<Vec<_>>().join(", ")
}

pub(crate) fn rfc3339(time: Timestamp) -> String {
    let whole_seconds = Timestamp(time.0 / 1_000_000 * 1_000_000);
    whole_seconds.to_rfc3339().unwrap_or_default()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn message(node: &str, text: &str) -> Message {
        let alert = Alert {
            node: node.into(),
            message: text.into(),
            ..Alert::default()
        };
        Message {
            notification: Notification {
                alerts: vec![NotifiedAlert {
                    alert: Arc::new(alert),
                    end: None,
                    was_missed: false,
                    sequence: 1,
                }],
                ..Notification::default()
            },
            is_about_job: false,
            routed_as: None,
            sends_resolved: true,
            is_abridged: false,
            waiting_addresses: BTreeSet::new(),
            templates: Templates::new([].into()),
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
