//! Turns the message about a job's end into a notification with one alert.
//!
//! The daemons choose all its labels. What a user writes, such as the job's name, is only in its texts, so that it cannot
//! change who gets the message.

use crate::notify::message::CAUSE;
use peermon_alert::{Notification, NotifiedAlert, Routing};
use peermon_api::job_message::JobMessage;
use peermon_api::{Alert, AlertSeverity, AlertState};
use peermon_model::Labels;
use std::sync::Arc;

const NAME: &str = "job-ended";
const SUCCESS: &str = "finished";
/// The states in which a job ends.
pub(crate) const STATES: [&str; 4] = [SUCCESS, "failed", "cancelled", "lost"];

/// Returns whether a receiver with this routing takes the message about a job of `user` that has ended in `state`.
pub(crate) fn passes(routing: &Routing, user: &str, state: &str) -> bool {
    routing.severity <= severity(state) && routing.matchers.matches(&labels(user, state))
}

/// Returns whether the routing leaves room for the messages of any user.
pub(crate) fn may_pass(routing: &Routing) -> bool {
    let mut matchers = routing.matchers.iter();
    routing.severity < AlertSeverity::Critical
        && matchers.all(|matcher| match matcher.label() {
            "alertname" => matcher.matches(NAME),
            "severity" | "state" | "user" => true,
            _ => matcher.matches(""),
        })
}

/// `base_url` is the address of the web UI.
pub(crate) fn notification(receiver: &str, job: &JobMessage, base_url: &str) -> Notification {
    let labels = labels(&job.user, &job.state);
    let annotations = [
        ("summary", &job.title),
        ("outcome", &job.outcome),
        (CAUSE, &job.cause),
        ("usage", &job.usage),
    ];
    let annotations = annotations.into_iter().filter(|(_, text)| !text.is_empty());
    let alert = Alert {
        id: job.id.clone(),
        name: NAME.into(),
        node: job.nodes.clone(),
        state: AlertState::Firing,
        severity: severity(&job.state),
        since: job.start,
        message: job.title.replace(char::is_control, " "),
        advice: job.advice.clone(),
        link: Some(format!("{base_url}/#/jobs/{}", job.id)),
        labels: labels.clone(),
        annotations: Labels::from_iter(annotations.map(|(name, text)| (name.into(), text.clone()))),
        ..Alert::default()
    };
    Notification {
        id: job.id.clone(),
        receiver: receiver.into(),
        group: labels,
        group_key: format!("{{}}:{{alertname={NAME:?}, id={:?}}}", job.id),
        alerts: vec![NotifiedAlert {
            alert: Arc::new(alert),
            end: None,
            was_missed: false,
            sequence: 1,
        }],
        ..Notification::default()
    }
}

fn severity(state: &str) -> AlertSeverity {
    match state {
        SUCCESS => AlertSeverity::Info,
        _ => AlertSeverity::Warning,
    }
}

fn labels(user: &str, state: &str) -> Labels {
    let pairs = [
        ("alertname", NAME),
        ("severity", severity(state).name()),
        ("state", state),
        ("user", user),
    ];
    Labels::from(pairs.map(|(name, value)| (name.into(), value.into())))
}
