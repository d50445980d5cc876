//! Starts, stops and invites real daemons.

use super::soak_setup::Setup;
use crate::api::Api;
use crate::http::Endpoint;
use anyhow::{Context, Result, anyhow, ensure};
use parking_lot::{Mutex, MutexGuard};
use peermon_scenario::random::Random;
use peermon_scenario::{NodeFault, Scenario, node_name};
use peermon_testbed::{Daemon, DaemonSpec, Host, PORT, Signal, TestDir, stdout, wait_for};
use std::fs::{DirBuilder, File};
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

const HTTP: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 19811);
/// The time for a daemon to start on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The daemons of a scenario. Each is killed on drop, or when the thread that started it ends.
pub(super) struct Daemons<'a> {
    scenario: &'a Scenario,
    binary: &'a Path,
    hosts: &'a [Host],
    directory: &'a TestDir,
    soak: Option<&'a Setup<'a>>,
    nodes: Vec<Mutex<Node>>,
}

#[derive(Default)]
struct Node {
    daemon: Option<Daemon>,
    starts: u64,
    phase: Phase,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Phase {
    #[default]
    Stopped,
    Starting,
    Ready,
}

impl<'a> Daemons<'a> {
    /// Installs the nodes that exist at the start on the first `hosts`, and lets node 1 invite the
    /// others.
    pub(super) fn form(
        scenario: &'a Scenario,
        binary: &'a Path,
        hosts: &'a [Host],
        directory: &'a TestDir,
        soak: Option<&'a Setup<'a>>,
    ) -> Result<Daemons<'a>> {
        let daemons = Daemons {
            scenario,
            binary,
            hosts,
            directory,
            soak,
            nodes: scenario.all_nodes().map(|_| Mutex::default()).collect(),
        };
        let mut founders = Vec::from_iter(scenario.all_nodes());
        founders.retain(|node| !scenario.has_fault(*node, NodeFault::Join, 0));
        for &node in &founders {
            daemons.install(node)?;
            daemons.wait_until_ready(node)?;
            if node > 1 {
                daemons.join(node, 1, 0)?;
            }
        }

        daemons.wait_until_converged(&founders)?;
        Ok(daemons)
    }

    /// Waits until each of `nodes` sees exactly those as running.
    pub(super) fn wait_until_converged(&self, nodes: &[usize]) -> Result<()> {
        let mut names = Vec::from_iter(nodes.iter().copied().map(node_name));
        names.sort();
        for &node in nodes {
            self.node(node).daemon()?.sees(&names.join(" "))?;
        }
        Ok(())
    }

    /// Starts a daemon with an empty state directory, as a cluster of its own. Does not wait for it.
    pub(super) fn install(&self, node: usize) -> Result<()> {
        let mut machine = self.node(node);
        if let Some(old) = machine.daemon.take() {
            std::fs::remove_dir_all(old.state_dir())?;
        }
        machine.starts += 1;
        machine.phase = Phase::Starting;

        // Work is assigned by node ID. A simulated daemon makes its key from the same bytes.
        let mut random = Random::of_process(self.scenario.seed, node, machine.starts);
        let key = String::from_iter((0..32).map(|_| format!("{:02x}", random.integer(0..=255))));
        let state = self.directory.path().join(node_name(node)).join("state");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&state)?;
        write_private(&state.join("node.key"), &key)?;

