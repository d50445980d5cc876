use crate::Failure;
use crate::secret::random;
use peermon_api::{ConnectionExt, NodesQuery, State};
use peermon_client::{Client, Target};

use rustix::process::{Pid, Signal, kill_process};
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Number of nodes that publish real metrics.
const REAL_NODES: usize = 2;
/// The zone of the nodes that publish real metrics.
const LOCAL_SITE: Site = Site("geneva", 46.2, 6.1);
/// The zones of the other nodes, which take them in turn.
const REPLAY_SITES: [Site; 3] = [
    Site("tokyo", 35.7, 139.7),
    Site("chicago", 41.9, -87.6),
    Site("chicago", 41.9, -87.6),
];
/// In a demo with three nodes of its kind, this one has older network firmware.
const ODD_NODE: &str = "replay-busy-compute-3";
/// Grace period between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of log lines shown when a daemon exits early.
const LOG_LINES: usize = 12;

/// The name, latitude and longitude of an invented zone.
#[derive(Clone, Copy, Debug)]
struct Site(&'static str, f64, f64);

/// A daemon in the demo cluster.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) name: String,
    /// The trace to replay, or `None` for real metrics.
    pub(super) trace: Option<&'static str>,
    /// Address of the HTTP API.
    pub(super) http: SocketAddr,
    /// Path of the API socket.
    pub(super) socket: PathBuf,
    gossip: SocketAddr,
    log: PathBuf,
    child: Child,
    /// Set once the process has exited.
    status: Option<ExitStatus>,
}

/// Progress of a cluster that is still converging.
#[derive(Debug)]
pub(super) struct NotReady {
    /// Number of members that have metrics from all nodes.
    pub(super) converged: usize,
    /// The first problem found.
    pub(super) reason: String,
}

/// The demo's daemons and temporary directory. Both are cleaned up on drop.
#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) members: Vec<Member>,
    dir: PathBuf,
}

impl Cluster {
    /// Starts `n` daemons, using the first as the seed.
    pub(super) fn start(n: usize) -> Result<Cluster, Failure> {
        let dir = private_dir()?;
        let mut cluster = Cluster {
            members: Vec::new(),
            dir,
        };
        let keys = cluster.dir.join("cluster.keys");
        write_private(&keys, &random()?.map(|byte| format!("{byte:02x}")).concat())
            .map_err(|e| io_failure(&format!("write {}", keys.display()), &e))?;

        let ports = free_ports(n).map_err(|e| io_failure("find free loopback ports", &e))?;
        for (i, (gossip, http)) in ports.into_iter().enumerate() {
            let seed = cluster.members.first().map(|m: &Member| m.gossip);
            let member = start_member(&cluster.dir, &keys, i, gossip, http, seed)?;
            cluster.members.push(member);
        }
        Ok(cluster)
    }

    /// Checks that every node has metrics from every other node.
    pub(super) fn check_ready(&self) -> Result<(), NotReady> {
        let missing: Vec<String> = self
            .members
            .iter()
            .filter_map(|m| self.check_converged(m).err())
            .collect();
        let converged = self.members.len() - missing.len();
        missing
            .into_iter()
            .next()
            .map_or(Ok(()), |reason| Err(NotReady { converged, reason }))
    }

    fn check_converged(&self, member: &Member) -> Result<(), String> {
        let table = member.client().and_then(|c| c.call(&NodesQuery::default()));
        let table = table.map_err(|e| format!("{} is not responding: {e}", member.name))?;

        for other in &self.members {
            let node = table
                .iter()
                .find(|n| n.name == other.name && n.state == State::Alive);
            let node =
                node.ok_or_else(|| format!("{} does not see {}", member.name, other.name))?;
            if node.age_seconds.is_none()
                || !["load.1", "mem.available"]
                    .iter()
                    .all(|v| node.vitals.contains_key(*v))
            {
                return Err(format!(
                    "{} has no metrics from {}",
                    member.name, other.name
                ));
            }
        }
        Ok(())
    }

    /// Returns the name of a newly exited daemon and a message with its status and log tail.
    pub(super) fn poll_exited(&mut self) -> Option<(String, String)> {
        for member in self
            .members
            .iter_mut()
            .filter(|member| member.status.is_none())
        {
            if let Ok(Some(status)) = member.child.try_wait() {
                member.status = Some(status);
                let message = format!(
                    "{} exited ({status}). Last log lines:\n{}",
                    member.name,
                    tail(&member.log)
                );
                return Some((member.name.clone(), message));
            }
        }
        None
    }

