//! Clusters that need no privileges.

use crate::daemon::Daemon;
use crate::daemon::spec::DaemonSpec;
use crate::output::{combined_output, contains, squeeze};
use crate::port::free_address;
use crate::process::{Process, wait_for_listener};
use crate::wait::{TestDir, eventually};
use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, NodesQuery, State};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Daemons named `n0`, `n1` and so on, with a directory and the servers that they talk to.
///
/// They use free ports of loopback, so that many clusters can run at once.
#[derive(Debug)]
pub struct LoopbackCluster {
    /// The daemons, in the order in which they were added.
    pub daemons: Vec<Daemon>,
    /// Whether the daemons that start from now on serve HTTP.
    pub has_http: bool,
    /// Other processes, which are stopped after the daemons.
    pub servers: Vec<Process>,
    binary: PathBuf,
    directory: TestDir,
}

impl LoopbackCluster {
    /// Creates an empty cluster. `binary` runs its commands and, by default, its daemons.
    pub fn new(binary: impl Into<PathBuf>) -> Result<LoopbackCluster> {
        Ok(LoopbackCluster {
            daemons: Vec::new(),
            has_http: false,
            servers: Vec::new(),
            binary: binary.into(),
            directory: TestDir::new()?,
        })
    }

    /// Starts another daemon with further `config`, and waits until it lists the others.
    pub fn start(&mut self, config: &str) -> Result<()> {
        let index = self.daemons.len();
        self.launch(&self.binary.clone(), self.spec()?.with_config(config))?;
        self.daemons
            .iter()
            .try_for_each(|other| self.shows(index, "nodes", other.name()))
    }

    /// Returns the configuration of the next daemon, which joins the others and has no probes.
    pub fn spec(&self) -> Result<DaemonSpec> {
        let mut spec = DaemonSpec::loopback(format!("n{}", self.daemons.len()))?;
        spec.http = self.has_http.then(free_address).transpose()?;
        Ok(spec.joining(&self.daemons).without_probes())
    }

    /// Starts another daemon without waiting for it.
    pub fn launch(&mut self, binary: &Path, spec: DaemonSpec) -> Result<()> {
        let mut daemon = Daemon::start(binary, None, &self.directory, spec)?;
        daemon.set_cli(&self.binary);
        self.daemons.push(daemon);
        Ok(())
    }

    /// Waits until every daemon reports all daemons as alive.
    pub fn converge(&self) -> Result<()> {
        let alive = NodesQuery {
            state: Some(State::Alive),
            ..NodesQuery::default()
        };
        eventually("the cluster to converge", || {
            for daemon in &self.daemons {
                let nodes = daemon.client().call(&alive).with_context(|| daemon.log())?;
                ensure!(nodes.len() == self.daemons.len());
            }
            Ok(())
        })
    }

    /// Starts a server, and waits until it accepts connections.
    pub fn serve(&mut self, command: &mut Command, address: SocketAddr) -> Result<()> {
        let server = Process::spawn_group(command.stdout(Stdio::null()))?;
        self.servers.push(server);
        wait_for_listener(address)
    }

    /// Returns the cluster's directory.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the path of a file in that directory, as text for commands and configuration.
    pub fn path(&self, name: &str) -> String {
        self.directory().join(name).display().to_string()
    }

    /// Writes a file in that directory, and returns its path.
    pub fn write(&self, name: &str, text: &str) -> Result<String> {
        let path = self.path(name);
        std::fs::create_dir_all(Path::new(&path).parent().context("no parent")?)?;
        std::fs::write(&path, text)?;
        Ok(path)
    }

    /// Returns a `peermon` command for one daemon. `args` is split at every space.
    pub fn command(&self, node: usize, args: &str) -> Command {
        let mut command = self.daemons[node].command("");
        command.args(args.split(' '));
        command
    }

    /// Runs such a command, and returns its [`combined_output`].
    pub fn run(&self, node: usize, args: &str) -> Result<String> {
        combined_output(&mut self.command(node, args))
    }

    /// Runs a command with `--json`, and returns the first value that it prints.
    pub fn json(&self, node: usize, args: &str) -> Result<Value> {
        let text = self.run(node, &format!("{args} --json"))?;
        let mut values = serde_json::Deserializer::from_str(&text).into_iter();
        Ok(values.next().context("no output")??)
    }

    /// Repeats a command until its output contains `text`, ignoring alignment.
    #[track_caller]
    pub fn shows(&self, node: usize, args: &str, text: &str) -> Result<()> {
        eventually(args, || contains(&squeeze(&self.run(node, args)?), text))
    }

    /// Runs `peermon ARGS` in a shell in the cluster's directory. Returns standard output, or fails
    /// with standard error.
    pub fn shell(&self, node: usize, args: &str) -> Result<String> {
        let output = Command::new("sh")
            .args(["-c", &format!("\"$0\" {args}")])
            .arg(&self.binary)
            .env("PEERMON_API", self.daemons[node].socket())
            .current_dir(self.directory())
            .output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{errors}");
        Ok(String::from_utf8(output.stdout)?)
    }
}
