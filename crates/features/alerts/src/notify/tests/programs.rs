//! Receivers that are programs: webhooks, Alertmanager, heartbeat monitors and commands.

use super::service::{Service, about, answer, firing, outage, resolved};
use crate::notify::{Error, ReceiverKind, command};
use peermon_alert::SEND_TIMEOUT;
use peermon_model::Timestamp;
use serde_json::{Value, json};
use std::sync::Arc;

/// Alertmanager's documentation of `webhook_config`: the payload has version 4, any 2xx status is a success, and
/// `truncatedAlerts` counts what `max_alerts` has left out.
#[tokio::test]
async fn webhook_with_a_limit_gets_the_news_and_the_number_of_the_others() -> Result<(), Error> {
    let service = Service::start(|request| {
        let targets = [0, 1].map(|index| request.field(&format!("/alerts/{index}/labels/target")));
        let shown = format!(
            "{} and {}",
            targets.join(" "),
            request.json["truncatedAlerts"]
        );
        match request.field("/version") {
            "4" => answer(200, r#"{"ok": false}"#).showing(shown),
            _ => answer(400, ""),
        }
    });
    let receiver = service.receiver(ReceiverKind::Webhook, &json!({"max_alerts": 2}));
    receiver.send(&outage("")).await?;
    assert_eq!(service.take_shown(), ["zz-new zz-ended and 198"]);
    Ok(())
}

/// Alertmanager's `openapi.yaml` and its validation of a posted alert: there is at least one label, names have Prometheus's
/// form, and an alert does not end before it starts.
#[tokio::test]
async fn alertmanager_gets_valid_alerts() -> Result<(), Error> {
    let is_valid = |alert: &Value| {
        let names = Vec::from_iter(
            alert["labels"]
                .as_object()
                .into_iter()
                .flat_map(|labels| labels.keys()),
        );
        let is_name = |name: &&String| {
            !name.starts_with(|c: char| c.is_ascii_digit())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        };
        !names.is_empty()
            && names.iter().all(is_name)
            && alert["startsAt"].as_str() <= alert["endsAt"].as_str()
    };
    let service = Service::start(move |request| match request.json.as_array() {
        _ if !request.url.path().ends_with("/api/v2/alerts") => answer(404, ""),
        Some(alerts) if alerts.iter().all(is_valid) => {
            answer(200, "").showing(alerts.len().to_string())
        }
        _ => answer(400, ""),
    });

    let mut ended = resolved("printer");
    let alert = Arc::make_mut(&mut ended.alert);
    alert.labels.insert("1st.on-call".into(), "ann".into());
    alert.since = Timestamp::from_seconds(60.0);
    let receiver = service.receiver(ReceiverKind::Alertmanager, &json!({}));
    receiver.send(&about(vec![ended], Vec::new())).await?;
    assert_eq!(service.take_shown(), ["1"]);
    Ok(())
}

/// Healthchecks's "Pinging API" has status 200 for an unknown check and for its rate limit. Uptime Kuma's push monitor
/// answers with a field `ok`.
#[tokio::test]
async fn heartbeat_that_a_monitor_ignores_is_a_failure() {
    for (body, is_counted) in [
        ("OK", true),
        (r#"{"ok": true}"#, true),
        ("<html>", true),
        ("OK (not found)", false),
        ("OK (rate limited)", false),
        (r#"{"ok": false}"#, false),
    ] {
        let service = Service::start(move |_| answer(200, body));
        let result = service
            .receiver(ReceiverKind::Heartbeat, &json!({}))
            .send(&outage(""))
            .await;
        assert_eq!(result.is_ok(), is_counted, "{body}");
    }
}

/// execve(2), "Limits on size of arguments and environment": the kernel refuses a string of 128 KiB.
#[tokio::test]
async fn command_starts_although_an_alert_is_huge() -> Result<(), Error> {
    let script = r#"case "$ALERT_TEXT" in *target=zz-new*) grep -q zz-new;; *) exit 1;; esac"#;
    let argv = ["sh", "-c", script].map(String::from);
    let huge = firing(&format!("zz-new{}", "x".repeat(200_000)));
    command::run(&argv, &about(vec![huge], Vec::new()), 4 * SEND_TIMEOUT).await
}