    /// Stops all daemons and removes their files.
    pub(super) fn stop(mut self) -> Result<(), Failure> {
        self.terminate_all();
        std::fs::remove_dir_all(&self.dir)
            .map_err(|e| io_failure(&format!("remove {}", self.dir.display()), &e))
    }

    fn terminate_all(&mut self) {
        for m in self.members.iter().filter(|m| m.is_running()) {
            // This fails only if the process has already exited.
            kill_process(Pid::from_child(&m.child), Signal::TERM).ok();
        }

        let deadline = Instant::now() + STOP_TIMEOUT;
        for m in self.members.iter_mut().filter(|m| m.is_running()) {
            while matches!(m.child.try_wait(), Ok(None)) && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(10));
            }
            // This has no effect if the daemon exited in time.
            m.child.kill().ok();
            m.status = m.child.wait().ok();
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.terminate_all();
        // `stop` may have removed the directory already.
        std::fs::remove_dir_all(&self.dir).ok();
    }
}

impl Member {
    /// Returns a client for the daemon's socket.
    pub(super) fn client(&self) -> Result<Client, peermon_api::Error> {
        Client::new(Target::Unix(self.socket.clone()), None)
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Describes the daemon for `--json` output.
    pub(super) fn to_json(&self) -> serde_json::Value {
        serde_json::json!({
            "name": self.name,
            "replays": self.trace,
            "http": format!("http://{}", self.http),
            "socket": self.socket,
            "pid": self.pid(),
        })
    }

    /// Returns `true` until the daemon's exit has been observed.
    pub(super) fn is_running(&self) -> bool {
        self.status.is_none()
    }
}

fn start_member(
    dir: &Path,
    keys: &Path,
    i: usize,
    gossip: SocketAddr,
    http: SocketAddr,
    seed: Option<SocketAddr>,
) -> Result<Member, Failure> {
    let (name, trace, site) = identity(i);
    let home = dir.join(&name);
    let socket = home.join("sock");
    let log = home.join("log");
    DirBuilder::new()
        .mode(0o700)
        .create(&home)
        .map_err(|e| io_failure(&format!("create {}", home.display()), &e))?;
    let log_file =
        File::create(&log).map_err(|e| io_failure(&format!("create {}", log.display()), &e))?;
    let errors = log_file
        .try_clone()
        .map_err(|e| io_failure(&format!("open {}", log.display()), &e))?;
    let config = home.join("peermon.toml");
    write_private(&config, &configuration(trace, site))
        .map_err(|e| io_failure(&format!("write {}", config.display()), &e))?;

    if let Some(trace) = trace {
        let state = home.join("state");
        let created = DirBuilder::new().mode(0o700).create(&state);
        created.map_err(|e| io_failure(&format!("create {}", state.display()), &e))?;
        super::history::write(&state.join("history"), &name, trace)?;
    }

    let exe =
        std::env::current_exe().map_err(|e| io_failure("locate the peermon executable", &e))?;
    let mut command = Command::new(&exe);
    for (variable, _) in
        std::env::vars_os().filter(|(n, _)| n.to_string_lossy().starts_with("PEERMON_"))
    {
        // Probes inspect the real host, so the caller may need to disable some.
        if variable != "PEERMON_PROBES_WITHOUT" {
            command.env_remove(variable);
        }
    }

    command.arg("daemon").args([
        "--name",
        &name,
        "--listen",
        &gossip.to_string(),
        "--http",
        &http.to_string(),
    ]);
    command
        .arg("--socket")
        .arg(&socket)
        .arg("--state-dir")
        .arg(home.join("state"));
    command
        .arg("--cluster-key-file")
        .arg(keys)
        .arg("--config")
        .arg(&config);
    command.args(["--with-parent", &std::process::id().to_string()]);
    if let Some(seed) = seed {
        command.args(["--join", &seed.to_string()]);
    }
    if let Some(trace) = trace {
        let path = home.join(format!("{trace}.trace"));
        let mut text = super::workloads::trace(trace);
        if name == ODD_NODE {
            text = text.replace("firmware 16.35.3502", "firmware 16.27.2008");
        }
        write_private(&path, &text)
            .map_err(|e| io_failure(&format!("write {}", path.display()), &e))?;
        command.arg("--replay").arg(path);
    }

    // Use a separate process group so that Ctrl-C reaches only the parent, which then cleans up.
    command
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(log_file)
        .stderr(errors);
    let child = command
        .spawn()
        .map_err(|e| io_failure(&format!("start {}", exe.display()), &e))?;
    Ok(Member {
        name,
        trace,
        http,
        socket,
        gossip,
        log,
        child,
        status: None,
    })
}

/// Returns the name, trace and zone of the `i`th node.
fn identity(i: usize) -> (String, Option<&'static str>, Site) {
    let Some(replay) = i.checked_sub(REAL_NODES) else {
        return (format!("here-{}", i + 1), None, LOCAL_SITE);
    };
    let traces = peermon_collector::replay::BUILTIN;
    let trace = traces[replay % traces.len()].0;
    let name = match replay / traces.len() {
        0 => format!("replay-{trace}"),
        round => format!("replay-{trace}-{}", round + 1),
    };
    (name, Some(trace), REPLAY_SITES[replay % REPLAY_SITES.len()])
}

/// Returns a node's configuration file, which keeps the demo isolated from the local network.
fn configuration(trace: Option<&str>, Site(zone, latitude, longitude): Site) -> String {
    let values = if trace.is_some() { "replayed" } else { "real" };
    let ephemeral = if trace == Some("idle-desktop") {
        "ephemeral = \"true\""
    } else {
        ""
    };
    format!(
        r#"zone = "{zone}"
discovery.enabled = false

[labels]
values = "{values}"
latitude = "{latitude}"
longitude = "{longitude}"
{ephemeral}
"#
    )
}

fn io_failure(action: &str, e: &io::Error) -> Failure {
    Failure::new(format!("the demo cannot {action}: {e}"))
}

/// Creates a temporary directory with mode 0700.
fn private_dir() -> Result<PathBuf, Failure> {
    let [a, b, c, ..] = random()?;
    let dir = std::env::temp_dir().join(format!(
        "peermon-demo-{}-{a:02x}{b:02x}{c:02x}",
        std::process::id()
    ));
    DirBuilder::new().mode(0o700).create(&dir).map_err(|e| {
        Failure::new(format!(
            "the demo cannot create {}: {e}; set TMPDIR to a writable directory",
            dir.display()
        ))
    })?;
    Ok(dir)
}

pub(super) fn write_private(path: &Path, text: &str) -> io::Result<()> {
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?
        .write_all(text.as_bytes())
}

/// Returns `n` pairs of free UDP and TCP addresses. Binding them all at once keeps them distinct.
fn free_ports(n: usize) -> io::Result<Vec<(SocketAddr, SocketAddr)>> {
    let any = (Ipv4Addr::LOCALHOST, 0);
    let sockets: Vec<_> = (0..n)
        .map(|_| Ok((UdpSocket::bind(any)?, TcpListener::bind(any)?)))
        .collect::<io::Result<_>>()?;
    sockets
        .iter()
        .map(|(udp, tcp)| Ok((udp.local_addr()?, tcp.local_addr()?)))
        .collect()
}

/// Returns the last [`LOG_LINES`] lines of a log, indented.
fn tail(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    let shown = &lines[lines.len().saturating_sub(LOG_LINES)..];
    if shown.is_empty() {
        "  (empty)".to_string()
    } else {
        shown
            .iter()
            .map(|l| format!("  {l}\n"))
            .collect::<String>()
            .trim_end()
            .to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_are_distinct() {
        let mut ports: Vec<_> = free_ports(20)
            .expect("loopback has ports")
            .into_iter()
            .map(|(u, _)| u.port())
            .collect();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 20);
    }

    #[test]
    fn tail_returns_the_last_lines() {
        let dir = private_dir().expect("a temporary directory");
        let log = dir.join("log");
        assert_eq!(tail(&log), "  (empty)");
        std::fs::write(
            &log,
            (0..50).map(|i| format!("line {i}\n")).collect::<String>(),
        )
        .expect("written");
        assert!(tail(&log).starts_with("  line 38\n") && tail(&log).ends_with("  line 49"));
        std::fs::remove_dir_all(dir).expect("removed");
    }
}
