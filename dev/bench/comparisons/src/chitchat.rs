//! Benchmarks chitchat (Scuttlebutt reconciliation over UDP) with all nodes in one process.
//!
//! Each node publishes the same values as the peermon daemon with the same index.

use crate::network::Loopback;
use crate::records::Records;
use crate::timing::{DETECTION_TIMEOUT, JOIN_TIMEOUT, SETTLE};
use anyhow::{Context, Result, bail};
use chitchat::transport::UdpTransport;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, ProtocolVersion,
    Version, spawn_chitchat,
};
use peermon_bench::detection::{Detection, put_detections};
use peermon_bench::figures::{Figures, put_ages};
use peermon_bench::fleet::{CRASH_INTERVAL, name, victims};
use peermon_bench::preflight::{self, Requirements};
use peermon_bench::process::ProcessMonitor;
use peermon_bench::udp::UdpCounters;
use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The first of the nodes' consecutive UDP ports.
const PORT: u16 = 22000;
/// Time between publications.
const PERIOD: Duration = Duration::from_secs(1);
/// Phase offset between consecutive nodes, in periods. The golden ratio spreads them evenly.
const PHASE_STEP: f64 = 0.618_033_988_75;
/// Time between age samples, as for peermon. It does not divide the period, so all phases are
/// sampled.
const AGE_SAMPLE_INTERVAL: Duration = Duration::from_millis(97);
/// Polling interval while waiting for convergence or failure detection.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Publications remembered per node. This must exceed the largest lag of any peer.
const HISTORY: usize = 600;

/// The final version and sampling time of each publication, oldest first.
type History = Arc<Mutex<VecDeque<(Version, Instant)>>>;

/// A cluster in this process.
struct Cluster {
    nodes: Vec<ChitchatHandle>,
    ids: BTreeMap<ChitchatId, usize>,
    histories: Vec<History>,
}

