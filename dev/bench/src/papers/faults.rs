//! Injects the faults that CoDeeN tests for, and times when another node's `best` avoids them.

use super::estimate::Estimate;
use super::{Options, Part};
use crate::rig;
use crate::table::Table;
use anyhow::{Context, Result};
use peermon_api::{BestQuery, ConnectionExt};
use peermon_sim::Rng;
use peermon_testbed::{
    Cluster, Daemon, DaemonSpec, Family, Host, Impairment, LoopbackCluster, Signal, WITHOUT_PROBES,
    on_host, wait_for,
};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use std::io::Write;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

pub(super) const PART: Part = Part {
    name: "faults",
    title: "CoDeeN: time until a faulty node is avoided",
    published: "the tests and their intervals, which the table gives.",
    needs_root: true,
    run,
};

const TRIALS: usize = 4;
/// Each fault has a node of its own. The other nodes stay healthy, and the last of them observes.
const NODES: usize = 10;
/// Those that run a command come first, so that they do not delay the observation of the others.
const FAULTS: [Fault; 5] = [
    Fault::BlockedPort,
    Fault::PacketLoss,
    Fault::Frozen,
    Fault::NoSockets,
    Fault::SilentDns,
];
/// The longest wait for a node to be avoided, or to be used again.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Time for a new daemon's probes to start, and for it to probe each peer.
const SETTLE: Duration = Duration::from_secs(15);
/// The time in which a node probes each of its peers. Faults start at a random point of it.
const PROBE_CYCLE: Duration = Duration::from_secs(NODES as u64 - 1);
/// The probes that CoDeeN lacks. They would report the problems of the machine that all nodes share.
const OTHER_PROBES: &str = r#""mount", "write", "fork", "limits", "ssh", "time", "kmsg", "space""#;
/// Too few for the 50 sockets of the probe, but enough for the daemon to keep running.
const FEW_FILES: u64 = 40;
const API_PORT: u16 = 19811;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    BlockedPort,
    PacketLoss,
    Frozen,
    NoSockets,
    SilentDns,
}

impl Fault {
    /// Returns the fault's name, and how CoDeeN finds it.
    fn describe(self) -> [&'static str; 2] {
        match self {
            Fault::BlockedPort => ["The HTTP port is blocked", "An HTTP fetch"],
            Fault::PacketLoss => [
                "80% of incoming packets are lost",
                "2 of the last 32 heartbeats unanswered",
            ],
            Fault::Frozen => [
                "The daemon hangs",
                "The last heartbeat unanswered; one peer gets one each second",
            ],
            Fault::NoSockets => [
                "No sockets are left",
                "Tested every 2 s; held against the node for about a minute",
            ],
            Fault::SilentDns => ["DNS does not answer", "A lookup takes over 5 s"],
        }
    }
}

/// The seconds from the start of each fault until it was avoided, and from its end until it was not.
#[derive(Default)]
struct Times {
    avoided: Vec<f64>,
    used_again: Vec<f64>,
}

fn run(options: &Options) -> Result<Table> {
    let trials = options.repetitions(TRIALS);
    let mut rng = Rng::new(1);
    let headers = ["Fault", "CoDeeN's test", "Avoided, s", "Used again, s"];
    let mut table = Table::new(&format!("Trials: {trials}."), &headers);

    let mut lab = Lab::start(&options.peermon)?;
    let mut times = FAULTS.map(|_| Times::default());
    for _ in 0..trials {
        thread::sleep(PROBE_CYCLE.mul_f64(rng.next_f64()));
        let avoided = lab.switch_faults(true)?;
        let used_again = lab.switch_faults(false)?;
        for (index, times) in times.iter_mut().enumerate() {
            times.avoided.push(avoided[index]);
            times.used_again.push(used_again[index]);
        }
    }
    drop(lab);
    for (fault, times) in FAULTS.into_iter().zip(times) {
        let mut row = Vec::from(fault.describe().map(String::from));
        row.extend([times.avoided, times.used_again].map(|t| Estimate::mean(t).to_string()));
        table.rows.push(row);
    }

    let avoided = (0..trials).map(|_| time_system_cpu(&options.peermon, &mut rng));
    table.rows.push(vec![
        "System CPU time is above 95%".into(),
        "Read every 30 s; the peak of 3 minutes counts".into(),
        Estimate::mean(avoided.collect::<Result<Vec<_>>>()?).to_string(),
        "Not measured".into(),
    ]);
    Ok(table)
}

