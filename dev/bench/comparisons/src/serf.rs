//! Benchmarks Debian's Serf (SWIM membership, no metrics). Events are read from the agents' logs,
//! so that polling adds no traffic.

use crate::network::Loopback;
use crate::timing::{DETECTION_TIMEOUT, JOIN_TIMEOUT, SETTLE};
use anyhow::{Context, Result, ensure};
use peermon_bench::detection::{Detection, put_detections};
use peermon_bench::figures::Figures;
use peermon_bench::fleet::{CRASH_INTERVAL, name, victims};
use peermon_bench::preflight::{self, Requirements};
use peermon_bench::process::{CpuSample, ProcessMonitor};
use peermon_bench::udp::UdpCounters;
use peermon_testbed::{TestDir, find_program, wait_for};
use std::fs::File;
use std::io::Read;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The name of the binary and of its Debian package.
pub(crate) const PROGRAM: &str = "serf";
/// The first of the agents' consecutive gossip ports (UDP and TCP).
const PORT: u16 = 23000;
/// The first of the agents' consecutive RPC ports, which are not used.
const RPC_PORT: u16 = 25000;
/// A 32-byte key in base64. Encryption is enabled to match peermon.
const KEY: &str = "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";
/// Time between reads of the logs.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Log prefixes for a member that joined, is suspected or has failed.
const JOINED: &str = "serf: EventMemberJoin: ";
const SUSPECTED: &str = "memberlist: Suspect ";
const FAILED: &str = "serf: EventMemberFailed: ";

/// A Serf process that is killed on drop.
struct Agent {
    name: String,
    child: Child,
    log: File,
    buffer: String,
    members: usize,
}

/// Measures a cluster.
pub(crate) fn run(nodes: usize, duration: Duration) -> Result<Figures> {
    preflight::check(&Requirements {
        processes: nodes,
        threads: 16,
        files: 64,
        harness_files: 2,
        memory: 48 << 20,
        port: PORT,
    })?;
    let program = find_program(PROGRAM)?;
    let directory = TestDir::new()?;
    let mut agents = (0..nodes)
        .map(|i| Agent::start(&program, directory.path(), i))
        .collect::<Result<Vec<_>>>()?;

    let mut figures = Figures::default();
    let joined = wait_for("the cluster to converge", JOIN_TIMEOUT, || {
        for a in &mut agents {
            a.follow(|_| ()).map_err(|e| format!("{e:#}"))?;
        }
        agents
            .iter()
            .find(|a| a.members < nodes)
            .map_or(Ok(()), |a| {
                Err(format!("{} sees {} of {nodes}", a.name, a.members))
            })
    })?;
    figures.put("joined", joined.as_secs_f64());
    std::thread::sleep(SETTLE);

    let mut monitors: Vec<ProcessMonitor> = agents
        .iter()
        .map(|a| ProcessMonitor::new(a.child.id()))
        .collect();
    let usage: Vec<CpuSample> = monitors
        .iter_mut()
        .map(ProcessMonitor::sample)
        .collect::<Result<_>>()?;
    let datagrams = UdpCounters::now()?;
    Loopback::measure(duration)?.put(&mut figures, nodes);
    figures.put("lost", UdpCounters::now()?.lost_since(&datagrams));

    let mut cpu = 0.0;
    let mut heap = 0.0;
    let mut resident = 0.0;
    for (monitor, before) in monitors.iter_mut().zip(&usage) {
        cpu += before.rates_until(&monitor.sample()?).cpu;
        let memory = monitor.memory()?;
        heap += memory.anonymous as f64;
        resident += memory.resident as f64;
    }
    for (key, sum) in [("cpu", cpu), ("memory", heap), ("resident", resident)] {
        figures.put(key, sum / nodes as f64);
    }

    let mut false_positives = 0;
    for a in &mut agents {
        a.follow(|_| ())?;
        false_positives += nodes.saturating_sub(a.members);
    }
    figures.put(
        "false_positives",
        false_positives as f64 / (nodes * (nodes - 1)) as f64,
    );

    let mut detections = Vec::new();
    for v in victims(nodes) {
        let victim = agents.remove(v);
        detections.push(crash(&mut agents, victim)?);
        std::thread::sleep(CRASH_INTERVAL);
    }
    put_detections(&mut figures, &detections);
    Ok(figures)
}

