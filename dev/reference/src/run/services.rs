//! The targets and receivers of a scenario.

use super::clock::Clock;
use super::network::Network;
use crate::http::{Request, Response, Server};
use anyhow::{Result, ensure};
use parking_lot::Mutex;
use peermon_scenario::Scenario;
use peermon_scenario::record::{Notification, NotifiedAlert, Record};
use peermon_testbed::{Host, time_until};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// Prometheus discovers its targets after five seconds, and a busy machine takes longer.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The targets and receivers of one side. They stop when dropped.
pub(super) struct Services {
    pub(super) targets: SocketAddr,
    pub(super) receivers: SocketAddr,
    state: Arc<State>,
    _servers: [Server; 2],
}

struct State {
    scenario: Scenario,
    clock: Arc<Clock>,
    /// The addresses of the nodes.
    nodes: Vec<IpAddr>,
    /// The number of scrapes of each path.
    scrapes: Mutex<BTreeMap<String, usize>>,
    record: Mutex<Record>,
}

impl Services {
    pub(super) fn start(
        scenario: &Scenario,
        clock: &Arc<Clock>,
        network: &Network<'_>,
        port: u16,
    ) -> Result<Services> {
        let state = Arc::new(State {
            scenario: scenario.clone(),
            clock: Arc::clone(clock),
            nodes: network.hosts()[..scenario.nodes]
                .iter()
                .map(Host::address)
                .collect(),
            scrapes: Mutex::default(),
            record: Mutex::default(),
        });
        let target_host = network.target_host();
        let receiver_host = network.receiver_host();

        let shared = Arc::clone(&state);
        let targets = Server::start(target_host, port, move |request| shared.scrape(request))?;
        let shared = Arc::clone(&state);
        let receivers = Server::start(receiver_host, port, move |request| shared.notify(request))?;
        Ok(Services {
            targets: SocketAddr::new(target_host.address(), port),
            receivers: SocketAddr::new(receiver_host.address(), port),
            state,
            _servers: [targets, receivers],
        })
    }

    /// Returns the record to which the receivers add their notifications.
    pub(super) fn record(&self) -> &Mutex<Record> {
        &self.state.record
    }

    /// Waits until each target that has no fault at the start has been scraped twice.
    pub(super) fn wait_for_scrapes(&self) -> Result<()> {
        let scenario = &self.state.scenario;
        let mut paths = Vec::new();
        for job in scenario.scraped_jobs() {
            for target in 1..=job.targets {
                let mut faults = scenario.faults_at(0);
                if !faults
                    .any(|kind| kind.job() == Some(&job.name) && kind.target() == Some(target))
                {
                    paths.push(format!("/{}/{target}", job.name));
                }
            }
        }

        let timeout = DISCOVERY_TIMEOUT + 2 * Duration::from_secs(scenario.interval.into());
        time_until("the first scrapes", timeout, || {
            paths.retain(|path| {
                self.state
                    .scrapes
                    .lock()
                    .get(path)
                    .is_none_or(|count| *count < 2)
            });
            ensure!(paths.is_empty(), "{paths:?} are left");
            Ok(())
        })?;
        Ok(())
    }
}

impl State {
    /// Prometheus and Alertmanager have no node's address. They count as the only node of their scenario.
    fn client(&self, request: &Request) -> usize {
        let index = self.nodes.iter().position(|node| *node == request.client);
        index.unwrap_or(0) + 1
    }

    fn scrape(&self, request: &Request) -> Response {
        *self.scrapes.lock().entry(request.path.clone()).or_default() += 1;
        self.record
            .lock()
            .add_poll(&request.path, self.client(request), self.clock.second());
        let text = self.scenario.exposition(&request.path, self.clock.now());
        let duration = self.scenario.scrape_duration(&request.path);
        std::thread::sleep(Duration::from_secs(duration.into()));
        respond(text)
    }

    fn notify(&self, request: &Request) -> Response {
        let receiver = request.path.trim_start_matches('/');
        let mut record = self.record.lock();
        let time = self.clock.second();
        let delay = match self.scenario.receiver_delay(receiver, time) {
            Ok(delay) => delay,
            Err(status) => {
                return Response {
                    status,
                    body: String::new(),
                };
            }
        };

        match NotifiedAlert::parse_all(&request.body) {
            // The daemon probes a receiver's front page.
            _ if receiver.is_empty() => {}
            Ok(alerts) => record.notifications.push(Notification {
                time,
                receiver: receiver.into(),
                sender: self.client(request),
                alerts,
            }),
            Err(error) => record
                .errors
                .push((time, format!("invalid webhook request: {error}"))),
        }
        drop(record);

        std::thread::sleep(Duration::from_secs(delay.into()));
        respond(Some(String::new()))
    }
}

/// Returns a response with `body`, or with status 503 if there is none.
fn respond(body: Option<String>) -> Response {
    Response {
        status: if body.is_some() { 200 } else { 503 },
        body: body.unwrap_or_default(),
    }
}
