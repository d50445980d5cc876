//! Runs a real Prometheus or Alertmanager.

use crate::http::{http_body, on_host};
use crate::net::Host;
use crate::port::free_address;
use crate::process::Process;
use crate::skip::report_version;
use crate::wait::time_until;
use crate::{combined_output, find_program};
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Enough to load a year of blocks on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// A Prometheus or Alertmanager, which is killed on drop.
#[derive(Debug)]
pub struct ReferenceServer {
    /// Its process.
    pub process: Process,
    /// Its host. `None` is the caller's network namespace.
    pub host: Option<Host>,
    /// The address of its API on that host.
    pub address: SocketAddr,
    log: PathBuf,
}

/// Where a [`ReferenceServer`] listens.
#[derive(Clone, Copy, Debug)]
pub enum Listen<'a> {
    /// A free loopback port.
    Loopback,
    /// A free loopback port of a host.
    On(&'a Host),
    /// A fixed address.
    At(SocketAddr),
}

impl ReferenceServer {
    /// Starts Prometheus, and waits until it is ready.
    ///
    /// `config` is written to `directory/prometheus.yml`. The data is in `directory/data`, which
    /// may already contain blocks.
    ///
    /// # Errors
    ///
    /// Fails if Prometheus is not installed, exits or does not become ready.
    pub fn prometheus(
        listen: Listen<'_>,
        directory: &Path,
        config: &str,
        flags: &[&str],
    ) -> Result<ReferenceServer> {
        let data = format!("--storage.tsdb.path={}", directory.join("data").display());
        let flags = [&[data.as_str()], flags].concat();
        ReferenceServer::start("prometheus", listen, directory, config, &flags)
    }

    /// Starts an Alertmanager without peers, like [`ReferenceServer::prometheus`].
    ///
    /// # Errors
    ///
    /// Fails if Alertmanager is not installed, exits or does not become ready.
    pub fn alertmanager(
        listen: Listen<'_>,
        directory: &Path,
        config: &str,
    ) -> Result<ReferenceServer> {
        let data = format!("--storage.path={}", directory.join("alerts").display());
        let flags = [data.as_str(), "--cluster.listen-address="];
        ReferenceServer::start("prometheus-alertmanager", listen, directory, config, &flags)
    }

    /// Returns the major version of the Prometheus that [`ReferenceServer::prometheus`] starts.
    pub fn prometheus_version() -> Result<u8> {
        let text = combined_output(Command::new(find_program("prometheus")?).arg("--version"))?;
        Ok(if text.contains("version 2.") { 2 } else { 3 })
    }

    /// Returns the warnings and errors about scrapes that the server has logged.
    pub fn scrape_warnings(&self) -> Result<Vec<String>> {
        // Prometheus 3 writes the level in upper case.
        let log = std::fs::read_to_string(&self.log)?.to_lowercase();
        let warnings = log
            .lines()
            .filter(|line| line.contains("level=warn") || line.contains("level=error"))
            .filter(|line| line.contains("scrape"));
        Ok(warnings.map(String::from).collect())
    }

    fn start(
        program: &str,
        listen: Listen<'_>,
        directory: &Path,
        config: &str,
        flags: &[&str],
    ) -> Result<ReferenceServer> {
        std::fs::create_dir_all(directory)?;
        let config_file = directory.join(format!("{program}.yml"));
        std::fs::write(&config_file, config)?;
        let log = directory.join(format!("{program}.log"));
        let (host, address) = match listen {
            Listen::Loopback => (None, free_address()?),
            Listen::On(host) => (Some(host), on_host(Some(host), free_address)??),
            Listen::At(address) => (None, address),
        };

        let path = find_program(program)?;
        report_version(&path)?;
        let mut command = host.map_or_else(|| Command::new(&path), |host| host.command(&path));
        command
            .arg(format!("--config.file={}", config_file.display()))
            .arg(format!("--web.listen-address={address}"))
            .args(flags)
            .env("no_proxy", "*")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?);

        let mut server = ReferenceServer {
            process: Process::spawn_server(command, address)?,
            host: host.cloned(),
            address,
            log,
        };
        server.wait_until_ready().with_context(|| {
            let log = std::fs::read_to_string(&server.log).unwrap_or_default();
            format!("starting {program}, which logged:\n{log}")
        })?;
        Ok(server)
    }

    fn wait_until_ready(&mut self) -> Result<()> {
        let address = self.address;
        time_until("the server to be ready", START_TIMEOUT, || {
            if self.process.try_wait()?.is_none() {
                on_host(self.host.as_ref(), move || http_body(address, "/-/ready"))??;
            }
            Ok(())
        })?;
        ensure!(self.process.try_wait()?.is_none(), "the server exited");
        Ok(())
    }
}
