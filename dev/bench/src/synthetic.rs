//! Serves the API of a large synthetic cluster, for timing commands and developing the UIs.

use crate::within;
use anyhow::{Context, Result, ensure};
use clap::Parser;
use peermon_agent::SnapshotService;
use peermon_api::{AlertList, Error, ListAlerts};
use peermon_http::{Backend, Config, Server};
use peermon_model::{
    Facts, Incarnation, MemberState, NodeEntry, NodeId, Record, Sequence, Snapshot, Value,
    ZoneName, vitals,
};
use peermon_sim::{Rng, Series};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Time between snapshots.
const REFRESH: Duration = Duration::from_millis(250);
const PERIOD: Duration = Duration::from_secs(1);
/// The latency goal for `peermon best`, including process startup.
const BEST_MS_MAX: f64 = 10.0;
/// A fixed seed makes the cluster reproducible.
const SEED: u64 = 1;

/// Serves a synthetic cluster that replays recorded load, until interrupted. Connect to it with
/// `peermon --api FILE` or PEERMON_API=FILE.
#[derive(Parser)]
pub(crate) struct Options {
    /// Cluster size, 1 to 20000
    #[arg(long, default_value_t = 2_200, value_parser = within(1..=20_000))]
    nodes: usize,
    /// API socket
    #[arg(long, default_value = "/tmp/peermon-table.sock")]
    socket: PathBuf,
    /// Also serve on this loopback address, without a token
    #[arg(long)]
    http: Option<SocketAddr>,
    /// Time this many runs of `peermon best` and exit
    #[arg(long, value_parser = within(1..=1_000_000))]
    time: Option<usize>,
    /// Binary to time
    #[arg(from_global)]
    peermon: PathBuf,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let machines = machines(options.nodes);
    let service =
        SnapshotService::new(machines[0].record.id).context("creating the snapshot service")?;
    service.publish(snapshot(&machines));

