//! Version 4 of Alertmanager's webhook payload.

use crate::notify::message::{CAUSE, DIAGNOSIS_URL, JOURNAL, Message, rfc3339, values};
use peermon_alert::template::{AlertData, Data};
use peermon_alert::{CLOSED_BECAUSE, NotifiedAlert};
use peermon_api::Alert;
use peermon_model::Labels;
use serde_json::{Value, json};

/// Alertmanager's `endsAt` for an alert that has not ended.
const NO_END: &str = "0001-01-01T00:00:00Z";

peermon_outbound::section! {
    pub(crate) struct Options {
        pub(crate) max_alerts: usize,
        pub(crate) payload: Option<Value>,
    }
}

/// Lists at most `alerts_max` alerts, unless that is 0.
pub(crate) fn payload(message: &Message, alerts_max: usize) -> Value {
    let notification = &message.notification;
    let listed = first_alerts(message, alerts_max);
    let truncated = message.listed().len() - listed.len();
    let mut data = data_of(message, &listed);
    if message.routed_as.is_none() {
        let summary = data.common_annotations.entry("summary".into());
        summary.or_insert_with(|| message.subject());
    }
    let alerts = listed.iter().zip(&data.alerts).map(|(notified, alert)| {
        let mut fields = alert_fields(alert);
        fields["status"] = if alert.end.is_some() {
            "resolved"
        } else {
            "firing"
        }
        .into();
        fields["fingerprint"] = alert.fingerprint.as_str().into();
        fields["sequence"] = notified.sequence.into();
        fields
    });

    let mut payload = json!({
        "version": "4",
        "id": notification.id,
        "title": message.subject(),
        "groupKey": notification.group_key,
        "truncatedAlerts": truncated + message.unlisted(),
        "status": message.status(),
        "receiver": data.receiver,
        "notification_reason": data.reason.describe(),
        "groupLabels": data.group_labels,
        "commonLabels": data.common_labels,
        "commonAnnotations": data.common_annotations,
        "externalURL": data.external_url,
        "alerts": alerts.collect::<Vec<_>>(),
    });
    if !data.route_labels.is_empty() {
        payload["routeLabels"] = json!(data.route_labels);
    }
    payload
}

/// Returns what templates read.
pub(crate) fn data(message: &Message, alerts_max: usize) -> Data {
    Data {
        text: message.body(),
        ..data_of(message, &first_alerts(message, alerts_max))
    }
}

/// Returns the fields that the webhook payload and Alertmanager's API have in common.
pub(crate) fn alert_fields(alert: &AlertData) -> Value {
    json!({
        "labels": alert.labels,
        "annotations": alert.annotations,
        "startsAt": rfc3339(alert.start),
        "endsAt": alert.end.map_or(NO_END.into(), rfc3339),
        "generatorURL": alert.generator_url,
    })
}

/// An imported receiver gets the alerts that Alertmanager would choose. Any other gets the news.
fn first_alerts(message: &Message, alerts_max: usize) -> Vec<&NotifiedAlert> {
    let mut listed = message.listed();
    if (1..listed.len()).contains(&alerts_max) {
        if message.routed_as.is_none() {
            listed = message.notified().collect();
        }
        listed.truncate(alerts_max);
    }
    listed
}

/// Returns what templates read about the `listed` alerts, but for peermon's own text.
pub(crate) fn data_of(message: &Message, listed: &[&NotifiedAlert]) -> Data {
    let notification = &message.notification;
    let alerts = Vec::from_iter(listed.iter().map(|notified| alert_data(message, notified)));
    let mut data = Data {
        route_labels: Labels::new(),
        receiver: message
            .routed_as
            .as_ref()
            .unwrap_or(&notification.receiver)
            .clone(),
        is_firing: message.is_firing(),
        reason: notification.reason,
        group_labels: valid_names(&notification.group),
        common_labels: common(alerts.iter().map(|alert| alert.labels.clone())),
        common_annotations: common(alerts.iter().map(|alert| alert.annotations.clone())),
        external_url: message.base_url.clone(),
        text: String::new(),
        time: message.time,
        alerts,
    };
    message
        .templates
        .add_route_labels(&notification.route_labels, &mut data);
    data
}

