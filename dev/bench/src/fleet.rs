//! A cluster of real daemons on one machine.
//!
//! The daemons replay recorded traces, so that results reflect the protocol rather than contention
//! on `/proc`.

use crate::detection::{Detection, put_detections};
use crate::figures::{Figures, put_ages};
use crate::preflight::{self, Requirements};
use crate::process::{CpuSample, ProcessMonitor};
use crate::udp::UdpCounters;
use anyhow::{Context, Result, bail, ensure};
use peermon_api::{
    ConnectionExt, Event, GetStatus, Next, NodesQuery, State, Status, Subscription, WatchEvents,
};
use peermon_collector::replay::BUILTIN;
use peermon_testbed::{Daemon, DaemonSpec, LoopbackCluster, wait_for};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

/// The first of the daemons' consecutive UDP ports.
pub const PORT: u16 = 21000;
/// Time allowed for convergence when hundreds of daemons start at once.
const JOIN_TIMEOUT: Duration = Duration::from_secs(300);
/// Time between age samples. It does not divide the period, so all phases are sampled.
const AGE_SAMPLE_INTERVAL: Duration = Duration::from_millis(97);
/// Time allowed for all nodes to detect a crash, even on an overloaded machine.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// The resolution of detection times.
const EVENT_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Number of nodes killed. Detection time depends on the phase of the crash, so several are
/// averaged.
pub const CRASHES: usize = 3;
/// Time between crashes: long enough to repair the overlay, and not a multiple of the period.
pub const CRASH_INTERVAL: Duration = Duration::from_millis(3_370);

/// A cluster of real daemons on loopback.
#[derive(Debug)]
pub struct Fleet {
    cluster: LoopbackCluster,
    /// Seconds from the start of the last daemon to convergence.
    join_seconds: f64,
}

/// A daemon's counters and CPU usage at one point in time.
#[derive(Debug)]
struct Reading {
    status: Status,
    at: Instant,
    usage: CpuSample,
}

/// The resource use and traffic of one daemon.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// CPU usage as a fraction of one core.
    pub cpu: f64,
    /// Resident memory in bytes, including the executable.
    pub resident: f64,
    /// Bytes of heap and stacks.
    pub anonymous: f64,
    /// Wake-ups per second.
    pub wakeups: f64,
    /// Bytes sent per second, including 28 bytes of IP and UDP headers per datagram.
    pub bytes: f64,
    /// Datagrams sent per second.
    pub datagrams: f64,
    /// Mean encoded size of a row, without headers.
    pub row_bytes: f64,
    /// New rows per second.
    pub rows: f64,
    /// Rows received per new row.
    pub redundancy: f64,
}

/// Samples of the age of the data that daemons hold about their peers.
#[derive(Debug)]
pub struct Ages {
    /// The age in seconds for each sample of an alive peer.
    pub seconds: Vec<f64>,
    /// The number of samples in which a running peer was not reported as alive.
    pub false_positives: usize,
}

impl Fleet {
    /// Starts the daemons and blocks until the cluster converges.
    ///
    /// # Errors
    ///
    /// Fails if the machine lacks resources, a daemon does not start, or convergence times out.
    pub fn start(peermon: &Path, nodes: usize) -> Result<Fleet> {
        Fleet::start_configured(peermon, nodes, |_| String::new())
    }

    /// Like [`Fleet::start`]. `config` returns further configuration for the daemon at an index.
    ///
    /// # Errors
    ///
    /// See [`Fleet::start`].
    pub fn start_configured(
        peermon: &Path,
        nodes: usize,
        config: impl Fn(usize) -> String,
    ) -> Result<Fleet> {
        preflight::check(&requirements(nodes))?;

        let mut cluster = LoopbackCluster::new(peermon)?;
        for i in 0..nodes {
            let address = |i: usize| SocketAddr::from((Ipv4Addr::LOCALHOST, PORT + i as u16));
            // Two seeds share the join load.
            let spec = DaemonSpec::new(name(i), address(i))
                .with_seeds([0, 1].into_iter().filter(|s| *s != i).map(address))
                .with_config(&format!("log.level = \"warn\"\n{}", config(i)))
                .with_flags(["--replay".into(), trace(i)]);
            cluster.launch(peermon, spec)?;
        }

        let mut fleet = Fleet {
            cluster,
            join_seconds: 0.0,
        };
        fleet.join_seconds = wait_for("the cluster to converge", JOIN_TIMEOUT, || {
            fleet.check_converged()
        })?
        .as_secs_f64();
        Ok(fleet)
    }

    /// Returns the seconds from the start of the last daemon to convergence.
    pub fn join_seconds(&self) -> f64 {
        self.join_seconds
    }

    /// Returns the daemons.
    pub fn daemons(&self) -> &[Daemon] {
        &self.cluster.daemons
    }

