//! Measures one aggregation over a day on many daemons, and calculates its cost for more.

use super::samples::{self, INTERVAL};
use super::{DAY, DAY_STEP, Options, median, verdict, wait_until_idle, with_cpu_seconds};
use anyhow::{Context, Result, ensure};
use peermon_api::ConnectionExt;
use peermon_api::archive::{RawSeries, RecorderId};
use peermon_api::query::{Evaluate, Evaluation};
use peermon_bench::fleet::{self, Fleet};
use peermon_bench::table::Table;
use peermon_model::{Kind, SeriesKey, Timestamp, Unit, units};
use peermon_sim::Rng;
use peermon_testbed::{Daemon, TestDir};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const QUERY: &str = "sum(rate(node_cpu_seconds_total[5m]))";
const MODES: [&str; 8] = [
    "user", "system", "nice", "iowait", "irq", "softirq", "steal", "idle",
];
/// The kernel counts CPU time in hundredths of a second.
const TICKS_PER_SECOND: usize = 100;
const TARGET_SECONDS: f64 = 1.0;
/// Allows for the compression of sums of different sizes.
const TRAFFIC_TOLERANCE: f64 = 1.1;
/// The numbers of nodes and zones for which the cost is calculated.
const LARGER_CLUSTERS: [(usize, usize); 2] = [(2_000, 1), (100_000, 50)];

/// The cost of one query.
struct Measurement {
    cpus: usize,
    /// The time of the first query, which also opens the connections.
    first_seconds: f64,
    seconds: f64,
    /// The TCP payload that the asking node exchanges with each other node.
    bytes_per_node: f64,
    /// The CPU time in which a node evaluates its part.
    evaluation_seconds: f64,
    /// The CPU time in which the asking node requests and combines one node's result.
    combination_seconds: f64,
}

pub(super) fn run(options: &Options) -> Result<()> {
    let measurements = options.cpus.iter().map(|&cpus| measure(options, cpus));
    let measurements = measurements.collect::<Result<Vec<_>>>()?;
    print_measurements(options.nodes, &measurements);
    print_calculation(measurements.last().context("no number of CPUs")?);
    Ok(())
}

fn measure(options: &Options, cpus: usize) -> Result<Measurement> {
    let directory = TestDir::new()?;
    let store = |index| directory.path().join(fleet::name(index));
    let end = samples::query_end();
    fill_stores(options.nodes, |index| fill(&store(index), index, cpus, end))?;

    // Replicas would copy the generated day during the measurement.
    let fleet = Fleet::start_configured(&options.peermon, options.nodes, |index| {
        let store = store(index);
        format!("history.replicate = false\nhistory.directory = {store:?}\n")
    })?;
    let pids = fleet.daemons().iter().map(Daemon::pid);
    let pids = pids
        .collect::<Option<Vec<_>>>()
        .context("a daemon exited")?;
    wait_until_idle(&pids)?;

    let client = fleet.daemons()[0].client();
    let request = Evaluate {
        query: QUERY.into(),
        from: Some(Timestamp::from_seconds((end - DAY) as f64)),
        to: Some(Timestamp::from_seconds(end as f64)),
        step: Some(DAY_STEP as f64),
        ..Evaluate::default()
    };
    let ask = || -> Result<f64> {
        let started = Instant::now();
        let evaluation = client.call(&request)?;
        let seconds = started.elapsed().as_secs_f64();
        check(&evaluation, options.nodes * cpus)?;
        Ok(seconds)
    };
    let first_seconds = ask()?;

    let before = traffic(pids[0])?;
    let repeat = || (0..options.repeats).map(|_| ask()).collect();
    let (durations, busy): (Vec<f64>, _) = with_cpu_seconds(&pids, repeat)?;
    let transferred = |(socket, bytes)| bytes - before.get(&socket).unwrap_or(&0.0);
    let bytes: f64 = traffic(pids[0])?.into_iter().map(transferred).sum();

    // Gossip and collection continue during the queries, and are subtracted.
    let ((), idle) = with_cpu_seconds(&pids, || {
        std::thread::sleep(Duration::from_secs_f64(durations.iter().sum()));
        Ok(())
    })?;
    let repeats = options.repeats as f64;
    let others = (options.nodes - 1) as f64;
    let cost = |index: usize| (busy[index] - idle[index]) / repeats;
    let evaluation_seconds = (1..options.nodes).map(cost).sum::<f64>() / others;
    Ok(Measurement {
        cpus,
        first_seconds,
        seconds: median(durations),
        bytes_per_node: bytes / repeats / others,
        evaluation_seconds: evaluation_seconds.max(0.0),
        combination_seconds: (cost(0) - evaluation_seconds).max(0.0) / others,
    })
}

/// Calls `fill` for the index of each node, on all cores.
fn fill_stores(nodes: usize, fill: impl Fn(usize) -> Result<()> + Sync) -> Result<()> {
    let threads = std::thread::available_parallelism()?.get();
    let fill = &fill;
    std::thread::scope(|scope| {
        let spawn = |first| scope.spawn(move || (first..nodes).step_by(threads).try_for_each(fill));
        let workers: Vec<_> = (0..threads).map(spawn).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().expect("filling does not panic"))
    })
}

