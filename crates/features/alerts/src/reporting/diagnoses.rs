//! Finds the cause of an alert while its message waits.
//!
//! A message gets what is ready when it is sent. Nothing waits for a diagnosis, and none changes an alert's episode, so
//! it cannot cause another message.

use super::journal::ReadJournal;
use crate::notify::message::{CAUSE, DIAGNOSIS_URL, JOURNAL, Message};
use parking_lot::Mutex;
use peermon_alert::Alerter;
use peermon_api::{Alert, Error, find_node};
use peermon_model::{Labels, Timestamp};
use peermon_runtime::{Context, now};
use peermon_why::api::{Explanation, Resource, WhyQuery};
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;
use url::form_urlencoded::byte_serialize;

const NODE_DOWN: &str = "node-down";
/// A rule is about a lack of memory if it charts a metric whose name has one of these.
const MEMORY_METRICS: [&str; 6] = [
    "oom_kill",
    "pressure_memory",
    "pressure.memory",
    "mem.available",
    "mem_available",
    "MemAvailable",
];
const SUDDEN: &str = "No sample shows a lack of memory, so a program took it within seconds.";
const UNIT_STATE: &str = "node_systemd_unit_state";
/// The diagnoses that are kept, those that are unfinished, and those that run at a time. A message describes ten alerts,
/// and the loss of a whole rack must not flood the nodes that remain.
const KEPT_MAX: usize = 256;
const UNFINISHED_MAX: usize = 10;
const RUNNING_MAX: usize = 2;
/// The time before an alert about memory that is searched.
const MEMORY_LEAD: Duration = Duration::from_mins(2);

/// The diagnoses of this sender, oldest first.
#[derive(Debug)]
pub(crate) struct Diagnoses {
    all: Mutex<VecDeque<Entry>>,
    unfinished: Arc<Semaphore>,
    running: Arc<Semaphore>,
}

#[derive(Debug)]
struct Entry {
    alert: String,
    since: Timestamp,
    found: Arc<OnceLock<Found>>,
}

#[derive(Debug, Default)]
struct Found {
    annotations: Labels,
    /// The time that was examined.
    time: Option<Timestamp>,
}

#[derive(Clone, Copy)]
enum Subject {
    Outage,
    Memory,
    Unit,
}

impl Diagnoses {
    pub(crate) fn new() -> Diagnoses {
        Diagnoses {
            all: Mutex::default(),
            unfinished: Semaphore::new(UNFINISHED_MAX).into(),
            running: Semaphore::new(RUNNING_MAX).into(),
        }
    }

    /// Starts to diagnose the alerts for which this node may soon send a message.
    pub(crate) fn prepare(&self, cx: &Context, alerter: &Alerter) {
        // Every node sees a dead node's alert while it is pending, which leaves time even without a `group_wait`.
        let rule = alerter
            .rules()
            .filter(|active| active.rule().name() == NODE_DOWN);
        let pending = rule.flat_map(|active| active.tracker().alerts());
        let pending = pending.filter(|alert| !alert.state.is_firing());
        for alert in alerter
            .unsent()
            .map(|alert| &**alert)
            .chain(pending.map(|alert| &**alert))
        {
            let Some(subject) = subject(alert).filter(|_| self.found(alert).is_none()) else {
                continue;
            };
            let Ok(permit) = Arc::clone(&self.unfinished).try_acquire_owned() else {
                return;
            };
            let found = self.add(alert);
            let (task_cx, alert, running) = (cx.clone(), alert.clone(), Arc::clone(&self.running));
            cx.spawn(async move {
                let _permits = (permit, running.acquire().await);
                match Box::pin(diagnose(&task_cx, &alert, subject)).await {
                    Ok(result) => drop(found.set(result)),
                    Err(error) => tracing::debug!(rule = alert.name, node = alert.node, %error, "no diagnosis"),
                }
            });
        }
    }