    /// Checks that every daemon reports all daemons as alive.
    ///
    /// # Errors
    ///
    /// Describes the first daemon that does not.
    pub fn check_converged(&self) -> Result<(), String> {
        self.cluster.daemons.iter().try_for_each(|daemon| {
            let status = daemon
                .client()
                .call(&GetStatus {})
                .map_err(|e| format!("{}: {e}\n{}", daemon.name(), daemon.log()))?;
            let alive = status.nodes.get("alive").copied().unwrap_or(0);
            let nodes = self.cluster.daemons.len();
            if alive == nodes {
                Ok(())
            } else {
                Err(format!("{} sees {alive} of {nodes}", daemon.name()))
            }
        })
    }

    /// Measures each daemon for `duration`, making no API requests in between.
    ///
    /// # Errors
    ///
    /// Fails if a daemon exits or does not respond.
    pub fn cost(&self, duration: Duration) -> Result<Vec<Cost>> {
        costs(&self.cluster.daemons, duration)
    }

    /// Queries the daemons in turn for `duration` and collects the ages of their peers' rows.
    ///
    /// # Errors
    ///
    /// Fails if a daemon does not respond or has no row for an alive peer.
    pub fn ages(&self, duration: Duration) -> Result<Ages> {
        let mut ages = Ages {
            seconds: Vec::new(),
            false_positives: 0,
        };
        let start = Instant::now();
        let mut next = start;
        for daemon in self.cluster.daemons.iter().cycle() {
            if start.elapsed() >= duration {
                break;
            }

            let nodes = daemon.client().call(&NodesQuery::default())?;
            ages.false_positives += self.cluster.daemons.len().saturating_sub(nodes.len());
            for n in nodes.iter().filter(|n| !n.this) {
                if n.state == State::Alive {
                    let age = n.age_seconds.with_context(|| {
                        format!("{} has no vitals for {}", daemon.name(), n.name)
                    })?;
                    ages.seconds.push(age);
                } else {
                    ages.false_positives += 1;
                }
            }

            next += AGE_SAMPLE_INTERVAL;
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        Ok(ages)
    }

    /// Kills a daemon and blocks until all others report it as down.
    ///
    /// # Errors
    ///
    /// Fails if the daemon was not running or detection times out.
    pub fn crash(&mut self, index: usize) -> Result<Detection> {
        let mut victim = self.cluster.daemons.remove(index);
        let mut streams: Vec<_> = self
            .cluster
            .daemons
            .iter()
            .map(|daemon| Ok(daemon.client().subscribe(&WatchEvents {})?))
            .collect::<Result<_>>()?;
        let mut suspected = vec![None; streams.len()];
        let mut down = vec![None; streams.len()];

        let killed = Instant::now();
        victim.kill()?;
        while down.iter().any(Option::is_none) {
            let elapsed = killed.elapsed();
            if elapsed > DETECTION_TIMEOUT {
                let missing = down.iter().filter(|time| time.is_none()).count();
                bail!(
                    "{missing} of {} daemons did not detect within {:.0} s that {} is down",
                    down.len(),
                    elapsed.as_secs_f64(),
                    victim.name()
                );
            }

            for (i, stream) in streams.iter_mut().enumerate() {
                while let Some(state) =
                    next_state_change(stream, victim.name(), self.cluster.daemons[i].name())?
                {
                    let seconds = killed.elapsed().as_secs_f64();
                    match state {
                        State::Suspect => suspected[i].get_or_insert(seconds),
                        State::Down => down[i].get_or_insert(seconds),
                        State::Alive | State::Left | State::Off | State::Stale => continue,
                    };
                }
            }
            std::thread::sleep(EVENT_POLL_INTERVAL);
        }

        Ok(Detection {
            suspected: suspected.into_iter().flatten().collect(),
            down: down.into_iter().flatten().collect(),
        })
    }

    /// Measures cost, data age and crash detection, in that order.
    ///
    /// # Errors
    ///
    /// Fails if any of the measurements fails.
    pub fn figures(&mut self, duration: Duration) -> Result<Figures> {
        let datagrams = UdpCounters::now()?;
        let costs = self.cost(duration)?;
        let ages = self.ages(duration)?;

        let mut figures = Figures::default();
        figures.put("lost", UdpCounters::now()?.lost_since(&datagrams));
        figures.put("joined", self.join_seconds);
        let mean =
            |field: fn(&Cost) -> f64| costs.iter().map(field).sum::<f64>() / costs.len() as f64;
        figures.put("cpu", mean(|c| c.cpu));
        figures.put("memory", mean(|c| c.anonymous));
        figures.put("resident", mean(|c| c.resident));
        figures.put("sent.bytes", mean(|c| c.bytes));
        figures.put("sent.packets", mean(|c| c.datagrams));
        figures.put("row.bytes", mean(|c| c.row_bytes));
        figures.put("redundancy", mean(|c| c.redundancy));
        figures.put(
            "false_positives",
            ages.false_positives as f64 / (ages.seconds.len() + ages.false_positives).max(1) as f64,
        );
        put_ages(&mut figures, ages.seconds);

        let mut detections = Vec::new();
        for index in victims(self.cluster.daemons.len()) {
            detections.push(self.crash(index)?);
            std::thread::sleep(CRASH_INTERVAL);
        }
        put_detections(&mut figures, &detections);
        Ok(figures)
    }
}

/// Like [`Fleet::cost`], for any set of daemons.
///
/// # Errors
///
/// Fails if a daemon exits or does not respond.
pub fn costs(daemons: &[Daemon], duration: Duration) -> Result<Vec<Cost>> {
    let mut monitors: Vec<ProcessMonitor> = daemons
        .iter()
        .map(|daemon| {
            Ok(ProcessMonitor::new(
                daemon.pid().context("the daemon exited")?,
            ))
        })
        .collect::<Result<_>>()?;
    let mut start = Vec::new();
    for (daemon, monitor) in daemons.iter().zip(&mut monitors) {
        start.push(Reading {
            status: daemon.client().call(&GetStatus {})?,
            at: Instant::now(),
            usage: monitor.sample()?,
        });
    }

    std::thread::sleep(duration);
    let mut costs = Vec::new();
    for ((daemon, monitor), before) in daemons.iter().zip(&mut monitors).zip(&start) {
        let usage = monitor.sample()?;
        let memory = monitor.memory()?;
        let after = Reading {
            status: daemon.client().call(&GetStatus {})?,
            at: Instant::now(),
            usage,
        };
        costs.push(Cost::between(
            before,
            &after,
            memory.resident as f64,
            memory.anonymous as f64,
        )?);
    }
    Ok(costs)
}

/// Returns evenly spaced nodes to kill, excluding the seeds. Each index assumes that earlier
/// victims have been removed.
pub fn victims(nodes: usize) -> impl Iterator<Item = usize> {
    (0..CRASHES.min(nodes.saturating_sub(3)))
        .map(move |k| 2 + (nodes - 3 - k) * (k + 1) / (CRASHES + 1))
}

/// Returns the `--replay` argument for daemon `i`: a distinct combination of trace and offset.
pub fn trace(i: usize) -> String {
    let (trace, _) = BUILTIN[i % BUILTIN.len()];
    format!("{trace}@{}s", i / BUILTIN.len())
}

/// Returns the name of daemon `i`.
pub fn name(i: usize) -> String {
    format!("node-{i:03}")
}

/// Returns the resources needed, with headroom. A daemon uses 5 threads, 17 file descriptors, 8 MB,
/// and a few kB per peer.
fn requirements(nodes: usize) -> Requirements {
    let memory = (16 << 20) + (nodes as u64) * (8 << 10);
    Requirements {
        processes: nodes,
        threads: 8,
        files: 64,
        harness_files: 2,
        memory,
        port: PORT,
    }
}

/// Returns the next queued state change of `subject`, without blocking.
fn next_state_change(
    stream: &mut Subscription<WatchEvents>,
    subject: &str,
    observer: &str,
) -> Result<Option<State>> {
    loop {
        match stream.next_timeout(Duration::ZERO) {
            Ok(Next::Item(Event::Member { name, state, .. })) if name == subject => {
                return Ok(Some(state));
            }
            Ok(Next::Item(Event::Lost { count })) => {
                bail!("{count} events from {observer} were lost: this machine is overloaded")
            }
            Ok(Next::Item(_)) => {}
            Ok(Next::Timeout) => return Ok(None),
            Ok(Next::Closed) | Err(_) => bail!("the event stream of {observer} closed"),
        }
    }
}

impl Cost {
    fn between(before: &Reading, after: &Reading, resident: f64, anonymous: f64) -> Result<Cost> {
        let seconds = after.at.duration_since(before.at).as_secs_f64();
        let rate = |name| -> Result<f64> {
            Ok(
                (counter(&after.status, name)?.saturating_sub(counter(&before.status, name)?))
                    as f64
                    / seconds,
            )
        };
        let cost = before.usage.rates_until(&after.usage);
        let rows = rate("gossip.rows.new")?;
        ensure!(rows > 0.0, "a daemon received no new row in {seconds:.0} s");

        Ok(Cost {
            cpu: cost.cpu,
            resident,
            anonymous,
            wakeups: cost.wakeups,
            bytes: rate("gossip.tx.bytes")?,
            datagrams: rate("gossip.tx.datagrams")?,
            row_bytes: rate("gossip.rows.sent.bytes")? / rate("gossip.rows.sent")?,
            rows,
            redundancy: rate("gossip.rows.received")? / rows,
        })
    }
}

fn counter(status: &Status, name: &str) -> Result<u64> {
    status.counters.get(name).copied().with_context(|| {
        format!(
            "counter {name} is missing from the daemon's status: {:?}",
            status.counters.keys()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn victims_are_in_range_and_exclude_seeds() {
        for nodes in [2, 3, 4, 5, 6, 50, 300] {
            let mut remaining = nodes;
            let mut count = 0;
            for v in victims(nodes) {
                assert!((2..remaining).contains(&v), "{v} of {remaining} of {nodes}");
                remaining -= 1;
                count += 1;
            }
            assert_eq!(count, CRASHES.min(nodes.saturating_sub(3)), "{nodes}");
        }
    }

    #[test]
    fn every_daemon_replays_a_distinct_trace() {
        let all: std::collections::BTreeSet<String> = (0..300).map(trace).collect();
        assert_eq!(all.len(), 300);
    }
}