/// Writes a day in which the modes of each CPU add up to the elapsed time.
fn fill(store: &Path, index: usize, cpus: usize, end: i64) -> Result<()> {
    let series = |cpu: usize, mode| RawSeries {
        key: SeriesKey::new(fleet::name(index), "node_cpu_seconds_total")
            .with_label("cpu", &cpu.to_string())
            .with_label("mode", mode),
        unit: Unit::Seconds,
        kind: Kind::Counter,
        points: Vec::new(),
        recorder: RecorderId::default(),
    };
    let mut rng = Rng::new(index as u64);
    let mut counters = vec![[0; MODES.len()]; cpus];
    samples::write_store(store, end, |batch| {
        let mut all = Vec::new();
        for (cpu, ticks) in counters.iter_mut().enumerate() {
            let mut modes = MODES.map(|mode| series(cpu, mode));
            for time in samples::times(batch) {
                spend_interval(ticks, &mut rng);
                for (mode, ticks) in modes.iter_mut().zip(*ticks) {
                    let seconds = ticks as f64 / TICKS_PER_SECOND as f64;
                    mode.points.push((time, seconds));
                }
            }
            all.extend(modes);
        }
        Ok(all)
    })
}

/// Adds one interval to the counters. The last mode gets what the others leave.
fn spend_interval(ticks: &mut [usize; MODES.len()], rng: &mut Rng) {
    let mut left = INTERVAL as usize * TICKS_PER_SECOND;
    let [busy @ .., idle] = ticks;
    for (rank, counter) in busy.iter_mut().enumerate() {
        let spent = rng.below((left >> (rank + 1)) + 1);
        *counter += spent;
        left -= spent;
    }
    *idle += left;
}

/// Fails unless the result is the number of CPUs at every step.
fn check(evaluation: &Evaluation, cpus: usize) -> Result<()> {
    ensure!(evaluation.warnings.is_empty(), "{:?}", evaluation.warnings);
    let points = &evaluation.series.first().context("no result")?.points;
    let count = points.len() as i64;
    ensure!(count == DAY / DAY_STEP + 1, "the result has {count} points");
    for (time, value) in points {
        let is_right = (value / cpus as f64 - 1.0).abs() < 1e-3;
        ensure!(is_right, "the sum at {time:?} is {value}, not {cpus}");
    }
    Ok(())
}

/// Returns the bytes that each TCP connection of a process has sent and received, by its addresses.
fn traffic(pid: u32) -> Result<BTreeMap<String, f64>> {
    let output = Command::new("ss").arg("-HOtinp").output();
    let output = output.context("cannot run ss; install iproute2")?;
    ensure!(output.status.success(), "ss failed: {output:?}");

    let owner = format!("pid={pid},");
    let mut sockets = BTreeMap::new();
    for line in String::from_utf8(output.stdout)?.lines() {
        let fields: Vec<_> = line.split_whitespace().collect();
        if let [_state, _received, _unsent, local, peer, details @ ..] = fields.as_slice()
            && line.contains(&owner)
        {
            let counters = details
                .iter()
                .filter_map(|field| match field.split_once(':')? {
                    ("bytes_sent" | "bytes_received", bytes) => bytes.parse::<f64>().ok(),
                    _ => None,
                });
            sockets.insert(format!("{local} {peer}"), counters.sum());
        }
    }
    Ok(sockets)
}

fn print_measurements(nodes: usize, measurements: &[Measurement]) {
    let mut table = Table::new(
        &format!("{QUERY} over a day on {nodes} daemons, with a step of {DAY_STEP} s"),
        &[
            "CPUs per node",
            "first query",
            "median",
            "bytes per node",
            "CPU time to evaluate",
            "to combine one node",
        ],
    );
    for measurement in measurements {
        table.rows.push(vec![
            measurement.cpus.to_string(),
            units::seconds(measurement.first_seconds),
            units::seconds(measurement.seconds),
            format!("{:.0}", measurement.bytes_per_node),
            units::seconds(measurement.evaluation_seconds),
            units::seconds(measurement.combination_seconds),
        ]);
    }
    table.print();

    let is_fast = measurements.iter().all(|m| m.seconds < TARGET_SECONDS);
    println!("Under a second: {}", verdict(is_fast));
    if measurements.len() > 1 {
        let bytes = measurements.iter().map(|m| m.bytes_per_node);
        let least = bytes.clone().fold(f64::INFINITY, f64::min);
        let is_constant = least > 0.0 && bytes.fold(0.0, f64::max) <= least * TRAFFIC_TOLERANCE;
        println!("Bytes independent of the CPUs: {}", verdict(is_constant));
    }
}

fn print_calculation(measurement: &Measurement) {
    let mut table = Table::new(
        &format!("Calculated for nodes with {} CPUs", measurement.cpus),
        &[
            "nodes",
            "zones",
            "bytes in total",
            "at the asking node",
            "CPU time in total",
            "on the critical path",
        ],
    );
    for (nodes, zones) in LARGER_CLUSTERS {
        // The asking node combines its own zone, and one result from each other zone.
        let in_total = (nodes - 1) as f64;
        let at_asker = (nodes / zones - 1 + zones - 1) as f64;
        let evaluation = measurement.evaluation_seconds;
        let combination = measurement.combination_seconds;
        table.rows.push(vec![
            nodes.to_string(),
            zones.to_string(),
            units::bytes(in_total * measurement.bytes_per_node),
            units::bytes(at_asker * measurement.bytes_per_node),
            units::seconds(nodes as f64 * evaluation + in_total * combination),
            units::seconds(evaluation + at_asker * combination),
        ]);
    }
    table.print();
    println!(
        "The calculation leaves out network delays and the opening of connections, which the first\n\
         query includes. A node keeps at most 128 idle connections."
    );
}
