//! Starts the measured programs on loopback, and talks to them.

use super::Options;
use super::exporter::Exporter;
use anyhow::{Context, Result, ensure};
use peermon_api::ConnectionExt;
use peermon_bench::process::Process;
use peermon_sources::api::ListSources;
use peermon_testbed::{Daemon, DaemonSpec, TestDir, free_address, wait_for};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

pub(super) const TIMEOUT: Duration = Duration::from_mins(1);
/// The interval at which the generated exporter is scraped.
pub(super) const SCRAPE_INTERVAL: Duration = Duration::from_secs(10);
/// The pause between attempts, which keeps them from loading the daemon.
const RETRY: Duration = Duration::from_millis(200);

/// A daemon with its own directory.
pub(super) struct Node {
    pub(super) daemon: Daemon,
    pub(super) pid: u32,
    binary: PathBuf,
    _directory: TestDir,
}

/// What distinguishes a daemon from one with the default configuration.
#[derive(Default)]
pub(super) struct Setup<'a> {
    pub(super) exporter: Option<&'a Exporter>,
    pub(super) host_root: Option<&'a Path>,
    pub(super) seed: Option<&'a Node>,
    /// Lines with top-level options.
    pub(super) config: &'a str,
}

impl Node {
    /// Starts a daemon without waiting for it.
    pub(super) fn start(options: &Options, setup: &Setup<'_>) -> Result<Node> {
        let mut config = format!("discovery.enabled = false\n{}", setup.config);
        if let Some(Exporter { address, .. }) = setup.exporter {
            config += &format!(
                "[[source]]\nkind = 'prometheus'\nname = 'app'\ntarget = 'http://{address}/metrics'\n\
                 interval = '{}s'\nseries_max = 100000\n",
                SCRAPE_INTERVAL.as_secs()
            );
        }
        let listen = free_address()?;
        let host_root = |root: &Path| format!("--host-root={}", root.display());
        let spec = DaemonSpec {
            name: format!("large-{}", listen.port()),
            listen,
            http: Some(free_address()?),
            join: Vec::from_iter(setup.seed.map(|seed| seed.daemon.spec().listen)),
            key: [5; 32],
            config,
            flags: Vec::from_iter(setup.host_root.map(host_root)),
        };
        let directory = TestDir::new()?;
        let daemon = Daemon::start(&options.peermon, None, &directory, spec)?;
        Ok(Node {
            pid: daemon.pid().context("the daemon has exited")?,
            daemon,
            binary: options.peermon.clone(),
            _directory: directory,
        })
    }

    /// Returns a `peermon` command for this daemon.
    pub(super) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.arg("--api").arg(self.daemon.socket()).args(args);
        command
    }

    /// Runs a `peermon` command, and returns its output if it succeeds.
    pub(super) fn run(&self, args: &[&str]) -> Result<String> {
        let output = self.command(args).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "peermon {args:?}: {error}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Fails unless the daemon's source has at least `expected` series.
    pub(super) fn check_series(&self, expected: usize) -> Result<()> {
        let sources = self.daemon.client().call(&ListSources {})?.sources;
        let source = sources.first().context("no source")?;
        ensure!(source.series >= expected, "too few series: {source:?}");
        Ok(())
    }
}

/// Polls `check` until it succeeds, and returns the time that this took.
pub(super) fn eventually(
    what: &str,
    timeout: Duration,
    mut check: impl FnMut() -> Result<()>,
) -> Result<Duration> {
    wait_for(what, timeout, || {
        check().map_err(|error| {
            std::thread::sleep(RETRY);
            format!("{error:#}")
        })
    })
}

/// A Prometheus or VictoriaMetrics server that scrapes one target.
pub(super) struct Scraper {
    process: Process,
    address: SocketAddr,
    _directory: TestDir,
}

impl Scraper {
    pub(super) fn prometheus(target: SocketAddr, interval: Duration) -> Result<Scraper> {
        let flags = "--config.file=scrape.yml --storage.tsdb.path=store --web.listen-address=";
        Scraper::start("prometheus", flags, target, interval)
    }

    pub(super) fn victoria_metrics(target: SocketAddr, interval: Duration) -> Result<Scraper> {
        let flags = "-promscrape.config=scrape.yml -storageDataPath=store \
                     -search.latencyOffset=1s -httpListenAddr=";
        Scraper::start("victoria-metrics", flags, target, interval)
    }

    /// The server's address is appended to the last of `flags`.
    fn start(
        program: &str,
        flags: &str,
        target: SocketAddr,
        interval: Duration,
    ) -> Result<Scraper> {
        let config = json!({
            "global": {"scrape_interval": format!("{}s", interval.as_secs())},
            "scrape_configs": [{"job_name": "app", "static_configs": [{"targets": [target]}]}],
        });
        let directory = TestDir::new()?;
        std::fs::write(directory.path().join("scrape.yml"), config.to_string())?;

        let address = free_address()?;
        let mut command = Command::new(program);
        command.args(format!("{flags}{address}").split(' '));
        command.current_dir(directory.path());
        Ok(Scraper {
            process: spawn(&mut command)?,
            address,
            _directory: directory,
        })
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.0.id()
    }

    /// Returns the number of samples in the last scrape.
    pub(super) fn series(&self) -> Result<usize> {
        let body = get(self.address, "/api/v1/query?query=scrape_samples_scraped")?;
        let response: Value = serde_json::from_str(&body)?;
        let value = response["data"]["result"][0]["value"][1].as_str();
        Ok(value.context("nothing was scraped")?.parse()?)
    }
}

/// Starts a program without output.
pub(super) fn spawn(command: &mut Command) -> Result<Process> {
    let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let program = command.get_program().display();
    let child = child.with_context(|| format!("cannot start {program}; run `make deps`"))?;
    Ok(Process(child))
}

/// Returns the body of a successful HTTP response.
pub(super) fn get(address: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{path}: {head}");
    Ok(body.into())
}
