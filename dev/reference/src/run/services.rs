//! The targets and receivers of a scenario, which record what they are asked.

use super::clock::Clock;
use crate::api::Labels;
use crate::http::{Request, Response, Server};
use crate::record::{Message, Scrape};
use crate::scenario::{FaultKind, Scenario};
use anyhow::Result;
use peermon_testbed::Host;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const PORT: u16 = 9100;

/// The targets and receivers for one side of the comparison. They stop when dropped.
#[derive(Debug)]
pub(super) struct Services {
    state: Arc<State>,
    targets: SocketAddr,
    receivers: SocketAddr,
    _servers: [Server; 2],
}

/// The users of a set of services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// The Prometheus and Alertmanager that define what is right. Their receivers never fail.
    Oracle,
    /// The second Prometheus and Alertmanager, whose receivers never fail either.
    Control,
    /// The daemons.
    Peermon,
}

/// What the services have been asked.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    pub(super) scrapes: Vec<Scrape>,
    pub(super) messages: Vec<Message>,
}

#[derive(Debug)]
struct State {
    scenario: Scenario,
    side: Side,
    clock: Arc<Clock>,
    log: Mutex<Log>,
}

#[derive(Deserialize)]
struct Payload {
    alerts: Vec<PayloadAlert>,
}

#[derive(Deserialize)]
struct PayloadAlert {
    status: String,
    labels: Labels,
}

impl Services {
    /// Serves the targets and the receivers on separate hosts, so that a partition can cut off one.
    pub(super) fn start(
        scenario: &Scenario,
        side: Side,
        clock: &Arc<Clock>,
        target_host: &Host,
        receiver_host: &Host,
    ) -> Result<Services> {
        let state = Arc::new(State {
            scenario: scenario.clone(),
            side,
            clock: Arc::clone(clock),
            log: Mutex::default(),
        });
        let port = PORT + side as u16;

        let shared = Arc::clone(&state);
        let targets = Server::start(target_host, port, move |request| shared.scrape(request))?;
        let shared = Arc::clone(&state);
        let receivers = Server::start(receiver_host, port, move |request| shared.notify(request))?;
        Ok(Services {
            state,
            targets: SocketAddr::new(target_host.address(), port),
            receivers: SocketAddr::new(receiver_host.address(), port),
            _servers: [targets, receivers],
        })
    }

    /// Returns the address of all targets. A target's path is its job, or the number of a node.
    pub(super) fn target_address(&self) -> SocketAddr {
        self.targets
    }

    /// Returns the URL of a receiver.
    pub(super) fn receiver_url(&self, name: &str) -> String {
        format!("http://{}/{name}", self.receivers)
    }

    /// Returns whether every target has been scraped.
    pub(super) fn all_scraped(&self) -> bool {
        let log = self.state.log();
        let jobs: BTreeSet<&str> = log.scrapes.iter().map(|s| s.job.as_str()).collect();
        jobs.len() == self.state.scenario.targets.len()
    }

    /// Returns the requests so far.
    pub(super) fn log(&self) -> Log {
        self.state.log().clone()
    }
}

impl State {
    fn scrape(&self, request: &Request) -> Response {
        let time = self.clock.now();
        let job = request.path.trim_start_matches('/');
        if let Ok(node) = job.parse() {
            return respond(self.is_present(node, time).then(String::new));
        }
        let Some(target) = self.scenario.targets.iter().find(|t| t.job == job) else {
            return respond(None);
        };

        self.log().scrapes.push(Scrape {
            time,
            job: job.into(),
            poller: host_number(request.client),
        });
        respond(self.scenario.exposition(target, time))
    }

    /// Returns whether a Prometheus beside the majority could scrape `node`.
    fn is_present(&self, node: usize, time: f64) -> bool {
        let mut faults = self.scenario.faults.iter();
        !faults.any(|f| f.span().contains(time) && f.kind.absent_nodes().contains(&node))
    }

    fn notify(&self, request: &Request) -> Response {
        let time = self.clock.now();
        let receiver = request.path.trim_start_matches('/');
        let mut pause = Duration::ZERO;
        for fault in &self.scenario.faults {
            let applies = self.side == Side::Peermon && fault.kind.receiver() == Some(receiver);
            if applies && fault.span().contains(time) {
                match fault.kind {
                    FaultKind::ReceiverSlow { delay, .. } => pause = Duration::from_secs_f64(delay),
                    _ => return respond(None),
                }
            }
        }

        let Ok(payload) = serde_json::from_slice::<Payload>(&request.body) else {
            return respond(None);
        };
        for alert in payload.alerts {
            self.log().messages.push(Message {
                time,
                receiver: receiver.into(),
                sender: host_number(request.client),
                labels: alert.labels,
                is_firing: alert.status == "firing",
            });
        }
        std::thread::sleep(pause);
        respond(Some(String::new()))
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a response with `body`, or with status 503 if there is none.
fn respond(body: Option<String>) -> Response {
    Response {
        status: if body.is_some() { 200 } else { 503 },
        body: body.unwrap_or_default(),
    }
}

/// Returns the number of a host of the testbed, which is the last octet of its address.
fn host_number(address: IpAddr) -> usize {
    match address {
        IpAddr::V4(address) => address.octets()[3].into(),
        IpAddr::V6(address) => address.octets()[15].into(),
    }
}