        let host = &self.hosts[node - 1];
        let mut spec = DaemonSpec::new(node_name(node), SocketAddr::new(host.address(), PORT))
            .with_http(HTTP)
            .without_probes()
            .with_config(&format!(
                "sources.directories = [{:?}]",
                self.directory.path()
            ))
            .with_flags(["--realtime=off".into()]);
        if self.scenario.ephemeral.contains(&node) {
            spec = spec.with_config("labels.ephemeral = \"true\"");
        }
        if let Some(soak) = self.soak {
            spec = soak.extend(node, spec);
        }
        spec.creates_key = true;
        let environment = wrong_clock(self.scenario.clock_error(node, 0))?;
        let daemon =
            Daemon::start_with_env(self.binary, Some(host), self.directory, spec, environment)?;
        machine.daemon = Some(daemon);
        Ok(())
    }

    /// Starts a daemon with the files that it had, without waiting for it. One that is still
    /// shutting down is killed first, as in the simulator.
    pub(super) fn start(&self, node: usize) -> Result<()> {
        let mut machine = self.node(node);
        machine.starts += 1;
        machine.phase = Phase::Starting;

        let daemon = machine.daemon()?;
        let status = daemon.try_wait()?;
        if daemon.pid().is_some() {
            daemon.kill()?;
        }
        daemon.restart()?;
        ensure!(
            status.is_none_or(|status| status.success()),
            "it had shut down with {status:?}"
        );
        Ok(())
    }

    /// Waits until a daemon that is starting answers, or is stopped again.
    pub(super) fn wait_until_ready(&self, node: usize) -> Result<()> {
        wait_for("a daemon to start", START_TIMEOUT, || {
            let answers = self.api(node).is_ready();
            let mut machine = self.node(node);
            match machine.phase {
                Phase::Starting if answers => machine.phase = Phase::Ready,
                Phase::Starting => return Err(machine.log()),
                Phase::Stopped | Phase::Ready => {}
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Lets the administrator node `via` invite `node`, and waits until that has joined.
    pub(super) fn join(&self, node: usize, via: usize, time: u32) -> Result<()> {
        let mut invite = vec!["invite"];
        invite.extend(
            self.scenario
                .is_administrator(node, time)
                .then_some("--admin"),
        );
        let token = self.run(via, &invite)?;
        self.run(node, &["join", token.trim(), "--timeout=60s"])
            .map(drop)
    }

    /// Tells a daemon to stop, without waiting for it.
    pub(super) fn shut_down(&self, node: usize) -> Result<()> {
        self.node(node).phase = Phase::Stopped;
        self.signal(node, Signal::TERM)
    }

    pub(super) fn kill(&self, node: usize) -> Result<()> {
        let mut machine = self.node(node);
        machine.phase = Phase::Stopped;
        machine.daemon()?.kill()
    }

    pub(super) fn signal(&self, node: usize, signal: Signal) -> Result<()> {
        self.node(node).daemon()?.signal(signal)
    }

    pub(super) fn is_ready(&self, node: usize) -> bool {
        self.node(node).phase == Phase::Ready
    }

    pub(super) fn api(&self, node: usize) -> Api {
        Api::peermon(self.endpoint(node))
    }

    pub(super) fn pid(&self, node: usize) -> Option<u32> {
        self.node(node).daemon.as_ref()?.pid()
    }

    pub(super) fn endpoint(&self, node: usize) -> Endpoint {
        Endpoint {
            host: Some(self.hosts[node - 1].clone()),
            address: HTTP,
        }
    }

    /// Runs a command against `node`, and returns its standard output.
    pub(super) fn run(&self, node: usize, arguments: &[&str]) -> Result<String> {
        let mut command = self.node(node).daemon()?.command("");
        command.envs(wrong_clock(self.scenario.clock_error(node, 0))?);
        stdout(command.args(arguments))
    }

    /// Returns the lines about panics in the logs, because a daemon can survive one.
    pub(super) fn panics(&self) -> Vec<String> {
        let mut panics = Vec::new();
        for node in self.scenario.all_nodes() {
            let log = self.node(node).log();
            let lines = log.lines().filter(|line| line.contains("panic"));
            panics.extend(lines.map(|line| format!("node {node} logged: {line}")));
        }
        panics
    }

    fn node(&self, node: usize) -> MutexGuard<'_, Node> {
        self.nodes[node - 1].lock()
    }
}

impl Node {
    fn daemon(&mut self) -> Result<&mut Daemon> {
        self.daemon.as_mut().context("the node is not installed")
    }

    fn log(&self) -> String {
        self.daemon.as_ref().map(Daemon::log).unwrap_or_default()
    }
}

/// Returns the environment in which a program's wall clock is `ahead` by that many seconds.
fn wrong_clock(ahead: i32) -> Result<Vec<(String, String)>> {
    if ahead == 0 {
        return Ok(Vec::new());
    }

    let directories = std::fs::read_dir("/usr/lib")?.flatten();
    let mut candidates = directories.map(|entry| entry.path().join("faketime/libfaketimeMT.so.1"));
    let library = candidates.find(|path| path.exists());
    let library =
        library.ok_or_else(|| anyhow!("libfaketime not found: apt-get install faketime"))?;
    Ok(vec![
        ("LD_PRELOAD".into(), library.to_string_lossy().into_owned()),
        ("FAKETIME".into(), format!("{ahead:+}")),
        ("FAKETIME_DONT_FAKE_MONOTONIC".into(), "1".into()),
        // A killed process would leave its shared memory behind.
        ("FAKETIME_DISABLE_SHM".into(), "1".into()),
        ("NO_FAKE_STAT".into(), "1".into()),
    ])
}

fn write_private(path: &Path, text: &str) -> Result<()> {
    let mut options = File::options();
    let mut file = options
        .create_new(true)
        .write(true)
        .mode(0o600)
        .open(path)?;
    Ok(file.write_all(text.as_bytes())?)
}
