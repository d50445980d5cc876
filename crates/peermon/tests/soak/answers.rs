//! Compares the answers of the stable daemons with those of a Prometheus, in a loop.

use super::STABLE;
use anyhow::{Result, anyhow};
use peermon_reference::api::Api;
use peermon_reference::http::Endpoint;
use peermon_reference::soak::{Oracle, Tally};
use peermon_testbed::{Cluster, report};
use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(3);

pub(super) struct Answers {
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
        let thread = thread::spawn(move || {
            let mut tally = Tally::default();
            for node in nodes.iter().cycle() {
                if stopped.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
                oracle.compare(node, &mut tally)?;
            }
            Ok((tally, oracle))
        });
        Answers { stop, thread }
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
