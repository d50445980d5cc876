//! The events in history that tell what became of each alert.

use peermon_alert::{Note, Notification};
use peermon_api::{Alert, JournalEvent};
use peermon_runtime::{Context, now};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The length of a text in an event or the log.
const TEXT_CHARACTERS_MAX: usize = 1000;

/// Starts the kinds of the events whose data is an alert.
pub(crate) const ALERT_EVENTS: &str = "alert.";
/// Starts the kinds of the events whose data is an [`Attempt`].
pub(crate) const ATTEMPT_EVENTS: &str = "notification.";
/// The nodes that an attempt names. An outage causes several attempts a minute.
const NODES_MAX: usize = 50;

/// An attempt to send the alerts of one rule. The event's node is the sender.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) alertname: String,
    pub(crate) receiver: String,
    /// The ID of the message.
    pub(crate) id: String,
    pub(crate) is_firing: bool,
    pub(crate) alerts: usize,
    /// The nodes that the alerts are about, unless there are too many.
    pub(crate) nodes: Option<BTreeSet<String>>,
    pub(crate) error: Option<String>,
    /// Whether it was only recorded.
    #[serde(default)]
    pub(crate) is_recorded: bool,
}

/// What became of a message.
#[derive(Clone, Copy)]
pub(crate) enum Fate<'a> {
    Sent,
    Recorded,
    Failed(&'a crate::notify::Error),
}

impl Attempt {
    /// Returns a text such as `sent 2 firing alerts about n[1-2] to ops`.
    pub(crate) fn describe(&self) -> String {
        let state = if self.is_firing { "firing" } else { "resolved" };
        let mut what = match self.alerts {
            1 => format!("a {state} alert"),
            count => format!("{count} {state} alerts"),
        };
        let nodes = self.nodes.iter().flatten().map(String::as_str);
        let nodes = peermon_expr::nodeset::fold(nodes).text;
        if !nodes.is_empty() {
            what += &format!(" about {nodes}");
        }
        match &self.error {
            None if self.is_recorded => format!("would have sent {what} to {}", self.receiver),
            None => format!("sent {what} to {}", self.receiver),
            Some(error) => format!("could not send {what} to {}: {error}", self.receiver),
        }
    }
}

/// Logs an event about an alert and stores it in history.
pub(crate) fn record(cx: &Context, kind: &str, alert: &Alert, text: &str) {
    // The texts can repeat the labels, and a storm queues many events at once.
    let text = shorten(text);
    let mut data = serde_json::json!(alert);
    data["message"] = shorten(&alert.message).into();
    tracing::info!(rule = alert.name, "alert {kind}: {text}");
    cx.emit(JournalEvent {
        time: now(),
        kind: format!("{ALERT_EVENTS}{kind}"),
        node: alert.node.clone(),
        message: format!("{} {kind}: {text}", alert.name),
        data,
    });
}

fn shorten(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into(),
    }
}

pub(crate) fn record_note(cx: &Context, alert: &Alert, note: &Note) {
    let (kind, detail) = match note {
        Note::Muted(reason) => ("muted", reason.clone()),
        Note::Unmuted => ("unmuted", "it can be sent".into()),
        Note::Unobserved => (
            "unobserved",
            "this node no longer has its data; another may take over".into(),
        ),
        Note::Closed(reason) => ("closed", format!("because {reason}")),
        Note::Dropped { receiver, reason } => {
            cx.count("alerts.dropped.episodes", 1);
            (
                "dropped",
                format!("not sent to {receiver}, because {}", reason.describe()),
            )
        }
    };
    record(cx, kind, alert, &format!("{} ({detail})", alert.message));
}

/// Stores one event for each rule and state in a message.
pub(crate) fn record_attempt(cx: &Context, notification: &Notification, fate: Fate<'_>) {
    let (kind, error) = match fate {
        Fate::Sent => ("sent", None),
        Fate::Recorded => ("recorded", None),
        Fate::Failed(error) => ("failed", Some(error)),
    };
    let mut by_rule = BTreeMap::<(&str, bool), Vec<&Alert>>::new();
    for notified in &notification.alerts {
        by_rule
            .entry((&notified.alert.name, notified.end.is_none()))
            .or_default()
            .push(&notified.alert);
    }
    for ((name, is_firing), alerts) in by_rule {
        let nodes = BTreeSet::from_iter(alerts.iter().map(|alert| alert.node.clone()));
        let attempt = Attempt {
            alertname: name.into(),
            receiver: notification.receiver.clone(),
            id: notification.id.clone(),
            is_firing,
            is_recorded: matches!(fate, Fate::Recorded),
            alerts: alerts.len(),
            nodes: (nodes.len() <= NODES_MAX).then_some(nodes),
            error: error.map(ToString::to_string),
        };
        cx.emit(JournalEvent {
            time: now(),
            kind: format!("{ATTEMPT_EVENTS}{kind}"),
            node: cx.host.name(),
            message: format!("{name}: {}", attempt.describe()),
            data: serde_json::json!(attempt),
        });
    }
}
