//! PagerDuty, against a server that enforces its rules.

use super::service::{Service, about, answer, check_excerpt, firing, outage, resolved};
use crate::notify::{Error, Integration, Message, ReceiverKind};
use parking_lot::Mutex;
use peermon_alert::{NotifiedAlert, Reason, SendOutcome};
use peermon_model::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Alertmanager's key for the group `{}:{alertname="down"}`, which 1.0.0 uses too.
const GROUP_KEY: &str = "c5c139c942be7cfa13337e0555575a8e01a5216bf9ab4c5496a9ecdf1900cf99";

/// Follows PagerDuty's developer documentation, "Send an Alert Event" and the overviews of both Events APIs: a trigger
/// pages only if its key has no open incident, and a resolution without one is dropped. An event has at most 512 kB, its
/// key 255 characters and its summary 1,024. Version 2 requires a source and one of four severities.
struct PagerDuty {
    service: Service,
    receiver: Integration,
    /// The details of the open incidents, by key.
    open: Arc<Mutex<BTreeMap<String, Value>>>,
}

impl PagerDuty {
    fn start(options: &Value) -> PagerDuty {
        let open = Arc::<Mutex<BTreeMap<String, Value>>>::default();
        let incidents = Arc::clone(&open);
        let service = Service::start(move |request| {
            let is_v1 = request.json["service_key"].is_string();
            let ([action, key, summary], details) = match is_v1 {
                true => (
                    ["/event_type", "/incident_key", "/description"],
                    &request.json["details"],
                ),
                false => (
                    ["/event_action", "/dedup_key", "/payload/summary"],
                    &request.json["payload"]["custom_details"],
                ),
            };
            let [action, key, summary] = [action, key, summary].map(|field| request.field(field));
            let is_complete = !request.field("/payload/source").is_empty()
                && ["critical", "error", "warning", "info"]
                    .contains(&request.field("/payload/severity"));
            let is_valid = request.text.len() <= 512_000
                && (1..=255).contains(&key.len())
                && (1..=1_024).contains(&summary.chars().count())
                && (is_v1 || is_complete);

            let accepted = answer(202, r#"{"status": "success"}"#);
            let mut open = incidents.lock();
            match action {
                "trigger" if is_valid && open.contains_key(key) => accepted,
                "trigger" if is_valid => {
                    open.insert(key.into(), details.clone());
                    accepted.showing(summary)
                }
                "resolve" if is_valid => {
                    open.remove(key);
                    accepted
                }
                _ => answer(400, r#"{"status": "invalid event"}"#),
            }
        });
        let receiver = service.receiver(ReceiverKind::Pagerduty, options);
        PagerDuty {
            service,
            receiver,
            open,
        }
    }

    /// Returns the summaries of the pages that a message causes.
    async fn pages(&self, message: &Message) -> Result<Vec<String>, Error> {
        self.receiver.send(message).await?;
        Ok(self.service.take_shown())
    }

    fn open_keys(&self) -> Vec<String> {
        self.open.lock().keys().cloned().collect()
    }
}

fn because(reason: Reason, news: NotifiedAlert, unchanged: &[&str]) -> Message {
    let mut message = about(
        vec![news],
        unchanged.iter().map(|target| firing(target)).collect(),
    );
    message.notification.reason = reason;
    message
}

#[tokio::test]
async fn alert_that_joins_a_group_pages_and_the_last_end_resolves() -> Result<(), Error> {
    for version in [1, 2] {
        let service = PagerDuty::start(&json!({"api_version": version}));
        let pages = service
            .pages(&because(Reason::First, firing("printer"), &[]))
            .await?;
        assert_eq!(pages, ["down: a check fails (target=printer)"]);

        let pages = service
            .pages(&because(Reason::Added, firing("database"), &["printer"]))
            .await?;
        assert!(
            pages
                .concat()
                .starts_with("down: a check fails (target=database);"),
            "{pages:?}"
        );

        for message in [
            because(Reason::Repeat, firing("printer"), &["database"]),
            because(Reason::SomeResolved, resolved("printer"), &["database"]),
        ] {
            assert_eq!(service.pages(&message).await?, [""; 0]);
            assert_eq!(service.open_keys(), [GROUP_KEY]);
        }

        let pages = service
            .pages(&because(Reason::AllResolved, resolved("database"), &[]))
            .await?;
        assert_eq!((pages, service.open_keys()), (vec![], vec![]));
    }
    Ok(())
}

#[tokio::test]
async fn imported_receiver_has_one_incident_for_a_group() -> Result<(), Error> {
    let service = PagerDuty::start(&json!({}));
    let mut pages = Vec::new();
    for mut message in [
        because(Reason::First, firing("printer"), &[]),
        because(Reason::Added, firing("database"), &["printer"]),
    ] {
        message.routed_as = Some("ops".into());
        pages.extend(service.pages(&message).await?);
    }
    assert_eq!(pages, ["[FIRING:1] down (printer)"]);
    assert_eq!(service.open_keys(), [GROUP_KEY]);
    Ok(())
}

#[tokio::test]
async fn failure_that_ended_before_it_was_sent_pages() -> Result<(), Error> {
    let service = PagerDuty::start(&json!({}));
    let missed = NotifiedAlert {
        was_missed: true,
        ..resolved("printer")
    };
    let pages = service
        .pages(&because(Reason::AllResolved, missed.clone(), &[]))
        .await?;
    assert_eq!(pages, ["Resolved: down: a check fails (target=printer)"]);
    assert_eq!(service.open_keys(), [""; 0]);

    service
        .pages(&because(Reason::First, firing("database"), &[]))
        .await?;
    let pages = service
        .pages(&because(Reason::SomeResolved, missed, &["database"]))
        .await?;
    assert_eq!((pages.len(), service.open_keys().len()), (1, 1));
    Ok(())
}

#[tokio::test]
async fn receiver_without_resolutions_pages_for_each_episode() -> Result<(), Error> {
    let service = PagerDuty::start(&json!({}));
    for (start, reason, pages) in [
        (1, Reason::First, 1),
        (1, Reason::Repeat, 0),
        (2, Reason::First, 1),
    ] {
        let mut alert = firing("printer");
        Arc::make_mut(&mut alert.alert).since = Timestamp(start);
        let message = Message {
            sends_resolved: false,
            ..because(reason, alert, &[])
        };
        assert_eq!(service.pages(&message).await?.len(), pages);
    }
    assert_eq!(service.open_keys().len(), 2);
    Ok(())
}

#[tokio::test]
async fn large_event_keeps_its_news() -> Result<(), Error> {
    let service = PagerDuty::start(&json!({}));
    check_excerpt(&service.pages(&outage(&"é".repeat(2_000))).await?.concat());

    let details = service.open.lock()[GROUP_KEY].clone();
    assert_eq!(details["firing"][0]["labels"]["target"], "zz-new");
    assert_eq!(details["num_firing"], 199);
    Ok(())
}

#[tokio::test]
async fn templates_without_a_valid_result_lose_no_page() -> Result<(), Error> {
    let missing = "{{ .CommonLabels.missing }}";
    let options = json!({"description": missing, "source": missing, "client": missing, "severity": "{{ .Status }}"});
    let pages = PagerDuty::start(&options)
        .pages(&because(Reason::First, firing("printer"), &[]))
        .await?;
    assert_eq!(pages, ["down: a check fails (target=printer)"]);
    Ok(())
}

/// The overview of version 1 gives status 403 for its rate limit.
#[tokio::test]
async fn refusals_are_told_from_rate_limits() {
    for (version, status, body, outcome) in [
        (1, 403, "", SendOutcome::TryLater(None)),
        (2, 429, "", SendOutcome::TryLater(None)),
        (
            2,
            200,
            r#"{"status": "invalid event"}"#,
            SendOutcome::Failed,
        ),
        // The new alert must not count as possibly announced, because its trigger has not been sent.
        (2, 504, "", SendOutcome::Failed),
    ] {
        let service = Service::start(move |_| answer(status, body));
        let receiver = service.receiver(ReceiverKind::Pagerduty, &json!({"api_version": version}));
        let result = receiver
            .send(&because(Reason::Added, firing("database"), &["printer"]))
            .await;
        assert_eq!(
            result.expect_err("a failure").outcome(),
            outcome,
            "{status}"
        );
    }
}
