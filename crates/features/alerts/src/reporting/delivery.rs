//! Sends notifications and runs actions.

use crate::api::{AlertReceiver, ReceiverKind};
use crate::configuration::{config, settings};
use crate::notify::{
    DeferredMail, Delivery, Error, Integration, MailRefusal, Message, command, job_message,
};
use crate::reporting::diagnoses::Diagnoses;
use crate::reporting::{events, links};
use peermon_alert::template::Templates;
use peermon_alert::{AlertAction, Notification, NotifiedAlert, SEND_TIMEOUT, SendOutcome};
use peermon_api::job_message::JobMessage;
use peermon_api::{Alert, AlertSeverity, AlertState};
use peermon_model::Labels;
use peermon_runtime::{Context, now};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long the incident of a trial stays open, so that PagerDuty has begun to notify somebody.
const TRIAL_INCIDENT: Duration = Duration::from_secs(5);

/// Makes one attempt to deliver a notification. See [`Message::waiting_addresses`].
pub(crate) async fn send(
    cx: &Context,
    notification: &Notification,
    waiting_addresses: BTreeSet<String>,
    diagnoses: Option<&Diagnoses>,
) -> Result<Delivery, Error> {
    let name = notification.receiver.clone();
    let receiver = settings::usable_receiver(cx, &name)?;
    let mut message = Message {
        waiting_addresses,
        ..message(cx, notification.clone(), Some(&receiver))
    };
    if let Some(diagnoses) = diagnoses {
        diagnoses.annotate(&mut message);
    }

    let result = in_time(attempt(cx, receiver, &message)).await;
    tracing::debug!(
        receiver = name,
        problem = problem(&result),
        subject = %message.subject(),
        "an attempt to send has ended"
    );
    cx.count(
        if result.is_ok() {
            "alerts.sent"
        } else {
            "alerts.send_failures"
        },
        1,
    );
    if let Ok(Delivery { refusals, .. }) = &result
        && !refusals.is_empty()
    {
        cx.count("alerts.dropped.recipients", refusals.len() as u64);
    }
    result
}

/// Makes one attempt to deliver the message about a job's end.
pub(crate) async fn send_job(
    cx: &Context,
    name: &str,
    job: &JobMessage,
) -> Result<Delivery, Error> {
    let receiver = settings::usable_receiver(cx, name)?;
    let mut message = message(cx, Notification::default(), Some(&receiver));
    message.notification = job_message::notification(name, job, &message.base_url);
    message.is_about_job = true;
    in_time(attempt(cx, receiver, &message)).await
}

/// Makes another attempt to deliver a mail to one of a receiver's addresses.
pub(crate) async fn send_deferred(
    cx: &Context,
    name: &str,
    mail: &DeferredMail,
) -> Result<(), MailRefusal> {
    let receiver = settings::usable_receiver(cx, name).map_err(Error::from)?;
    in_time(integration(cx, &receiver))
        .await?
        .resend(mail)
        .await
}

/// Finds out whether a receiver can be reached. If its address is unusable, an attempt will say why.
pub(crate) async fn probe(cx: &Context, name: &str) -> SendOutcome {
    let receiver = settings::usable_receiver(cx, name).ok();
    let Some(receiver) = receiver.filter(|receiver| !receiver.record_only) else {
        return SendOutcome::Accepted;
    };
    match integration(cx, &receiver).await {
        Ok(integration) => integration.probe().await,
        Err(_) => SendOutcome::Accepted,
    }
}

/// Goes as far towards a delivery as is possible without a message.
pub(crate) async fn reach(cx: &Context, name: &str) -> Result<(), Error> {
    let receiver = settings::usable_receiver(cx, name)?;
    if receiver.kind == ReceiverKind::Command {
        return config::command(cx, receiver.target.expose()).map(drop);
    }
    in_time(integration(cx, &receiver).await?.reach()).await
}

async fn in_time<T>(attempt: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let result = tokio::time::timeout(SEND_TIMEOUT, attempt).await;
    result.map_err(|_| Error::Timeout)?
}

/// Describes what went wrong, even if some of the recipients got the message.
pub(crate) fn problem(result: &Result<Delivery, Error>) -> Option<String> {
    let delivery = match result {
        Ok(delivery) => delivery,
        Err(error) => return Some(error.to_string()),
    };
    let deferrals = delivery.deferred.iter().map(|mail| &mail.problem);
    let refusals = Vec::from_iter(
        delivery
            .refusals
            .iter()
            .chain(deferrals)
            .map(String::as_str),
    );
    match refusals.is_empty() {
        true => delivery.template_error.clone(),
        false => Some(format!(
            "{}; the other addresses got the message",
            refusals.join("; ")
        )),
    }
}

