//! Version 4 of Alertmanager's webhook payload.

use crate::message::{Message, rfc3339, values};
use peermon_alert::NotifiedAlert;
use peermon_api::Alert;
use peermon_model::Labels;
use serde_json::{Value, json};

/// Alertmanager's `endsAt` for an alert that has not ended.
const NO_END: &str = "0001-01-01T00:00:00Z";

pub(crate) fn payload(message: &Message) -> Value {
    let notification = &message.notification;
    let alerts = notification.alerts.iter().map(|notified| {
        let mut fields = alert_fields(message, notified);
        fields["status"] = message.status().into();
        fields["fingerprint"] = notified.alert.id.as_str().into();
        fields["sequence"] = notified.sequence.into();
        fields
    });
    let group: Vec<_> = notification
        .group
        .iter()
        .map(|(name, value)| format!("{name}={value:?}"))
        .collect();
    let mut common_annotations = common(message.alerts().map(annotations));
    common_annotations
        .entry("summary".into())
        .or_insert_with(|| message.subject());

    json!({
        "version": "4",
        "id": notification.id,
        "title": message.subject(),
        "groupKey": format!("{{}}:{{{}}}", group.join(", ")),
        "truncatedAlerts": 0,
        "status": message.status(),
        "receiver": notification.receiver,
        "groupLabels": valid_names(&notification.group),
        "commonLabels": common(message.alerts().map(|alert| valid_names(&alert.labels))),
        "commonAnnotations": common_annotations,
        "externalURL": message.base_url,
        "alerts": alerts.collect::<Vec<_>>(),
    })
}

/// Returns the fields that the webhook payload and Alertmanager's API have in common.
pub(crate) fn alert_fields(message: &Message, notified: &NotifiedAlert) -> Value {
    let NotifiedAlert { alert, end, .. } = notified;
    // Alertmanager counts an end in the future as firing, and rejects one before the start.
    let end = end.map(|end| end.min(message.time));
    json!({
        "labels": valid_names(&alert.labels),
        "annotations": annotations(alert),
        "startsAt": rfc3339(alert.since.min(end.unwrap_or(message.time))),
        "endsAt": end.map_or(NO_END.into(), rfc3339),
        "generatorURL": message.link(alert),
    })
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
    let mut annotations: Labels = (all.into_iter())
        .filter(|(_, text)| !text.is_empty())
        .map(|(name, text)| (name.into(), text))
        .collect();
    annotations.extend(valid_names(&alert.annotations));
    // Receivers that show only the summary must not take the end of the data for a recovery.
    if alert
        .annotations
        .contains_key(peermon_alert::CLOSED_BECAUSE)
    {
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
    fn converted_label_names_stay_distinct() {
        let labels = ["a-b", "a.b", "a_b"].map(|name| (name.into(), name.into()));
        let valid = valid_names(&labels.into());
        assert_eq!(
            json!(valid),
            json!({"a_b": "a_b", "a_b_": "a-b", "a_b__": "a.b"})
        );
    }
}
