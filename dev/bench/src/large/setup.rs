//! The configurations of the measured programs.

use super::Options;
use super::exporter::Exporter;
use crate::rig::{scrape_config, spawn};
use anyhow::{Context, Result, ensure};
use peermon_api::ConnectionExt;
use peermon_sources::api::ListSources;
use peermon_testbed::{
    Daemon, DaemonSpec, Listen, Process, ReferenceServer, TestDir, free_address, http_body, stdout,
};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub(super) const TIMEOUT: Duration = Duration::from_mins(1);
/// The interval at which the generated exporter is scraped.
pub(super) const SCRAPE_INTERVAL: Duration = Duration::from_secs(10);

/// A daemon with its own directory.
pub(super) struct Node {
    pub(super) daemon: Daemon,
    pub(super) pid: u32,
    _directory: TestDir,
}

/// What distinguishes a daemon from one with the default configuration.
#[derive(Default)]
pub(super) struct Setup<'a> {
    pub(super) exporter: Option<&'a Exporter>,
    pub(super) host_root: Option<&'a Path>,
    /// Lines with top-level options.
    pub(super) config: &'a str,
}

impl Node {
    /// Starts a daemon without waiting for it.
    pub(super) fn start(options: &Options, setup: &Setup<'_>) -> Result<Node> {
        let mut config = setup.config.to_string();
        if let Some(Exporter { address, .. }) = setup.exporter {
            config += &format!(
                "[[source]]\nkind = 'prometheus'\nname = 'app'\ntarget = 'http://{address}/metrics'\n\
                 interval = '{}s'\nseries_max = 100000\n",
                SCRAPE_INTERVAL.as_secs()
            );
        }
        let listen = free_address()?;
        let host_root = |root: &Path| format!("--host-root={}", root.display());
        let spec = DaemonSpec::new(format!("large-{}", listen.port()), listen)
            .with_http(free_address()?)
            .with_config(&config)
            .with_flags(setup.host_root.map(host_root));
        let directory = TestDir::new()?;
        let daemon = Daemon::start(&options.peermon, None, &directory, spec)?;
        Ok(Node {
            pid: daemon.pid().context("the daemon has exited")?,
            daemon,
            _directory: directory,
        })
    }

    /// Returns a `peermon` command for this daemon.
    pub(super) fn command(&self, args: &[&str]) -> Command {
        let mut command = self.daemon.command("");
        command.args(args);
        command
    }

    /// Runs a `peermon` command, and returns its output if it succeeds.
    pub(super) fn run(&self, args: &[&str]) -> Result<String> {
        stdout(&mut self.command(args))
    }

    /// Fails unless the daemon's source has at least `expected` series.
    pub(super) fn check_series(&self, expected: usize) -> Result<()> {
        let sources = self.daemon.client().call(&ListSources {})?.sources;
        let source = sources.first().context("no source")?;
        ensure!(source.series >= expected, "too few series: {source:?}");
        Ok(())
    }
}

/// A Prometheus or VictoriaMetrics server that scrapes one target.
pub(super) struct Scraper {
    process: Process,
    address: SocketAddr,
    _directory: TestDir,
}

impl Scraper {
    pub(super) fn prometheus(target: SocketAddr, interval: Duration) -> Result<Scraper> {
        let directory = TestDir::new()?;
        let config = scrape_config(target, interval);
        let server = ReferenceServer::prometheus(Listen::Loopback, directory.path(), &config, &[])?;
        Ok(Scraper {
            process: server.process,
            address: server.address,
            _directory: directory,
        })
    }

    pub(super) fn victoria_metrics(target: SocketAddr, interval: Duration) -> Result<Scraper> {
        let flags = "-promscrape.config=scrape.yml -storageDataPath=store \
                     -search.latencyOffset=1s -httpListenAddr=";
        let config = scrape_config(target, interval);
        let directory = TestDir::new()?;
        std::fs::write(directory.path().join("scrape.yml"), config)?;

        let address = free_address()?;
        let mut command = Command::new("victoria-metrics");
        command.args(format!("{flags}{address}").split(' '));
        command.current_dir(directory.path());
        Ok(Scraper {
            process: spawn(&mut command)?,
            address,
            _directory: directory,
        })
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Returns the number of samples in the last scrape.
    pub(super) fn series(&self) -> Result<usize> {
        let body = http_body(self.address, "/api/v1/query?query=scrape_samples_scraped")?;
        let response: Value = serde_json::from_str(&body)?;
        let value = response["data"]["result"][0]["value"][1].as_str();
        Ok(value.context("nothing was scraped")?.parse()?)
    }
}