/// Sends a trial message, or a heartbeat.
pub(crate) async fn send_trial(cx: &Context, receiver: &str) -> Result<Delivery, Error> {
    let kind = settings::usable_receiver(cx, receiver)?.kind;
    let trial = trial(cx, receiver, kind);
    if kind != ReceiverKind::Pagerduty {
        return send(cx, &trial, BTreeSet::new(), None).await;
    }

    // The incident must be resolved even if the caller stops waiting.
    let (sender, result) = tokio::sync::oneshot::channel();
    let task_cx = cx.clone();
    cx.spawn(async move {
        sender
            .send(Box::pin(open_and_resolve(&task_cx, trial)).await)
            .ok();
    });
    result.await.unwrap_or(Err(Error::Timeout))
}

async fn open_and_resolve(cx: &Context, mut trial: Notification) -> Result<Delivery, Error> {
    let opened = send(cx, &trial, BTreeSet::new(), None).await;
    match &opened {
        Ok(_) => tokio::time::sleep(TRIAL_INCIDENT).await,
        Err(error) if error.outcome() == SendOutcome::Unconfirmed => {}
        Err(_) => return opened,
    }

    for notified in &mut trial.alerts {
        Arc::make_mut(&mut notified.alert).state = AlertState::Resolved;
        notified.end = Some(now());
        notified.sequence += 1;
    }
    let resolved = send(cx, &trial, BTreeSet::new(), None).await;
    opened.and(resolved)
}

fn trial(cx: &Context, receiver: &str, kind: ReceiverKind) -> Notification {
    let name = "peermon-test";
    let node = cx.host.name();
    let id = format!("{:016x}", now().0);
    let mut labels = vec![("alertname", name), ("node", &node), ("severity", "info")];
    // An Alertmanager would take the same labels for the previous trial, and notify nobody.
    labels.extend((kind == ReceiverKind::Alertmanager).then_some(("trial", id.as_str())));
    let alert = Alert {
        labels: labels
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect(),
        id,
        name: name.into(),
        node,
        state: AlertState::Firing,
        severity: AlertSeverity::Info,
        since: now(),
        message: format!("This is a test of the receiver {receiver}. Nothing is wrong."),
        ..Alert::default()
    };
    // Services identify an incident by its group.
    Notification {
        group_key: format!(
            "{{}}:{{alertname={name:?}, node={:?}, trial={:?}}}",
            alert.node, alert.id
        ),
        ..single(receiver, Arc::new(alert), 1)
    }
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
    let outcome = result.map_or_else(|error| error.to_string(), |()| "succeeded".into());
    events::record(
        cx,
        "action",
        &alert,
        &format!(
            "{name}, attempt {attempt} of {}: {outcome}",
            action.attempts
        ),
    );
}

async fn attempt(
    cx: &Context,
    receiver: AlertReceiver,
    message: &Message,
) -> Result<Delivery, Error> {
    if receiver.kind == ReceiverKind::Command {
        let argv = config::command(cx, receiver.target.expose())?;
        command::run(&argv, message, SEND_TIMEOUT).await?;
        return Ok(Delivery::default());
    }
    integration(cx, &receiver).await?.send(message).await
}

async fn integration(cx: &Context, receiver: &AlertReceiver) -> Result<Integration, Error> {
    let mut integration = receiver.integration();
    if let Some(name) = receiver.target.expose().strip_prefix(settings::SECRET) {
        integration.target = config::secret(cx, name).await?;
    }
    Ok(integration)
}

fn single(receiver: &str, alert: Arc<Alert>, sequence: u32) -> Notification {
    Notification {
        id: alert.id.clone(),
        receiver: receiver.into(),
        group: Labels::from([("alertname".into(), alert.name.clone())]),
        group_key: format!("{{}}:{{alertname={:?}}}", alert.name),
        alerts: vec![NotifiedAlert {
            alert,
            end: None,
            was_missed: false,
            sequence,
        }],
        ..Notification::default()
    }
}

fn message(cx: &Context, notification: Notification, receiver: Option<&AlertReceiver>) -> Message {
    let templates = settings::routing(cx).compile_templates();
    let base_url = match receiver.and_then(|receiver| receiver.link.as_ref()) {
        Some(link) => link.trim_end_matches('/').into(),
        None => links::base_url(&cx.host.table(), &cx.api_addresses.borrow()),
    };
    Message {
        notification,
        is_about_job: false,
        routed_as: receiver.and_then(|receiver| receiver.routing.routed_as.clone()),
        sends_resolved: receiver.is_none_or(|receiver| receiver.routing.send_resolved),
        waiting_addresses: BTreeSet::new(),
        is_abridged: false,
        // A field that includes a missing template then reports it.
        templates: templates.unwrap_or_else(|_| Templates::new([].into())),
        sender: cx.host.name(),
        base_url,
        time: now(),
    }
}