    let config = Config {
        unix: Some(options.socket.clone()),
        tcp: options.http.into_iter().collect(),
        ..Config::default()
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let router = Arc::new(peermon_runtime::Router::default());
    peermon_runtime::serve_table(&router, service.service());
    peermon_runtime::serve_problems(&router, service.service());
    router.call(&(), |(), _, _: ListAlerts| async {
        Ok::<_, Error>(AlertList::default())
    });
    let backend = Backend {
        memory: Default::default(),
        service: service.service(),
        endpoints: router,
        tokens: None,
        runtime: runtime.handle().clone(),
    };
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    let server = Server::start(config, backend)?;
    println!("{} nodes at {}", options.nodes, server.urls().join(" and "));

    if let Some(runs) = options.time {
        let result = std::thread::scope(|scope| {
            let timing = scope.spawn(|| time_best(&options.peermon, &options.socket, runs));
            while !timing.is_finished() {
                service.publish(snapshot(&machines));
                std::thread::sleep(REFRESH);
            }
            timing.join().expect("timing thread panicked")
        });
        server.stop();
        return result;
    }

    loop {
        std::thread::sleep(REFRESH);
        service.publish(snapshot(&machines));
    }
}

/// Runs `peermon best` repeatedly and prints the median and 99th percentile latency.
fn time_best(peermon: &Path, socket: &Path, runs: usize) -> Result<()> {
    let mut latencies = Vec::with_capacity(runs);
    for _ in 0..runs {
        let started = Instant::now();
        let status = Command::new(peermon)
            .arg("best")
            .env("PEERMON_API", socket)
            .stdout(Stdio::null())
            .status();
        let status = status.with_context(|| {
            format!("running {}: build it with `make build`", peermon.display())
        })?;
        latencies.push(started.elapsed().as_secs_f64() * 1e3);
        ensure!(
            status.success(),
            "{} best failed: {status}",
            peermon.display()
        );
    }

    latencies.sort_by(f64::total_cmp);
    let quantile =
        |q: f64| latencies[((latencies.len() as f64 * q) as usize).min(latencies.len() - 1)];
    let verdict = if quantile(0.5) < BEST_MS_MAX {
        "met"
    } else {
        "missed"
    };
    println!(
        "peermon best, {runs} runs: median {:.1} ms, p99 {:.1} ms; goal of {BEST_MS_MAX} ms \
         {verdict}",
        quantile(0.5),
        quantile(0.99)
    );
    Ok(())
}

/// A synthetic node and the trace that it replays.
struct Machine {
    record: Arc<Record>,
    series: &'static Series,
    offset: usize,
    /// The node's publication offset within the period.
    phase: Duration,
    /// Usage of the fullest file system, which the traces lack.
    fs_used: f64,
}

fn machines(n: usize) -> Vec<Machine> {
    let mut rng = Rng::new(SEED);
    let machines = (0..n).map(|i| {
        let threads = [4.0, 8.0, 16.0, 32.0, 64.0][rng.below(5)];
        let mut facts = Facts::default();
        let numbers = [
            ("cpu.threads", threads),
            ("cpu.cores", threads / 2.0),
            ("mem.total", threads * 4e9),
            ("swap.total", 8e9),
        ];
        numbers
            .iter()
            .for_each(|(name, v)| facts.put(name, None, Value::Number(*v)));
        for (name, text) in [
            ("os.name", "Debian GNU/Linux 13"),
            ("os.arch", "x86_64"),
            ("cpu.model", "Synthetic CPU"),
        ] {
            facts.put(name, None, Value::text(text));
        }

        let mut id = [0; 32];
        id[..8].copy_from_slice(&(i as u64).to_be_bytes());
        let [_, a, b, c] = (i as u32 + 1).to_be_bytes();
        let record = Record {
            id: NodeId(id),
            incarnation: Incarnation(1),
            sequence: Sequence(1),
            salt: [0; 16],
            name: format!("node{:04}", i + 1)
                .parse()
                .expect("valid node name"),
            zone: ZoneName::default(),
            addresses: vec![([10, a, b, c], 19_810).into()],
            period: PERIOD,
            budget: 0,
            left: false,
            listen_only: false,
            key_held: 1,
            facts,
            custom: Vec::new(),
            notices: Vec::new(),
            facts_dropped: 0,
            extensions: Default::default(),
        };

        let series = &Series::all()[rng.below(Series::all().len())];
        let offset = rng.below(series.rows.len());
        Machine {
            record: Arc::new(record),
            series,
            offset,
            phase: PERIOD.mul_f64(rng.next_f64()),
            fs_used: 0.1 + 0.75 * rng.next_f64(),
        }
    });
    machines.collect()
}

/// Returns a snapshot with the current row of every machine.
fn snapshot(machines: &[Machine]) -> Snapshot {
    let now = SnapshotService::now();
    let fullest = vitals::find("fs.used.max").expect("built-in vital");
    let nodes = machines.iter().map(|m| {
        let uptime = Duration::from_nanos(now.as_nanos()) + m.phase;
        let mut row = m.series.rows[(m.offset + uptime.as_secs() as usize) % m.series.rows.len()];
        row.put(fullest.slot, fullest.quantiser.encode(m.fs_used, None));
        NodeEntry {
            record: Arc::clone(&m.record),
            state: MemberState::Alive,
            vitals: row,
            period: PERIOD,
            age: Some(Duration::from_nanos(uptime.subsec_nanos().into())),
            avoided: None,
            previous: Default::default(),
            in_state: uptime,
            hidden: false,
            awaited: false,
            claimed: None,
        }
    });

    Snapshot {
        taken: now,
        me: machines[0].record.id,
        nodes: nodes.collect(),
        generation: 0,
        zones: Vec::new(),
        claims: Vec::new(),
        clock: Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_is_complete_fresh_and_sorted() {
        let snapshot = snapshot(&machines(300));
        assert_eq!(snapshot.nodes.len(), 300);
        assert!(
            snapshot
                .nodes
                .iter()
                .all(|n| n.age.is_some_and(|a| a < PERIOD)
                    && n.record.vital(&n.vitals, "load.1").is_some()
                    && n.record.vital(&n.vitals, "fs.used.max").is_some())
        );
        assert!(
            snapshot
                .nodes
                .windows(2)
                .all(|w| w[0].record.id < w[1].record.id)
        );
    }
}