/// Kills an agent and waits until all others report it as failed.
fn crash(agents: &mut [Agent], victim: Agent) -> Result<Detection> {
    for a in agents.iter_mut() {
        a.follow(|_| ())?;
    }

    let victim_name = victim.name.clone();
    let killed = Instant::now();
    drop(victim);

    let mut times = vec![(None, None); agents.len()];
    while times.iter().any(|(_, failed)| failed.is_none()) {
        let since = killed.elapsed();
        ensure!(
            since < DETECTION_TIMEOUT,
            "not all agents detected within {} s that {victim_name} failed",
            DETECTION_TIMEOUT.as_secs()
        );
        for (agent, (suspected, failed)) in agents.iter_mut().zip(&mut times) {
            agent.follow(|line| {
                if reports(line, SUSPECTED, &victim_name) {
                    suspected.get_or_insert(killed.elapsed().as_secs_f64());
                } else if reports(line, FAILED, &victim_name) {
                    failed.get_or_insert(killed.elapsed().as_secs_f64());
                }
            })?;
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    let (suspected, down): (Vec<_>, Vec<_>) = times.into_iter().unzip();
    Ok(Detection {
        suspected: suspected.into_iter().flatten().collect(),
        down: down.into_iter().flatten().collect(),
    })
}

/// Returns `true` if a log line reports `event` for `member`.
fn reports(line: &str, event: &str, member: &str) -> bool {
    line.split_once(event)
        .is_some_and(|(_, rest)| rest.split(' ').next() == Some(member))
}

impl Agent {
    fn start(program: &Path, directory: &Path, i: usize) -> Result<Agent> {
        let name = name(i);
        let path = directory.join(format!("{name}.log"));
        let out = File::create(&path).with_context(|| format!("creating {}", path.display()))?;

        let address =
            |first: u16, i: usize| format!("{}:{}", Ipv4Addr::LOCALHOST, first + i as u16);
        let mut c = Command::new(program);
        c.arg("agent")
            .arg(format!("-node={name}"))
            .arg(format!("-bind={}", address(PORT, i)))
            .arg(format!("-rpc-addr={}", address(RPC_PORT, i)))
            .arg(format!("-encrypt={KEY}"))
            .args(["-log-level=info", "-retry-interval=1s"]);
        // Two seeds share the join load, as for peermon.
        for seed in [0, 1].into_iter().filter(|s| *s != i) {
            c.arg(format!("-retry-join={}", address(PORT, seed)));
        }

        c.stdin(Stdio::null())
            .stdout(out.try_clone().context("sharing the log")?)
            .stderr(out);
        let child = c
            .spawn()
            .with_context(|| format!("starting {}", program.display()))?;
        let log = File::open(&path).with_context(|| format!("opening {}", path.display()))?;
        Ok(Agent {
            name,
            child,
            log,
            buffer: String::new(),
            members: 0,
        })
    }

    /// Passes each new log line to `on_line` and updates the member count.
    fn follow(&mut self, mut on_line: impl FnMut(&str)) -> Result<()> {
        let mut bytes = Vec::new();
        self.log
            .read_to_end(&mut bytes)
            .with_context(|| format!("reading the log of {}", self.name))?;
        self.buffer.push_str(&String::from_utf8_lossy(&bytes));

        let end = self.buffer.rfind('\n').map_or(0, |at| at + 1);
        for line in self.buffer[..end].lines() {
            if line.contains(JOINED) {
                self.members += 1;
            } else if line.contains(FAILED) {
                self.members = self.members.saturating_sub(1);
            }
            on_line(line);
        }
        self.buffer.drain(..end);
        Ok(())
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // The process may already have exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_are_matched() {
        for (line, event, member, expected) in [
            (
                "    2024/05/01 12:00:00 [INFO] serf: EventMemberFailed: node-007 127.0.0.1",
                FAILED,
                "node-007",
                true,
            ),
            (
                "    2024/05/01 12:00:00 [INFO] serf: EventMemberFailed: node-007 127.0.0.1",
                FAILED,
                "node-00",
                false,
            ),
            (
                "    2024/05/01 12:00:00 [INFO] memberlist: Suspect node-007 has failed, no acks \
                 received",
                SUSPECTED,
                "node-007",
                true,
            ),
            (
                "    2024/05/01 12:00:00 [INFO] serf: EventMemberJoin: node-007 127.0.0.1",
                FAILED,
                "node-007",
                false,
            ),
        ] {
            assert_eq!(reports(line, event, member), expected, "{line}");
        }
    }
}
