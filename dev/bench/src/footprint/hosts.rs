//! Runs programs in separate network namespaces, or on the local host if namespaces are
//! unavailable.

use super::{PERIOD, scrape};
use anyhow::{Context, Result, anyhow};
use peermon_testbed::{Family, Host, Testbed};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

/// One host per measured program.
pub(super) struct Hosts {
    testbed: Result<Testbed, String>,
}

impl Hosts {
    /// Creates `count` hosts, or records why namespaces are unavailable.
    pub(super) fn new(count: usize) -> Result<Hosts> {
        let testbed = match Testbed::available() {
            Ok(()) => Ok(Testbed::new(count, Family::Both)?),
            Err(reason) => Err(reason),
        };
        Ok(Hosts { testbed })
    }

    /// Describes the setup for the report.
    pub(super) fn describe(&self) -> String {
        match &self.testbed {
            Ok(_) => "each monitor has its own network namespace; traffic includes Ethernet \
                      headers"
                .into(),
            Err(reason) => format!(
                "traffic is not measured because network namespaces are unavailable: {reason}"
            ),
        }
    }

    pub(super) fn host(&self, i: usize) -> Option<&Host> {
        self.testbed.as_ref().ok()?.hosts().get(i)
    }

    pub(super) fn address(&self, i: usize) -> IpAddr {
        self.host(i)
            .map_or(Ipv4Addr::LOCALHOST.into(), Host::address)
    }

    /// Returns a command that runs `program` on host `i`.
    pub(super) fn command(&self, i: usize, program: &std::path::Path) -> Command {
        self.host(i)
            .map_or_else(|| Command::new(program), |h| h.command(program))
    }

    /// Returns the total bytes sent and received by host `i`, if available.
    pub(super) fn traffic(&self, i: usize) -> Option<[u64; 2]> {
        let host = self.host(i)?;
        let file = |name: &str| format!("/sys/class/net/eth0/statistics/{name}_bytes");
        let text = host.run(&["cat", &file("tx"), &file("rx")]).ok()?;
        let mut numbers = text.lines().map(|l| l.trim().parse().ok());
        Some([numbers.next()??, numbers.next()??])
    }

    /// Starts scraping `target` once per second from host `i`.
    pub(super) fn start_scraper(&self, i: usize, target: SocketAddr) -> Result<Scraper> {
        let stopping = Arc::new(AtomicBool::new(false));
        let worker_stopping = Arc::clone(&stopping);
        let work = move || -> Result<u64> {
            let mut next = Instant::now();
            let mut scrapes = 0;
            while !worker_stopping.load(Ordering::Relaxed) {
                scrape(target)?;
                scrapes += 1;
                next += PERIOD;
                std::thread::sleep(next.saturating_duration_since(Instant::now()));
            }
            Ok(scrapes)
        };

        let thread = match self.host(i) {
            Some(host) => host.spawn_thread(work)?,
            None => std::thread::Builder::new()
                .spawn(move || Ok(work()))
                .context("starting a thread")?,
        };
        Ok(Scraper { stopping, thread })
    }
}

/// A thread that scrapes `/metrics` once per second.
pub(super) struct Scraper {
    stopping: Arc<AtomicBool>,
    thread: JoinHandle<Result<Result<u64>>>,
}

impl Scraper {
    /// Stops the thread and waits for it.
    ///
    /// # Errors
    ///
    /// Fails if any scrape failed or none completed.
    pub(super) fn stop(self) -> Result<()> {
        self.stopping.store(true, Ordering::Relaxed);
        let scrapes = self
            .thread
            .join()
            .map_err(|_| anyhow!("the scraper panicked"))???;
        anyhow::ensure!(scrapes > 0, "no scrape completed");
        Ok(())
    }
}