    /// Adds the diagnoses that are ready to the firing alerts of a message. A rule's own annotations stay.
    pub(crate) fn annotate(&self, message: &mut Message) {
        let notification = &mut message.notification;
        for notified in notification
            .alerts
            .iter_mut()
            .chain(&mut notification.unchanged)
        {
            let entry = self
                .found(&notified.alert)
                .filter(|_| notified.alert.state.is_firing());
            let Some(found) = entry.as_ref().and_then(|found| found.get()) else {
                continue;
            };
            let alert = Arc::make_mut(&mut notified.alert);
            let node = String::from_iter(byte_serialize(alert.node.as_bytes()));
            let link = found.time.map(|time| {
                let at = time.as_seconds().floor();
                let (from, to) = (at - 1800.0, at + 600.0);
                (
                    DIAGNOSIS_URL.into(),
                    format!(
                        "{}/#/node/{node}?at={at}&from={from}&to={to}",
                        message.base_url
                    ),
                )
            });
            for (name, text) in found.annotations.clone().into_iter().chain(link) {
                alert.annotations.entry(name).or_insert(text);
            }
        }
    }

    /// Nodes date the start of one event slightly differently.
    fn found(&self, alert: &Alert) -> Option<Arc<OnceLock<Found>>> {
        let is_same = |entry: &&Entry| {
            let distance = entry
                .since
                .since(alert.since)
                .max(alert.since.since(entry.since));
            entry.alert == alert.id && distance < Duration::from_secs(10)
        };
        Some(Arc::clone(&self.all.lock().iter().rfind(is_same)?.found))
    }

    fn add(&self, alert: &Alert) -> Arc<OnceLock<Found>> {
        let mut all = self.all.lock();
        if all.len() == KEPT_MAX {
            all.pop_front();
        }
        let found = Arc::<OnceLock<_>>::default();
        all.push_back(Entry {
            alert: alert.id.clone(),
            since: alert.since,
            found: Arc::clone(&found),
        });
        found
    }
}

fn subject(alert: &Alert) -> Option<Subject> {
    let metric = alert.evidence.metric.as_deref().unwrap_or_default();
    let is_memory = MEMORY_METRICS.iter().any(|part| metric.contains(part));
    if alert.node.is_empty() {
        None
    } else if alert.name == NODE_DOWN {
        Some(Subject::Outage)
    } else if is_memory {
        Some(Subject::Memory)
    } else {
        metric.starts_with(UNIT_STATE).then_some(Subject::Unit)
    }
}

async fn diagnose(cx: &Context, alert: &Alert, subject: Subject) -> Result<Found, Error> {
    let node = find_node(&cx.host.table(), &alert.node)?.record.id;
    let query = WhyQuery {
        node: Some(alert.node.clone()),
        brief: true,
        ..WhyQuery::default()
    };
    let cause = |found: Explanation, text: String| Found {
        annotations: [(CAUSE.into(), text)].into(),
        time: Some(found.time),
    };
    match subject {
        Subject::Outage => {
            let found = cx.call(&query).await?;
            let last = found.resources.first().and_then(|main| main.saturated);
            let text = match last.is_some_and(|period| period.until.is_none()) {
                _ if found.outage.is_none() || found.resources.is_empty() => {
                    return Ok(Found::default());
                }
                true => found.headline.clone(),
                false => "No resource was saturated when it stopped.".into(),
            };
            Ok(cause(found, text))
        }
        Subject::Memory => {
            let is_oom_kill = alert
                .evidence
                .metric
                .iter()
                .any(|metric| metric.contains("oom_kill"));
            let from = Some(alert.since.min(now()) - MEMORY_LEAD);
            let mut found = cx.call(&WhyQuery { from, ..query }).await?;
            found
                .resources
                .retain(|report| report.resource == Resource::Memory);
            Ok(
                match peermon_why::summary::headline(&found.node, &found.resources) {
                    text if text.is_empty() && is_oom_kill => cause(found, SUDDEN.into()),
                    text if text.is_empty() => Found::default(),
                    text => cause(found, text),
                },
            )
        }
        Subject::Unit => {
            let unit = alert.labels.get("name").cloned().unwrap_or_default();
            let lines = cx.peer_call(node, &ReadJournal { unit }).await?;
            let annotation = (!lines.is_empty()).then(|| (JOURNAL.into(), lines));
            Ok(Found {
                annotations: annotation.into_iter().collect(),
                time: None,
            })
        }
    }
}