/// Daemons in network namespaces. Each of [`FAULTS`] affects the node with the same index.
struct Lab {
    cluster: Cluster,
    is_dns_silent: Arc<AtomicBool>,
}

impl Lab {
    fn start(peermon: &Path) -> Result<Lab> {
        let mut lab = Lab {
            cluster: Cluster::without_daemons(&peermon.to_string_lossy(), NODES, Family::Both)?,
            is_dns_silent: Arc::default(),
        };
        for node in 0..NODES {
            lab.start_daemon(node)?;
        }

        thread::sleep(SETTLE);
        wait_for("all nodes to be healthy", TIMEOUT, || {
            let eligible = lab.cluster.eligible_nodes(NODES - 1)?;
            let is_complete = eligible.len() == NODES;
            is_complete.then_some(()).ok_or(format!("{eligible:?}"))
        })?;
        Ok(lab)
    }

    fn start_daemon(&mut self, node: usize) -> Result<()> {
        let mut spec = self.cluster.spec(node);
        spec.config = spec.config.replace(WITHOUT_PROBES, "");
        let fault = FAULTS.get(node).copied();

        if fault == Some(Fault::SilentDns) {
            serve_dns(&self.cluster.testbed.hosts()[node], &self.is_dns_silent)?;
            spec = spec.with_config(&format!("probes.without = [{OTHER_PROBES}]"));
        } else {
            spec = spec.with_config(&without_dns());
        }

        if fault == Some(Fault::BlockedPort) {
            // Peers fetch only from an API that listens on all addresses, and that needs a token.
            let token = self.cluster.directory.path().join("token");
            let mut private = std::fs::File::options();
            private.write(true).create_new(true).mode(0o600);
            writeln!(private.open(&token)?, "{}", "0123456789abcdef".repeat(2))?;
            spec = spec.with_config(&format!("api.token_file = '{}'", token.display()));
            spec.http = Some((Ipv4Addr::UNSPECIFIED, API_PORT).into());
        }
        self.cluster.add(spec)
    }

    /// Starts or ends all faults, and returns the seconds until `best` has reacted to each.
    fn switch_faults(&mut self, is_on: bool) -> Result<Vec<f64>> {
        let mut started = Vec::new();
        for (node, fault) in FAULTS.into_iter().enumerate() {
            self.switch(node, fault, is_on)?;
            started.push(Instant::now());
        }

        let daemons = &self.cluster.daemons;
        time_reactions(&daemons[NODES - 1], daemons, &started, is_on)
    }

    fn switch(&mut self, node: usize, fault: Fault, is_on: bool) -> Result<()> {
        let daemon = &mut self.cluster.daemons[node];
        match fault {
            Fault::BlockedPort => block_port(&self.cluster.testbed.hosts()[node], is_on),
            Fault::PacketLoss => {
                let impairment = Impairment {
                    loss_percent: if is_on { 80 } else { 0 },
                    ..Impairment::default()
                };
                self.cluster.testbed.impair(node, impairment)
            }
            Fault::Frozen => daemon.signal(if is_on { Signal::STOP } else { Signal::CONT }),
            Fault::NoSockets => limit_files(daemon, is_on.then_some(FEW_FILES)),
            Fault::SilentDns => {
                self.is_dns_silent.store(is_on, Ordering::Relaxed);
                Ok(())
            }
        }
    }
}

