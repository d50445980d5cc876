//! Sends notifications and runs actions.

use crate::api::{AlertReceiver, ReceiverKind};
use crate::{config, links, settings};
use peermon_alert::{AlertAction, Notification, SEND_TIMEOUT};
use peermon_api::{Alert, AlertSeverity, AlertState, JournalEvent};
use peermon_model::Labels;
use peermon_notify::{Delivery, Envelope, Error, Message, command};
use peermon_runtime::{Context, now};
use std::sync::Arc;

/// Starts the name under which `peermon status` shows a receiver's last error.
pub(crate) const PROBLEM_PREFIX: &str = "alerts.receiver.";

/// Makes one attempt to deliver a notification, and records the result in the daemon's status.
pub(crate) async fn send(cx: &Context, notification: Notification) -> Result<Delivery, Error> {
    let name = notification.receiver.clone();
    let receiver = settings::receivers(cx)
        .remove(&name)
        .ok_or("the receiver does not exist".to_string())?;
    let message = message(cx, notification, receiver.link.as_deref());

    let result = tokio::time::timeout(SEND_TIMEOUT, attempt(cx, receiver, &message)).await;
    let result =
        result.unwrap_or_else(|_| Err(format!("no response within {SEND_TIMEOUT:?}").into()));
    tracing::debug!(receiver = name, ?result, "{}", message.subject());
    cx.count(
        if result.is_ok() {
            "alerts.sent"
        } else {
            "alerts.send_failures"
        },
        1,
    );
    if let Ok(Delivery { refusals }) = &result
        && !refusals.is_empty()
    {
        cx.count("alerts.dropped.recipients", refusals.len() as u64);
    }
    cx.set_problem(&format!("{PROBLEM_PREFIX}{name}"), problem(&result));
    result
}

/// Describes what went wrong, even if some of the recipients got the message.
fn problem(result: &Result<Delivery, Error>) -> Option<String> {
    match result {
        Ok(Delivery { refusals }) if refusals.is_empty() => None,
        Ok(Delivery { refusals }) => Some(format!(
            "{}; the other addresses got the message",
            refusals.join("; ")
        )),
        Err(error) => Some(error.to_string()),
    }
}

/// Sends a trial message, or a heartbeat.
pub(crate) async fn send_trial(cx: &Context, receiver: &str) -> Result<(), String> {
    let name = "peermon-test";
    let node = cx.host.name();
    let labels = [("alertname", name), ("node", &node), ("severity", "info")];
    let alert = Alert {
        id: format!("{:016x}", now().0),
        name: name.into(),
        labels: labels
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .into(),
        node,
        state: AlertState::Firing,
        severity: AlertSeverity::Info,
        since: now(),
        message: format!("This is a test of the receiver {receiver}. Nothing is wrong."),
        ..Alert::default()
    };
    let result = send(cx, single(receiver, Arc::new(alert), 1)).await;
    problem(&result).map_or(Ok(()), Err)
}

/// Runs an action's command, and records the result in history.
pub(crate) async fn run_action(
    cx: &Context,
    action: &AlertAction,
    alert: Arc<Alert>,
    attempt: u32,
) {
    let name = action.run.as_deref().unwrap_or_default();
    let message = message(cx, single(name, Arc::clone(&alert), attempt), None);
    let result = match config::command(cx, name) {
        Ok(argv) => command::run(&argv, &message, action.timeout.get()).await,
        Err(error) => Err(error),
    };

    cx.count(
        if result.is_ok() {
            "alerts.actions"
        } else {
            "alerts.action_failures"
        },
        1,
    );
    let outcome = result.err().unwrap_or_else(|| "succeeded".into());
    record(
        cx,
        "action",
        &alert,
        &format!(
            "{name}, attempt {attempt} of {}: {outcome}",
            action.attempts
        ),
    );
}

/// Logs an event about an alert and stores it in history.
pub(crate) fn record(cx: &Context, kind: &str, alert: &Alert, text: &str) {
    tracing::info!(rule = alert.name, "alert {kind}: {text}");
    cx.emit(JournalEvent {
        time: now(),
        kind: format!("alert.{kind}"),
        node: alert.node.clone(),
        message: format!("{} {kind}: {text}", alert.name),
        data: serde_json::json!(alert),
    });
}

async fn attempt(
    cx: &Context,
    receiver: AlertReceiver,
    message: &Message,
) -> Result<Delivery, Error> {
    if receiver.kind == ReceiverKind::Command {
        let argv = config::command(cx, &receiver.target)?;
        command::run(&argv, message, SEND_TIMEOUT).await?;
        return Ok(Delivery::default());
    }
    let url = match receiver.target.strip_prefix(settings::SECRET) {
        Some(name) => config::secret(cx, name).await?,
        None => receiver.target,
    };
    let envelope = Envelope {
        from: receiver.from,
        to: receiver.to,
    };
    peermon_notify::send(
        receiver.kind,
        &receiver.kind.parse_url(&url)?,
        &envelope,
        message,
    )
    .await
}

fn single(receiver: &str, alert: Arc<Alert>, sequence: u32) -> Notification {
    Notification {
        id: alert.id.clone(),
        receiver: receiver.into(),
        group: Labels::from([("alertname".into(), alert.name.clone())]),
        alerts: vec![(alert, sequence)],
    }
}

fn message(cx: &Context, notification: Notification, link: Option<&str>) -> Message {
    let base_url = match link {
        Some(link) => link.trim_end_matches('/').into(),
        None => links::base_url(&cx.host.table()),
    };
    Message {
        notification,
        sender: cx.host.name(),
        base_url,
        time: now(),
    }
}
