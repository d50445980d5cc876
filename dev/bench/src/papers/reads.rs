//! Compares the ways of reading a remote node's load with reading the local `/proc/loadavg`.

use crate::load::{LOOPS_PER_CORE, Load};
use crate::table;
use anyhow::{Context, Result};
use peermon_api::{ConnectionExt, GetNode};
use peermon_shm::{Reader, table_path};
use peermon_testbed::{Daemon, Family, Process, RoutedPath, TestDir, wait_for};
use rustix::process::Signal;
use std::fs::File;
use std::hint::black_box;
use std::io::Read;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// The network delay of the second cluster.
const DELAY: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The methods take turns, so that changes in the machine's speed affect all of them.
const ROUNDS: u32 = 10;

struct Method<'a> {
    name: &'static str,
    /// Reads per timing, for reads that take about as long as reading the clock.
    batch: u32,
    read: &'a dyn Fn() -> Result<()>,
}

pub(crate) fn run(peermon: &Path, duration: Duration) -> Result<()> {
    let mounts = [
        Mount::start(peermon, None)?,
        Mount::start(peermon, Some(DELAY))?,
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
            name: "/proc/loadavg",
            batch: 1,
            read: &|| read_file(Path::new("/proc/loadavg")),
        },
        Method {
            name: "shared memory",
            batch: 16,
            read: &read_shared,
        },
        Method {
            name: "FUSE, cached",
            batch: 1,
            read: &|| read_file(&near),
        },
        Method {
            name: "FUSE, cached, 50 ms delay",
            batch: 1,
            read: &|| read_file(&far),
        },
        Method {
            name: "API",
            batch: 1,
            read: &|| Ok(client.call(&GetNode::new("b")).map(drop)?),
        },
    ];
    for method in &methods {
        wait_for(method.name, TIMEOUT, || {
            (method.read)().map_err(|e| format!("{e:#}"))
        })?;
    }
    for (path, link) in [(&near, "no"), (&far, "50 ms")] {
        let started = Instant::now();
        read_file(&path.with_file_name("version"))?;
        println!(
            "first read of a file with {link} delay: {:.1?}",
            started.elapsed()
        );
    }

    let idle = measure(&methods, duration / 2)?;
    let load = Load::start(LOOPS_PER_CORE * thread::available_parallelism()?.get());
    let loaded = measure(&methods, duration / 2)?;
    drop(load);
    print_results(&methods, &idle, &loaded);
    Ok(())
}

fn print_results(methods: &[Method<'_>], idle: &[(f64, f64)], loaded: &[(f64, f64)]) {
    let mut rows = Vec::new();
    for ((method, idle), loaded) in methods.iter().zip(idle).zip(loaded) {
        let times = [idle.0, idle.1, loaded.0, loaded.1].map(|s| format!("{:.3} µs", s * 1e6));
        rows.push([method.name.to_string()].into_iter().chain(times).collect());
    }
    println!();
    table::print(&["", "idle, median", "p99", "loaded, median", "p99"], &rows);

    let [procfs, shared, near, far] = std::array::from_fn(|i| idle[i].0);
    let ratios = [
        (
            "/proc/loadavg : shared memory",
            procfs / shared,
            "at least 20",
        ),
        (
            "shared memory p99, loaded : idle",
            loaded[1].1 / idle[1].1,
            "at most 3",
        ),
        ("FUSE : /proc/loadavg", near / procfs, "at most 15"),
        ("FUSE, delayed : not delayed", far / near, "about 1"),
    ];
    let rows = ratios.map(|(name, n, target)| vec![name.into(), format!("{n:.2}"), target.into()]);
    println!();
    table::print(&["", "ratio", "target"], &rows);
}

/// Returns each method's median and 99th percentile in seconds.
fn measure(methods: &[Method<'_>], duration: Duration) -> Result<Vec<(f64, f64)>> {
    let mut timings = vec![Vec::new(); methods.len()];
    for _ in 0..ROUNDS {
        for (method, timings) in methods.iter().zip(&mut timings) {
            let end = Instant::now() + duration / ROUNDS / methods.len() as u32;
            while Instant::now() < end {
                let started = Instant::now();
                (0..method.batch)
                    .try_for_each(|_| (method.read)())
                    .context(method.name)?;
                timings.push(started.elapsed().as_secs_f64() / f64::from(method.batch));
            }
        }
    }
    Ok(timings.into_iter().map(median_and_p99).collect())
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
        Ok(Mount {
            _process: process,
            daemons,
            directory,
            _network: network,
        })
    }
}

fn median_and_p99(mut values: Vec<f64>) -> (f64, f64) {
    values.sort_by(f64::total_cmp);
    let quantile = |q: f64| {
        values
            .get(((values.len() as f64 - 1.0) * q).round() as usize)
            .copied()
            .unwrap_or(f64::NAN)
    };
    (quantile(0.5), quantile(0.99))
}