/// Returns the seconds until a node is avoided because its CPUs are busy in the kernel.
///
/// This fault affects all daemons of a machine for three minutes, so each trial has new ones.
fn time_system_cpu(peermon: &Path, rng: &mut Rng) -> Result<f64> {
    let mut cluster = LoopbackCluster::new(peermon)?;
    for name in ["faulty", "observer"] {
        let spec = DaemonSpec::loopback(name)?.joining(&cluster.daemons);
        cluster.launch(peermon, spec.with_config(&without_dns()))?;
    }
    cluster.converge()?;
    let observer = &cluster.daemons[1];
    time_reactions(observer, &cluster.daemons, &[Instant::now()], false)?;
    // The daemons sample once a second.
    thread::sleep(Duration::from_secs_f64(2.0 + rng.next_f64()));

    let mut dd = Command::new("dd");
    dd.args(["if=/dev/zero", "of=/dev/null", "bs=16M"]);
    let started = Instant::now();
    let _load = (0..thread::available_parallelism()?.get())
        .map(|_| rig::spawn(&mut dd))
        .collect::<Result<Vec<_>>>()?;
    Ok(time_reactions(observer, &cluster.daemons, &[started], true)?[0])
}

/// Waits until `observer` avoids the first few `nodes`, or no longer does, and returns the seconds
/// that each took since its time in `started`.
fn time_reactions(
    observer: &Daemon,
    nodes: &[Daemon],
    started: &[Instant],
    until_avoided: bool,
) -> Result<Vec<f64>> {
    let client = observer.client();
    let query = BestQuery {
        n: nodes.len(),
        explain: true,
        ..BestQuery::default()
    };
    let mut seconds = vec![None; started.len()];
    wait_for("`best` to react", TIMEOUT, || {
        let response = client.call(&query).map_err(|error| error.to_string())?;
        for ((node, started), seconds) in nodes.iter().zip(started).zip(&mut seconds) {
            let excluded = response.left_out.iter().find(|it| it.name == node.name());
            if seconds.is_none() && excluded.is_some() == until_avoided {
                *seconds = Some(started.elapsed().as_secs_f64());
                if let Some(excluded) = excluded {
                    eprintln!("{} is avoided: {}", node.name(), excluded.reason);
                }
            }
        }
        match seconds.iter().position(Option::is_none) {
            Some(index) => Err(format!("no change for {}", nodes[index].name())),
            None => Ok(()),
        }
    })?;
    Ok(seconds.into_iter().flatten().collect())
}

/// Returns the configuration of a node that has no name server.
fn without_dns() -> String {
    format!("probes.without = [\"resolver\", {OTHER_PROBES}]")
}

/// Gives `host` a name server that knows no names, which the probe accepts as working.
///
/// The server ends when `is_silent` is dropped.
fn serve_dns(host: &Host, is_silent: &Arc<AtomicBool>) -> Result<()> {
    /// The flags of a response with the code NXDOMAIN (RFC 1035, section 4.1.1).
    const NO_SUCH_NAME: [u8; 2] = [0x81, 0x83];

    host.set_nameservers(&[Ipv4Addr::LOCALHOST.into()])?;
    let socket = on_host(Some(host), || UdpSocket::bind((Ipv4Addr::LOCALHOST, 53)))??;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;

    let is_silent = Arc::downgrade(is_silent);
    thread::spawn(move || {
        let mut message = [0; 512];
        while let Some(is_silent) = is_silent.upgrade() {
            if let Ok((length, client)) = socket.recv_from(&mut message)
                && !is_silent.load(Ordering::Relaxed)
            {
                message[2..4].copy_from_slice(&NO_SUCH_NAME);
                socket.send_to(&message[..length], client).ok();
            }
        }
    });
    Ok(())
}

fn block_port(host: &Host, is_blocked: bool) -> Result<()> {
    let script = if is_blocked {
        format!(
            "add table inet api; add chain inet api in {{ type filter hook input priority 0; }}; \
             add rule inet api in iifname eth0 tcp dport {API_PORT} reject"
        )
    } else {
        "delete table inet api".into()
    };
    host.run(&["nft", &script]).map(drop)
}

/// Sets a daemon's limit on open files, or restores it with `None`.
fn limit_files(daemon: &Daemon, files: Option<u64>) -> Result<()> {
    let pid = daemon.pid().and_then(|id| Pid::from_raw(id.cast_signed()));
    let pid = pid.context("the daemon has stopped")?;
    let usual = getrlimit(Resource::Nofile);
    let limit = Rlimit {
        current: files.or(usual.current),
        ..usual
    };
    prlimit(Some(pid), Resource::Nofile, limit)?;
    Ok(())
}
