//! Compares the answers of the stable daemons with those of a Prometheus, in a loop.

use super::STABLE;
use anyhow::{Result, anyhow};
use peermon_reference::api::Api;
use peermon_reference::http::Endpoint;
use peermon_reference::soak::{Oracle, Tally};
use peermon_testbed::{Cluster, report};
use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_secs(3);

/// Time for all daemons to notice the end of a fault.
const RECOVERY: Duration = Duration::from_secs(12);

pub(super) struct Answers {
    last_fault: Arc<Mutex<Instant>>,
    /// Dropping it ends the loop.
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Result<(Tally, Oracle)>>,
}

impl Answers {
    pub(super) fn start(cluster: &Cluster, oracle: Oracle) -> Answers {
        let hosts = cluster.testbed.hosts().iter().take(STABLE);
        let nodes = Vec::from_iter(hosts.map(|host| {
            Api::peermon(Endpoint {
                host: Some(host.clone()),
                address: SocketAddr::from(([127, 0, 0, 1], 19811)),
            })
        }));
        let (stop, stopped) = mpsc::channel();
        let last_fault = Arc::new(Mutex::new(Instant::now()));
        let fault = Arc::clone(&last_fault);
        let thread = thread::spawn(move || {
            let mut tally = Tally::default();
            for node in nodes.iter().cycle() {
                if stopped.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
                let start = Instant::now();
                let warned = tally.warned;
                oracle.compare(node, &mut tally)?;
                if tally.warned > warned {
                    // A fault is noted only after it has been injected.
                    thread::sleep(PAUSE);
                    let quiet = start
                        .saturating_duration_since(*fault.lock().expect("it is only assigned"));
                    tally.wrong.extend((quiet > RECOVERY).then(|| {
                        format!("an answer has a warning {quiet:.0?} after the last fault")
                    }));
                }
            }
            Ok((tally, oracle))
        });
        Answers {
            last_fault,
            stop,
            thread,
        }
    }

    /// Notes that a fault explains warnings at present.
    pub(super) fn note_fault(&self) {
        *self.last_fault.lock().expect("it is only assigned") = Instant::now();
    }

    /// Ends the loop, prints its results and returns its failures. The oracle is still running.
    pub(super) fn finish(self) -> Result<(Vec<String>, Oracle)> {
        drop(self.stop);
        let joined = self.thread.join();
        let (tally, oracle) = joined.map_err(|_| anyhow!("the comparison panicked"))??;
        report(&format!("answers beside Prometheus: {tally}"));

        let mut failures = tally.wrong;
        if tally.failed > tally.equal + tally.warned {
            failures.push("most of the compared queries failed".into());
        }
        Ok((failures, oracle))
    }
}
