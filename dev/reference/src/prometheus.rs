//! Runs a real Prometheus or Alertmanager.

use crate::api::Api;
use crate::http::{Endpoint, on_host};
use anyhow::{Context, Result, bail};
use peermon_testbed::{Host, find_program, free_address};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Enough to load a year of blocks on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A Prometheus server, which is killed on drop.
#[derive(Debug)]
pub struct Prometheus(Server);

/// An Alertmanager without peers, which is killed on drop.
#[derive(Debug)]
pub struct Alertmanager(Server);

impl Prometheus {
    /// Starts Prometheus on a free loopback port of `host`, and waits until it is ready.
    ///
    /// `config` is the text of its configuration. That file and the log are written to `directory`,
    /// and the data is in `directory/data`, which may already contain blocks.
    ///
    /// # Errors
    ///
    /// Fails if Prometheus is not installed, exits or does not become ready.
    pub fn start(
        host: Option<&Host>,
        directory: &Path,
        config: &str,
        flags: &[&str],
    ) -> Result<Prometheus> {
        let data = format!("--storage.tsdb.path={}", directory.join("data").display());
        let flags = [&[data.as_str()], flags].concat();
        Server::start("prometheus", host, directory, config, &flags).map(Prometheus)
    }

    /// Returns a client for its API.
    pub fn api(&self) -> Api {
        Api::prometheus(self.endpoint().clone())
    }

    /// Returns its address.
    pub fn endpoint(&self) -> &Endpoint {
        &self.0.endpoint
    }
}

impl Alertmanager {
    /// Starts Alertmanager like [`Prometheus::start`].
    ///
    /// # Errors
    ///
    /// Fails if Alertmanager is not installed, exits or does not become ready.
    pub fn start(host: Option<&Host>, directory: &Path, config: &str) -> Result<Alertmanager> {
        let data = format!("--storage.path={}", directory.join("alerts").display());
        let flags = [data.as_str(), "--cluster.listen-address="];
        Server::start("prometheus-alertmanager", host, directory, config, &flags).map(Alertmanager)
    }

    /// Returns its address.
    pub fn endpoint(&self) -> &Endpoint {
        &self.0.endpoint
    }
}

#[derive(Debug)]
struct Server {
    child: Child,
    endpoint: Endpoint,
    log: PathBuf,
}

impl Server {
    fn start(
        program: &str,
        host: Option<&Host>,
        directory: &Path,
        config: &str,
        flags: &[&str],
    ) -> Result<Server> {
        std::fs::create_dir_all(directory)?;
        let config_file = directory.join(format!("{program}.yml"));
        std::fs::write(&config_file, config)?;
        let log = directory.join(format!("{program}.log"));
        let address = on_host(host, free_address)??;

        let path = find_program(program)?;
        let mut command = host.map_or_else(|| Command::new(&path), |host| host.command(&path));
        command
            .arg(format!("--config.file={}", config_file.display()))
            .arg(format!("--web.listen-address={address}"))
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?);
        let child = command.spawn();
        let child = child.with_context(|| format!("starting {program}"))?;

        let endpoint = Endpoint {
            host: host.cloned(),
            address,
        };
        let mut server = Server {
            child,
            endpoint,
            log,
        };
        let ready = server.wait_until_ready();
        ready.with_context(|| format!("starting {program}"))?;
        Ok(server)
    }

    fn wait_until_ready(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while self.child.try_wait()?.is_none() && Instant::now() < deadline {
            let response = self.endpoint.get("/-/ready");
            if response.is_ok_and(|response| response.status == 200) {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let log = std::fs::read_to_string(&self.log)?;
        bail!("it did not become ready:\n{log}")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Ignore errors: the process may already have exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
