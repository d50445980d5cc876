//! Compares the ways of reading a remote node's load with reading the local `/proc/loadavg`.
//!
//! The daemons and the mount have the CPU weights of their packaged units. The reader shares a cgroup
//! with the load.

use super::estimate::Timings;
use super::weight::{CpuGroup, DEFAULT_WEIGHT};
use super::{Options, Part};
use crate::load::Load;
use crate::table::Table;
use anyhow::{Context, Result};
use peermon_api::{ConnectionExt, GetNode};
use peermon_shm::{Reader, table_path};
use peermon_testbed::{Daemon, Family, Process, RoutedPath, TestDir, wait_for};
use rustix::process::Signal;
use std::fs::File;
use std::hint::black_box;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, Instant};

pub(super) const PART: Part = Part {
    name: "reads",
    title: "dproc: time to read another node's value",
    published: "much less than asking a daemon over a socket, and almost unaffected by load.",
    needs_root: true,
    run,
};

/// The network delay of the second cluster.
const DELAY: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The methods take turns, so that changes in the machine's speed affect all of them.
const ROUNDS: usize = 10;
/// The time for each method in a round.
const ROUND_TIME: Duration = Duration::from_millis(250);

struct Method<'a> {
    name: &'static str,
    /// Reads per timing, for reads that take about as long as reading the clock.
    batch: u32,
    read: &'a dyn Fn() -> Result<()>,
}

fn run(options: &Options) -> Result<Table> {
    let _users = CpuGroup::for_benchmark()?;
    let mounts = [
        Mount::start(&options.peermon, None)?,
        Mount::start(&options.peermon, Some(DELAY))?,
    ];
    let [near, far] = mounts
        .each_ref()
        .map(|mount| mount.directory.path().join("cluster/b/loadavg"));
    let local = &mounts[0].daemons[0];
    let shared = Reader::open(table_path(&local.socket()))?;
    let client = local.client();
    let read_shared = || {
        black_box(shared.find(black_box("b"))?.context("b is missing")?);
        Ok(())
    };
    let methods = [
        Method {
            name: "The local /proc/loadavg",
            batch: 1,
            read: &|| read_file(Path::new("/proc/loadavg")),
        },
        Method {
            name: "Shared memory",
            batch: 16,
            read: &read_shared,
        },
        Method {
            name: "A file in the mount",
            batch: 1,
            read: &|| read_file(&near),
        },
        Method {
            name: "The same, with 50 ms of network delay",
            batch: 1,
            read: &|| read_file(&far),
        },
        Method {
            name: "Asking the daemon over its socket",
            batch: 1,
            read: &|| Ok(client.call(&GetNode::new("b")).map(drop)?),
        },
    ];
    for method in &methods {
        wait_for(method.name, TIMEOUT, || {
            (method.read)().map_err(|e| format!("{e:#}"))
        })?;
    }

    let rounds = options.repetitions(ROUNDS);
    let idle = measure(&methods, rounds)?;
    let load = Load::start()?;
    let loaded = measure(&methods, rounds)?;
    drop(load);

    let headers = [
        "Time, µs",
        "Idle, median",
        "Idle, p99",
        "Loaded, median",
        "Loaded, p99",
    ];
    let mut table = Table::new(&format!("Rounds: {rounds}."), &headers);
    for ((method, idle), loaded) in methods.iter().zip(idle).zip(loaded) {
        let cells = [idle.cells(), loaded.cells()].concat();
        table.rows.push([vec![method.name.into()], cells].concat());
    }
    Ok(table)
}

/// Returns the times of each method.
fn measure(methods: &[Method<'_>], rounds: usize) -> Result<Vec<Timings>> {
    let mut timings = vec![Timings::default(); methods.len()];
    for _ in 0..rounds {
        for (method, timings) in methods.iter().zip(&mut timings) {
            let mut round = Vec::new();
            let end = Instant::now() + ROUND_TIME;
            while round.len() < Timings::ROUND_MIN || Instant::now() < end {
                let started = Instant::now();
                (0..method.batch)
                    .try_for_each(|_| (method.read)())
                    .context(method.name)?;
                round.push(started.elapsed().as_secs_f64() / f64::from(method.batch));
            }
            timings.push(round);
        }
    }
    Ok(timings)
}

fn read_file(path: &Path) -> Result<()> {
    let length = File::open(path)?.read(&mut [0; 256])?;
    anyhow::ensure!(length > 0, "{} is empty", path.display());
    Ok(())
}

/// The nodes `a` and `b` in network namespaces, with the cluster mounted through `a`.
struct Mount {
    _process: Process,
    daemons: [Daemon; 2],
    directory: TestDir,
    _network: RoutedPath,
    _units: [CpuGroup; 3],
}

impl Mount {
    fn start(peermon: &Path, delay: Option<Duration>) -> Result<Mount> {
        let network = RoutedPath::new()?;
        if let Some(delay) = delay {
            network.delay(1, delay, None)?;
        }
        let daemons = network.start_daemons(peermon, Family::Both, "")?;

        let directory = TestDir::new()?;
        let mut mount = daemons[0].command("mount");
        mount.arg(directory.path().join("cluster"));
        let process = Process::spawn(&mut mount)?.stop_with(Signal::TERM);
        let units = [
            CpuGroup::for_daemon(&daemons[0])?,
            CpuGroup::for_daemon(&daemons[1])?,
            CpuGroup::new(process.id(), DEFAULT_WEIGHT)?,
        ];
        Ok(Mount {
            _process: process,
            daemons,
            directory,
            _network: network,
            _units: units,
        })
    }
}