/// Measures a cluster with the given gossip interval.
pub(crate) fn run(nodes: usize, interval: Duration, duration: Duration) -> Result<Figures> {
    preflight::check(&Requirements {
        processes: nodes,
        threads: 0,
        files: 2,
        harness_files: 1,
        memory: 4 << 20,
        port: PORT,
    })?;
    let mut monitor = ProcessMonitor::new(std::process::id());
    let before = monitor.memory()?.anonymous;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("starting threads")?;
    let mut figures = Figures::default();

    runtime.block_on(async {
        let mut cluster = Cluster::start(nodes, interval).await?;
        let started = Instant::now();
        while !cluster.is_converged().await {
            if started.elapsed() > JOIN_TIMEOUT {
                bail!(
                    "the cluster did not converge within {} s",
                    JOIN_TIMEOUT.as_secs()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        figures.put("joined", started.elapsed().as_secs_f64());
        tokio::time::sleep(SETTLE).await;

        // Measuring traffic sleeps, so it must not run on the nodes' worker threads.
        let datagrams = UdpCounters::now()?;
        let usage = monitor.sample()?;
        let sent = tokio::task::spawn_blocking(move || Loopback::measure(duration)).await??;
        figures.put(
            "cpu",
            usage.rates_until(&monitor.sample()?).cpu / nodes as f64,
        );
        figures.put(
            "memory",
            monitor.memory()?.anonymous.saturating_sub(before) as f64 / nodes as f64,
        );
        sent.put(&mut figures, nodes);
        let (ages, false_positives) = cluster.ages(duration).await;
        put_ages(&mut figures, ages);
        figures.put("false_positives", false_positives);
        figures.put("lost", UdpCounters::now()?.lost_since(&datagrams));

        let mut detections = Vec::new();
        for v in victims(nodes) {
            detections.push(cluster.crash(v).await?);
            tokio::time::sleep(CRASH_INTERVAL).await;
        }
        put_detections(&mut figures, &detections);
        Ok(())
    })?;
    Ok(figures)
}

impl Cluster {
    async fn start(nodes: usize, interval: Duration) -> Result<Cluster> {
        let mut cluster = Cluster {
            nodes: Vec::new(),
            ids: BTreeMap::new(),
            histories: Vec::new(),
        };
        let address = |i: usize| SocketAddr::from((Ipv4Addr::LOCALHOST, PORT + i as u16));
        for i in 0..nodes {
            let id = ChitchatId::new(name(i), 0, address(i));
            let config = ChitchatConfig {
                chitchat_id: id.clone(),
                cluster_id: "comparisons".into(),
                gossip_interval: interval,
                listen_addr: address(i),
                // Two seeds share the join load, as for peermon.
                seed_nodes: [0, 1]
                    .into_iter()
                    .filter(|s| *s != i)
                    .map(|s| address(s).to_string())
                    .collect(),
                failure_detector_config: FailureDetectorConfig::default(),
                marked_for_deletion_grace_period: Duration::from_secs(3600),
                catchup_callback: None,
                extra_liveness_predicate: None,
                // This version compresses digests.
                protocol_version: ProtocolVersion::V1,
            };

            let handle = spawn_chitchat(config, Vec::new(), &UdpTransport).await?;
            let history = History::default();
            let wait = PERIOD.mul_f64((i as f64 * PHASE_STEP).fract());
            tokio::spawn(publish(
                handle.chitchat(),
                Records::new(i)?,
                history.clone(),
                wait,
            ));
            cluster.ids.insert(id, i);
            cluster.nodes.push(handle);
            cluster.histories.push(history);
            // Stagger the gossip timers.
            tokio::time::sleep(interval / u32::try_from(nodes).unwrap_or(u32::MAX)).await;
        }
        Ok(cluster)
    }

    /// Returns `true` if every node has state from every node. Liveness is not required, because a
    /// large cluster always has some false positive.
    async fn is_converged(&self) -> bool {
        for node in &self.nodes {
            let known = |c: &mut Chitchat| {
                c.node_states()
                    .values()
                    .filter(|s| s.max_version() > 0)
                    .count()
            };
            if node.with_chitchat(known).await < self.nodes.len() {
                return false;
            }
        }
        true
    }

    /// Samples the nodes in turn. Returns the ages of their peers' data in seconds, and the
    /// fraction of samples in which a peer was wrongly considered dead.
    async fn ages(&self, duration: Duration) -> (Vec<f64>, f64) {
        let mut ages = Vec::new();
        let mut samples = 0;
        let mut false_positives = 0;
        let mut ticks = tokio::time::interval(AGE_SAMPLE_INTERVAL);
        let start = Instant::now();
        for (i, node) in self.nodes.iter().enumerate().cycle() {
            ticks.tick().await;
            let now = Instant::now();
            if now - start >= duration {
                break;
            }
            let (versions, alive): (Vec<(usize, Version)>, usize) = node
                .with_chitchat(|c| {
                    let states = c.node_states().iter();
                    let versions =
                        states.filter_map(|(id, s)| Some((*self.ids.get(id)?, s.max_version())));
                    (versions.collect(), c.live_nodes().count())
                })
                .await;

            samples += self.nodes.len() - 1;
            // `live_nodes` includes the node itself.
            false_positives += self.nodes.len().saturating_sub(alive);
            for (index, version) in versions.into_iter().filter(|(index, _)| *index != i) {
                ages.extend(
                    sample_time(&self.histories[index], version)
                        .map(|at| now.saturating_duration_since(at).as_secs_f64()),
                );
            }
        }
        (ages, false_positives as f64 / samples.max(1) as f64)
    }

    /// Aborts a node and waits until all others consider it dead. A retracted detection does not
    /// count.
    async fn crash(&mut self, index: usize) -> Result<Detection> {
        let victim = self.nodes.remove(index);
        let id = victim.chitchat_id().clone();
        let killed = Instant::now();
        victim.abort();

        let mut down = vec![None; self.nodes.len()];
        while down.iter().any(Option::is_none) {
            if killed.elapsed() > DETECTION_TIMEOUT {
                bail!(
                    "not all nodes detected the crash within {} s",
                    DETECTION_TIMEOUT.as_secs()
                );
            }
            for (node, when) in self.nodes.iter().zip(&mut down) {
                let dead = node
                    .with_chitchat(|c| c.dead_nodes().any(|d| *d == id))
                    .await;
                *when = dead.then(|| when.unwrap_or_else(|| killed.elapsed().as_secs_f64()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(Detection {
            suspected: Vec::new(),
            down: down.into_iter().flatten().collect(),
        })
    }
}

/// Publishes a node's values every period after an initial delay, until the process exits.
async fn publish(
    chitchat: Arc<tokio::sync::Mutex<Chitchat>>,
    mut records: Records,
    history: History,
    wait: Duration,
) {
    tokio::time::sleep(wait).await;
    let mut ticks = tokio::time::interval(PERIOD);
    loop {
        ticks.tick().await;
        let changes = records.changes();
        let at = Instant::now();
        let version = {
            let mut chitchat = chitchat.lock().await;
            let state = chitchat.self_node_state();
            for (key, value) in changes {
                state.set(key, value);
            }
            state.max_version()
        };

        let mut history = history.lock().unwrap_or_else(PoisonError::into_inner);
        history.push_back((version, at));
        while history.len() > HISTORY {
            history.pop_front();
        }
    }
}

/// Returns the sampling time of the newest publication that is complete at `version`.
fn sample_time(history: &History, version: Version) -> Option<Instant> {
    let history = history.lock().unwrap_or_else(PoisonError::into_inner);
    history
        .iter()
        .rev()
        .find(|(v, _)| *v <= version)
        .map(|(_, at)| *at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_time_uses_last_complete_publication() {
        let t = Instant::now();
        let at = |s| t + Duration::from_secs(s);
        let history = History::new(Mutex::new([(3, at(1)), (5, at(2)), (9, at(4))].into()));
        for (version, expected) in [
            (2, None),
            (3, Some(1)),
            (4, Some(1)),
            (5, Some(2)),
            (8, Some(2)),
            (9, Some(4)),
            (12, Some(4)),
        ] {
            assert_eq!(
                sample_time(&history, version),
                expected.map(at),
                "{version}"
            );
        }
    }

    #[test]
    fn small_cluster_converges_and_detects_crash() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()
            .expect("threads");
        runtime.block_on(async {
            let mut cluster = Cluster::start(5, Duration::from_millis(50))
                .await
                .expect("five nodes");
            while !cluster.is_converged().await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let (ages, false_positives) = cluster.ages(Duration::from_secs(1)).await;
            assert!((0.0..=1.0).contains(&false_positives), "{false_positives}");
            assert!(!ages.is_empty() && ages.iter().all(|a| *a >= 0.0));
            let crash = cluster.crash(2).await.expect("crash should be detected");
            assert_eq!(crash.down.len(), 4);
        });
    }
}
