//! Uses every feature through the stable daemons, with the functions in `workload.sh`.

use super::TICK;
use anyhow::{Context, Result, ensure};
use peermon_scenario::{Soak, node_name};
use peermon_testbed::{Host, Signal, report, wait_for};
use rustix::process::{Pid, kill_process};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The file in a daemon's directory that has the errors of its clients.
pub(crate) const LOG: &str = "clients.log";
/// The functions that run for the whole test, on each stable daemon.
const CLIENTS: [&str; 4] = ["mount", "follow", "subscribe", "alarms"];
const PAUSE: Duration = Duration::from_millis(300);
/// Time allowed for a feature to work when there is no fault.
const TIMEOUT: Duration = Duration::from_secs(90);
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/run/soak/workload.sh");

pub(super) struct Workload {
    nodes: Vec<Node>,
    checks: Vec<String>,
    clients: Vec<(String, Child)>,
    threads: Vec<JoinHandle<Vec<(String, bool)>>>,
    is_stopped: Arc<AtomicBool>,
}

impl Workload {
    /// Configures the cluster, starts the clients, and runs the checks in a loop.
    pub(super) fn start(hosts: &[Host], binary: &Path, directory: &Path) -> Result<Workload> {
        let nodes = Vec::from_iter((1..=Soak::STABLE).map(|node| Node {
            host: hosts[node - 1].clone(),
            binary: binary.into(),
            directory: directory.join(node_name(node)),
            cluster_size: hosts.len(),
        }));
        nodes[0].run(&["configure"])?;
        let checks = nodes[0].run(&["list_checks"])?;
        let mut workload = Workload {
            nodes,
            checks: checks.lines().map(String::from).collect(),
            clients: Vec::new(),
            threads: Vec::new(),
            is_stopped: Arc::default(),
        };

        for (index, node) in workload.nodes.iter().enumerate() {
            for client in CLIENTS {
                // `ip netns exec` would hide the mount in a new mount namespace.
                let mut command = node.command(Command::new("env"))?;
                let child = command.arg(format!("client_{client}")).spawn()?;
                let name = format!("{client} on node-{}", index + 1);
                workload.clients.push((name, child));
            }

            let node = node.clone();
            let mut checks = workload.checks.clone();
            let is_stopped = Arc::clone(&workload.is_stopped);
            checks.rotate_left(index * workload.checks.len() / Soak::STABLE);
            workload.threads.push(thread::spawn(move || {
                checks
                    .iter()
                    .cycle()
                    .take_while(|_| !is_stopped.load(Ordering::Relaxed))
                    .inspect(|_| thread::sleep(PAUSE))
                    // During a fault, an answer about this node and one other is enough.
                    .map(|check| (check.clone(), node.check(check, 2).is_ok()))
                    .collect()
            }));
        }
        Ok(workload)
    }

    pub(super) fn mount_pid(&self) -> u32 {
        self.clients[0].1.id()
    }

    pub(super) fn check_running(&mut self) -> Result<()> {
        for (name, child) in &mut self.clients {
            let status = child.try_wait()?;
            ensure!(status.is_none(), "{name} exited: {status:?}");
        }
        Ok(())
    }

    /// Ends the loop and prints its results. Returns the features that mostly failed in the loop, or
    /// that do not now work on all nodes.
    pub(super) fn finish(&mut self) -> Vec<String> {
        let mut counts: BTreeMap<_, _> = self.checks.iter().map(|c| (c.clone(), (0, 0))).collect();
        for (check, has_passed) in self.stop_loop() {
            let (passed, total) = counts.entry(check).or_default();
            *passed += usize::from(has_passed);
            *total += 1;
        }
        let cells: Vec<_> = counts
            .iter()
            .map(|(check, (passed, total))| format!("{:19}", format!("{check} {passed}/{total}")))
            .collect();
        report("checks that passed during the faults:");
        for row in cells.chunks(5) {
            report(format!("  {}", row.concat()).trim_end());
        }

        let mut failures: Vec<_> = counts
            .iter()
            .filter(|(_, (passed, total))| passed * 4 <= *total)
            .map(|(check, _)| format!("{check} passed in at most a quarter of its runs"))
            .collect();
        let shares = self.checks.chunks(self.checks.len().div_ceil(Soak::STABLE));
        let errors: Vec<_> = thread::scope(|scope| {
            let threads: Vec<_> = self
                .nodes
                .iter()
                .zip(shares)
                .map(|(node, checks)| scope.spawn(move || node.check_eventually(checks)))
                .collect();
            threads
                .into_iter()
                .flat_map(|thread| thread.join().expect("checks do not panic"))
                .collect()
        });
        let total = self.checks.len();
        let passed = total - errors.len();
        report(&format!(
            "checks that passed for all nodes afterwards: {passed}/{total}"
        ));
        failures.extend(errors);
        failures
    }

    /// Checks that the history of `node` is available after it was killed.
    pub(super) fn check_replicas(&self, node: usize) -> Result<()> {
        retry("replicated history", || {
            self.nodes[0].run(&["read_replicas", &node_name(node)])
        })
    }

    fn stop_loop(&mut self) -> Vec<(String, bool)> {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.threads
            .drain(..)
            .flat_map(|thread| thread.join().expect("checks do not panic"))
            .collect()
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.stop_loop();
        for (_, child) in &mut self.clients {
            // `peermon mount` unmounts on SIGTERM.
            if matches!(child.try_wait(), Ok(None)) {
                kill_process(Pid::from_child(child), Signal::TERM).ok();
                child.wait().ok();
            }
        }
    }
}

/// Runs functions against one daemon.
#[derive(Clone)]
struct Node {
    host: Host,
    binary: PathBuf,
    directory: PathBuf,
    cluster_size: usize,
}

impl Node {
    /// Returns an error for each check that does not come to pass for all nodes.
    fn check_eventually(&self, checks: &[String]) -> Vec<String> {
        checks
            .iter()
            .filter_map(|check| retry(check, || self.check(check, self.cluster_size)).err())
            .map(|error| error.to_string())
            .collect()
    }

    /// Runs a check that needs data about at least `nodes` nodes.
    fn check(&self, name: &str, nodes: usize) -> Result<String> {
        self.run(&[&format!("check_{name}"), &nodes.to_string()])
    }

    /// Runs a function on the daemon's host, and returns its output.
    fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut timeout = self.host.command("timeout");
        timeout.args(["--signal=KILL", "60"]);
        let output = self.command(timeout)?.args(arguments).output()?;
        ensure!(
            output.status.success(),
            "{arguments:?} failed ({}); see {}.{LOG}",
            output.status,
            self.directory.file_name().unwrap_or_default().display()
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Makes `wrapper` run the script.
    fn command(&self, mut wrapper: Command) -> Result<Command> {
        let path = self.directory.join(LOG);
        let log = File::options().create(true).append(true).open(path);
        wrapper
            .arg("bash")
            .arg(SCRIPT)
            .env("SOAK_NODES", self.cluster_size.to_string())
            .env("SOAK_STABLE", Soak::STABLE.to_string())
            .env("PEERMON", &self.binary)
            .env("PEERMON_API", self.directory.join("sock"))
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .stderr(log.context("opening the clients' log")?);
        Ok(wrapper)
    }
}

fn retry(description: &str, attempt: impl Fn() -> Result<String>) -> Result<()> {
    wait_for(description, TIMEOUT, || {
        let result = attempt().inspect_err(|_| thread::sleep(TICK));
        result.map(drop).map_err(|error| error.to_string())
    })?;
    Ok(())
}
