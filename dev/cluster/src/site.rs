//! The targets, receivers and host readings of a scenario.

use crate::{Event, Site, elapsed};
use parking_lot::Mutex;
use peermon_model::{Sample, vitals};
use peermon_platform::{BoxFuture, HttpRequest};
use peermon_scenario::record::{Notification, NotifiedAlert, Record};
use peermon_scenario::{FaultKind, Scenario};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::time::sleep;

pub(crate) const TARGETS: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 1, 1)), 9100);
pub(crate) const RECEIVERS: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 1, 2)), 9093);
/// The time after which the daemon's HTTP client gives up connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

type Response = BoxFuture<io::Result<(u16, Vec<u8>)>>;

pub(crate) struct ScenarioSite {
    pub(crate) scenario: Scenario,
    /// The time of the simulation at which the scenario starts.
    pub(crate) start: Duration,
    pub(crate) record: Mutex<Record>,
    /// Each scrape by a node that did not make the previous one. The text is the target's path.
    pub(crate) takeovers: Mutex<Vec<Event>>,
    /// When each node last scraped each path.
    scraped: Mutex<BTreeMap<(usize, String), Duration>>,
}

impl ScenarioSite {
    pub(crate) fn new(scenario: Scenario, start: Duration, record: Record) -> ScenarioSite {
        ScenarioSite {
            scenario,
            start,
            record: record.into(),
            takeovers: Mutex::default(),
            scraped: Mutex::default(),
        }
    }

    /// Returns the time of the scenario, which is 0 until it starts.
    pub(crate) fn now(&self) -> f64 {
        elapsed().saturating_sub(self.start).as_secs_f64()
    }

    pub(crate) fn second(&self) -> u32 {
        self.now() as u32
    }

    fn scrape(&self, node: usize, path: &str) -> Response {
        let time = elapsed();
        self.record.lock().add_poll(path, node, self.second());
        let previous = self.scraped.lock().insert((node, path.into()), time);
        if previous.is_none_or(|previous| {
            (time - previous).as_secs_f64().round() as u32 != self.scenario.interval
        }) {
            self.takeovers.lock().push(Event {
                time,
                node,
                text: path.into(),
            });
        }
        let duration = self.scenario.scrape_duration(path);
        match self.scenario.exposition(path, self.now()) {
            Some(text) => respond(200, text.into(), duration),
            None => respond(503, Vec::new(), duration),
        }
    }

    fn notify(&self, sender: usize, receiver: &str, body: &[u8]) -> Response {
        let time = self.second();
        let delay = match self.scenario.receiver_delay(receiver, time) {
            Ok(delay) => delay,
            Err(status) => return respond(status, Vec::new(), 0),
        };
        let alerts = NotifiedAlert::parse_all(body);
        let failure = self.scenario.faults_at(time).find(|kind| {
            let mut alerts = alerts.iter().flatten();
            alerts.any(|alert| kind.fails_alert(receiver, &alert.labels))
        });
        if let Some(FaultKind::ReceiverFailsOn { status, .. }) = failure {
            return match status {
                Some(status) => respond(*status, Vec::new(), 0),
                None => Box::pin(std::future::pending()),
            };
        }

        let mut record = self.record.lock();
        match alerts {
            // The daemon probes a receiver's front page.
            _ if receiver.is_empty() => {}
            Ok(alerts) => record.notifications.push(Notification {
                time,
                receiver: receiver.into(),
                sender,
                alerts,
            }),
            Err(error) => record
                .errors
                .push((time, format!("invalid webhook request: {error}"))),
        }
        respond(200, Vec::new(), delay)
    }
}

impl Site for ScenarioSite {
    fn http(&self, node: usize, request: HttpRequest) -> Response {
        if let Some(path) = request.url.strip_prefix(&format!("http://{TARGETS}"))
            && let Some(Ok(target)) = path.rsplit('/').next().map(str::parse)
            && self.scenario.reaches_target(node, target, self.second())
        {
            return self.scrape(node, path);
        }
        match request.url.strip_prefix(&format!("http://{RECEIVERS}/")) {
            Some(receiver) if self.scenario.reaches_receivers(node, self.second()) => {
                self.notify(node, receiver, &request.body)
            }
            _ => Box::pin(async {
                sleep(CONNECT_TIMEOUT).await;
                Err(io::ErrorKind::TimedOut.into())
            }),
        }
    }

    fn host_samples(&self, node: usize) -> Vec<Sample> {
        let load = vitals::find("load.1").expect("it is a vital");
        vec![Sample::new(
            &load.metric,
            self.scenario.host_reading(node, self.now()),
        )]
    }
}

fn respond(status: u16, body: Vec<u8>, seconds: u32) -> Response {
    Box::pin(async move {
        sleep(Duration::from_secs(seconds.into())).await;
        Ok((status, body))
    })
}
