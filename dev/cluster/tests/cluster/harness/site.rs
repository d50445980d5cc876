//! The readings of the hosts, and the one webhook.

use super::store::COUNTER_PATH;
use parking_lot::Mutex;
use peermon_cluster::{Site, elapsed};
use peermon_model::{Metric, NodeId, Sample, Unit};
use peermon_platform::{BoxFuture, HttpRequest};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::Notify;

pub(super) const WEBHOOK: &str = "http://10.0.1.2/hook";
pub(crate) const LOCAL_WEBHOOK: &str = "http://localhost/hook";
/// The time after which the daemon's HTTP client gives up connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

static FAULT: Metric =
    Metric::gauge("fault", Unit::None, "1 while the host is faulty.").with_labels(&["unit"]);

#[derive(Default)]
pub(super) struct ScriptedSite {
    pub(super) hosts: Mutex<Vec<Host>>,
    pub(super) receiver: Mutex<Receiver>,
    pub(super) messages: Mutex<Vec<Message>>,
    pub(super) arrival: Notify,
    pub(super) store: Mutex<super::store::Store>,
}

/// One machine.
pub(crate) struct Host {
    /// Its number in the cluster.
    pub(super) node: usize,
    pub(super) id: NodeId,
    pub(crate) name: String,
    /// The value of all its series of the metric `fault`.
    pub(crate) is_faulty: bool,
    /// The label `unit` of those series. Unit 0 has no label.
    pub(crate) units: Range<usize>,
    pub(crate) path_to_receiver: Path,
    /// Whether it reaches any address besides the receiver's.
    pub(crate) reaches_targets: bool,
    /// Whether its daemon starts with the label `ephemeral=true`.
    pub(crate) is_ephemeral: bool,
    /// Further options with which it starts.
    pub(crate) options: &'static [(&'static str, &'static str)],
}

/// What happens to a connection.
#[derive(Clone, Copy)]
pub(crate) enum Path {
    Open,
    Refused,
    Dropped,
}

/// The service behind the webhook.
#[derive(Default)]
pub(crate) struct Receiver {
    /// Whether it answers every request with an error.
    pub(crate) is_down: bool,
    /// A URL that it answers with 404.
    pub(crate) missing_url: Option<String>,
    /// The time between taking a message and answering.
    pub(crate) delay: Duration,
    /// The size above which it refuses a body.
    pub(crate) body_bytes_max: Option<usize>,
    /// An alert that it cannot process, and its status for a message that has it. Without a status, it hangs.
    pub(crate) rejects: Option<(String, Option<u16>)>,
    /// The number of messages that it was sent, including those that it did not take.
    pub(crate) attempts: usize,
    /// The IDs of all messages, including those that it did not take.
    pub(crate) attempted_ids: BTreeSet<String>,
}

/// A request that the receiver has taken.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) time: Duration,
    pub(crate) sender: usize,
    pub(crate) id: String,
    pub(crate) notices: Vec<Notice>,
}

/// One alert in a message. Its times are Unix seconds.
#[derive(Clone, Debug)]
pub(crate) struct Notice {
    /// The rule, the node and the unit, as far as it has them, separated by spaces.
    pub(crate) key: String,
    pub(crate) text: String,
    pub(crate) labels: Value,
    pub(crate) start: i64,
    pub(crate) end: Option<i64>,
    pub(super) fingerprint: String,
    pub(super) sequence: u64,
}

impl Site for ScriptedSite {
    fn http(&self, node: usize, request: HttpRequest) -> BoxFuture<io::Result<(u16, Vec<u8>)>> {
        let hosts = self.hosts.lock();
        let sender = hosts
            .iter()
            .position(|host| host.node == node)
            .expect("a known node");
        let mut store = self.store.lock();
        if let Some(response) = store.answer(sender, &request) {
            let is_slow = request.url.ends_with(COUNTER_PATH) && !store.scrape_duration.is_zero();
            let delay = is_slow.then_some(store.scrape_duration);
            return Box::pin(async move {
                if let Some(delay) = delay {
                    tokio::time::sleep(delay).await;
                }
                Ok(response)
            });
        }
        let (delay, status) = match hosts[sender].path_to_receiver {
            _ if !hosts[sender].reaches_targets && request.url.ends_with("/metrics") => {
                (CONNECT_TIMEOUT, Err(io::ErrorKind::TimedOut))
            }
            Path::Open => (self.receiver.lock().delay, Ok(())),
            Path::Refused => (Duration::ZERO, Err(io::ErrorKind::ConnectionRefused)),
            Path::Dropped => (CONNECT_TIMEOUT, Err(io::ErrorKind::TimedOut)),
        };
        let status = status.map(|()| self.answer(sender, &request));
        Box::pin(async move {
            tokio::time::sleep(delay).await;
            match status? {
                Some(status) => Ok((status, Vec::new())),
                None => std::future::pending().await,
            }
        })
    }

    fn host_samples(&self, node: usize) -> Vec<Sample> {
        let hosts = self.hosts.lock();
        let Some(host) = hosts.iter().find(|host| host.node == node) else {
            return Vec::new();
        };
        let samples = host.units.clone().map(|unit| {
            let label = if unit == 0 {
                String::new()
            } else {
                unit.to_string()
            };
            Sample::labelled(&FAULT, [label], f64::from(host.is_faulty))
        });
        samples.collect()
    }
}

impl ScriptedSite {
    /// Returns the HTTP status, or `None` if the request hangs.
    fn answer(&self, sender: usize, request: &HttpRequest) -> Option<u16> {
        let mut receiver = self.receiver.lock();
        if receiver.missing_url.as_ref() == Some(&request.url) {
            return Some(404);
        }
        // The daemon probes the front page.
        if ![WEBHOOK, LOCAL_WEBHOOK].contains(&request.url.as_str()) {
            return Some(if receiver.is_down { 503 } else { 200 });
        }

        let payload: Value = serde_json::from_slice(&request.body).expect("JSON");
        let alerts = payload["alerts"].as_array().expect("a list of alerts");
        let message = Message {
            time: elapsed(),
            sender,
            id: text(&payload["id"]).into(),
            notices: alerts.iter().map(Notice::parse).collect(),
        };
        receiver.attempted_ids.insert(message.id.clone());
        receiver.attempts += 1;

        if receiver.is_down {
            Some(500)
        } else if let Some((key, status)) = &receiver.rejects
            && message.notices.iter().any(|notice| notice.key == *key)
        {
            *status
        } else if receiver
            .body_bytes_max
            .is_some_and(|max| request.body.len() > max)
        {
            Some(413)
        } else {
            self.messages.lock().push(message);
            self.arrival.notify_waiters();
            Some(200)
        }
    }
}

impl Notice {
    pub(crate) fn is_firing(&self) -> bool {
        self.end.is_none()
    }

    fn parse(alert: &Value) -> Notice {
        let labels = ["alertname", "node", "unit"].map(|name| alert["labels"][name].as_str());
        Notice {
            key: Vec::from_iter(labels.into_iter().flatten()).join(" "),
            text: text(&alert["annotations"]["summary"]).into(),
            labels: alert["labels"].clone(),
            fingerprint: text(&alert["fingerprint"]).into(),
            sequence: alert["sequence"].as_u64().expect("a number"),
            start: unix_seconds(&alert["startsAt"]),
            end: (alert["status"] == "resolved").then(|| unix_seconds(&alert["endsAt"])),
        }
    }
}

fn unix_seconds(value: &Value) -> i64 {
    let time = peermon_model::Timestamp::parse_rfc3339(text(value)).expect("a time");
    time.as_millis().div_euclid(1000)
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}