fn alert_data(message: &Message, NotifiedAlert { alert, end, .. }: &NotifiedAlert) -> AlertData {
    // Alertmanager counts an end in the future as firing, and rejects one before the start.
    let end = end.map(|end| end.min(message.time));
    let mut annotations = annotations(alert);
    // A site's templates expect only its own annotations, but the default rules have none.
    if message.routed_as.is_some() {
        let added = [CLOSED_BECAUSE, CAUSE, DIAGNOSIS_URL, JOURNAL];
        let has_own = alert
            .annotations
            .keys()
            .any(|name| !added.contains(&name.as_str()));
        let own = valid_names(&alert.annotations);
        let is_needed = |name: &str| !has_own && matches!(name, "summary" | "description");
        annotations.retain(|name, _| own.contains_key(name) || is_needed(name));
    }
    AlertData {
        labels: valid_names(&alert.labels),
        annotations,
        start: alert.starts_at().min(end.unwrap_or(message.time)),
        end,
        generator_url: message.link(alert),
        fingerprint: alert.id.clone(),
    }
}

fn annotations(alert: &Alert) -> Labels {
    let all = [
        ("summary", alert.message.clone()),
        ("description", alert.advice.clone()),
        ("state", alert.state.name().into()),
        ("value", values(alert, alert.value.as_slice())),
        ("trend", values(alert, &alert.evidence.trend)),
        ("processes", alert.evidence.processes.join("\n")),
    ];
    let mut annotations: Labels = all
        .into_iter()
        .filter(|(_, text)| !text.is_empty())
        .map(|(name, text)| (name.into(), text))
        .collect();
    annotations.extend(valid_names(&alert.annotations));
    // Receivers that show only the summary must not take the end of the data for a recovery.
    if alert.annotations.contains_key(CLOSED_BECAUSE) {
        annotations.insert("summary".into(), alert.message.clone());
    }
    annotations
}

/// Converts label names to the form that Prometheus allows. Names that would become the same get
/// trailing underscores, because Alertmanager identifies an alert by its labels.
pub(crate) fn valid_names(labels: &Labels) -> Labels {
    let convert = |name: &str| {
        let prefix = if name.starts_with(|c: char| !c.is_ascii_digit()) {
            ""
        } else {
            "_"
        };
        format!(
            "{prefix}{}",
            name.replace(|c: char| !c.is_ascii_alphanumeric(), "_")
        )
    };
    let mut valid = Labels::new();
    for (name, value) in labels {
        let mut converted = convert(name);
        while converted != *name
            && (labels.contains_key(&converted) || valid.contains_key(&converted))
        {
            converted.push('_');
        }
        valid.insert(converted, value.clone());
    }
    valid
}

fn common(maps: impl Iterator<Item = Labels>) -> Labels {
    let intersect = |mut common: Labels, other: Labels| {
        common.retain(|name, value| other.get(name) == Some(value));
        common
    };
    maps.reduce(intersect).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alert_starts_at_the_end_of_its_for() {
        let mut message = crate::notify::message::tests::message("n1", "the disk is full");
        message.time = peermon_model::Timestamp::from_seconds(400.0);
        std::sync::Arc::make_mut(&mut message.notification.alerts[0].alert).hold = 300.0;

        let data = alert_data(&message, &message.notification.alerts[0]);
        assert_eq!(data.start.as_millis(), 300_000);
    }

    #[test]
    fn converted_label_names_stay_distinct() {
        let labels = ["a-b", "a.b", "a_b"].map(|name| (name.into(), name.into()));
        let valid = valid_names(&labels.into());
        assert_eq!(
            json!(valid),
            json!({"a_b": "a_b", "a_b_": "a-b", "a_b__": "a.b"})
        );
    }
}
