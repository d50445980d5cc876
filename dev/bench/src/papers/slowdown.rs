//! Measures how much longer gzip takes when a daemon shares its CPU.
//!
//! The daemon is moved between gzip's CPU and another one, because stopping it would only postpone
//! its work. The subscriber and the benchmark stay on the other CPU, as if on another machine.

use super::estimate::Estimate;
use super::pair::Pair;
use super::{Options, Part};
use crate::table::Table;
use anyhow::{Context, Result, bail, ensure};
use peermon_api::channels::Watch;
use peermon_api::{Next, Subscription};
use peermon_bench::process::cpu_seconds;
use peermon_testbed::Daemon;
use rustix::io::Errno;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

pub(super) const PART: Part = Part {
    name: "slowdown",
    title: "dproc: slowdown of an application",
    published: "below 1%, in preliminary results on machines with four CPUs.",
    needs_root: false,
    run,
};

/// Pairs of runs. The runs are short and many, because a machine's speed drifts by over 1%.
const PAIRS: usize = 50;
/// gzip compresses this much of the daemon's executable, which takes about half a second.
const INPUT_BYTES: u64 = 12 << 20;
/// Time for the daemons to finish the work that follows their start.
const SETTLE: Duration = Duration::from_secs(10);
/// The CPUs of each machine in the paper.
const PAPER_CPUS: f64 = 4.0;
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
const WATCHED: [&str; 10] = [
    "cpu.busy",
    "peermon_cpu_user_ratio",
    "peermon_cpu_system_ratio",
    "cpu.iowait",
    "cpu.steal",
    "load.1",
    "node_load5",
    "mem.available",
    "node_network_receive_bytes_total{device=lo}",
    "node_network_transmit_bytes_total{device=lo}",
];

struct Experiment {
    pair: Pair,
    input: PathBuf,
    gzip_cpu: CpuSet,
    other_cpu: CpuSet,
}

/// The seconds that gzip took.
struct Run {
    elapsed: f64,
    /// The part of `elapsed` in which gzip was not running.
    waiting: f64,
}

struct Comparison {
    alone: Run,
    shared: Run,
}

fn run(options: &Options) -> Result<Table> {
    let pairs = options.repetitions(PAIRS);
    let experiment = Experiment::start(options)?;
    // A new thread, so that later parts do not inherit its CPU affinity.
    let measuring = thread::spawn(move || experiment.measure(pairs));
    measuring.join().expect("the experiment does not panic")
}

impl Experiment {
    fn start(options: &Options) -> Result<Experiment> {
        let allowed = sched_getaffinity(None)?;
        let cpus = Vec::from_iter((0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)));
        let [first, .., last] = cpus[..] else {
            bail!("this part needs two CPUs");
        };

        let pair = Pair::start(&options.peermon)?;
        let input = pair.directory.path().join("input");
        let mut executable = File::open(&options.peermon)?.take(INPUT_BYTES);
        io::copy(&mut executable, &mut File::create(&input)?)?;
        thread::sleep(SETTLE);
        Ok(Experiment {
            pair,
            input,
            gzip_cpu: only(last),
            other_cpu: only(first),
        })
    }

    fn measure(&self, pairs: usize) -> Result<Table> {
        move_daemon(&self.pair.subscriber, &self.other_cpu)?;
        sched_setaffinity(None, &self.other_cpu)?;
        let unwatched = self.compare(pairs, || Ok(()))?;

        let mut stream = self.pair.watch(&WATCHED, Some(WATCH_INTERVAL))?;
        let mut samples = 0;
        let started = Instant::now();
        let watched = self.compare(pairs, || {
            samples += drain(&mut stream)?;
            Ok(())
        })?;
        let rate = samples as f64 / started.elapsed().as_secs_f64();

        let note = format!("Pairs of runs: {pairs}. The subscriber got {rate:.0} values a second.");
        let headers = [
            "The daemon",
            "Run time, % more",
            "Waiting for the CPU, %",
            "Run time as a share of four CPUs, %",
        ];
        let mut table = Table::new(&note, &headers);
        table.rows = vec![
            row("With the default settings", &unwatched),
            row("Also sending ten metrics at 10 Hz", &watched),
        ];
        Ok(table)
    }

    /// Times `count` pairs of runs, and calls `after_pair` after each pair.
    fn compare(
        &self,
        count: usize,
        mut after_pair: impl FnMut() -> Result<()>,
    ) -> Result<Vec<Comparison>> {
        let mut rng = peermon_sim::Rng::new(1);
        let mut comparisons = Vec::new();
        for _ in 0..count {
            // A fixed order could fall into step with the daemon's periodic work.
            let comparison = if rng.below(2) == 0 {
                let alone = self.time_gzip(&self.other_cpu)?;
                let shared = self.time_gzip(&self.gzip_cpu)?;
                Comparison { alone, shared }
            } else {
                let shared = self.time_gzip(&self.gzip_cpu)?;
                let alone = self.time_gzip(&self.other_cpu)?;
                Comparison { alone, shared }
            };
            comparisons.push(comparison);
            after_pair()?;
        }
        Ok(comparisons)
    }

    fn time_gzip(&self, daemon_cpu: &CpuSet) -> Result<Run> {
        move_daemon(&self.pair.source, daemon_cpu)?;
        let mut command = Command::new("gzip");
        command
            .stdin(File::open(&self.input)?)
            .stdout(Stdio::null());

        // gzip inherits the CPU of this thread, which then only waits.
        sched_setaffinity(None, &self.gzip_cpu)?;
        let started = Instant::now();
        let mut gzip = command.spawn().context("cannot start gzip")?;
        // The CPU time of a process can be read until it is reaped.
        let without_reaping = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&gzip)), without_reaping)?;
        let elapsed = started.elapsed().as_secs_f64();
        sched_setaffinity(None, &self.other_cpu)?;

        let running = cpu_seconds(&[gzip.id()]);
        let status = gzip.wait()?;
        ensure!(status.success(), "gzip failed: {status}");
        Ok(Run {
            elapsed,
            waiting: elapsed - running?,
        })
    }
}

/// Returns the increase in each time, as a percentage of the run time without the daemon. The last
/// cell is calculated: it spreads the same lost time over the CPUs of one of the paper's machines.
fn row(name: &str, comparisons: &[Comparison]) -> Vec<String> {
    let increase = |time: fn(&Run) -> f64| {
        let pairs = comparisons
            .iter()
            .map(|it| (time(&it.shared) - time(&it.alone), it.alone.elapsed));
        Estimate::ratio(pairs).times(100.0)
    };
    vec![
        name.into(),
        increase(|run| run.elapsed).to_string(),
        increase(|run| run.waiting).to_string(),
        increase(|run| run.elapsed)
            .times(1.0 / PAPER_CPUS)
            .to_string(),
    ]
}

/// Reads the samples that have arrived, and returns their number.
fn drain(stream: &mut Subscription<Watch>) -> Result<usize> {
    let mut count = 0;
    loop {
        match stream.next_timeout(Duration::from_millis(5))? {
            Next::Item(update) => count += update.samples.len(),
            Next::Timeout => return Ok(count),
            Next::Closed => bail!("the subscription has ended"),
        }
    }
}

/// Sets the CPU affinity of all threads of a daemon.
fn move_daemon(daemon: &Daemon, cpus: &CpuSet) -> Result<()> {
    let pid = daemon.pid().context("the daemon has stopped")?;
    for entry in fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = entry?.file_name().to_string_lossy().parse()?;
        match sched_setaffinity(Pid::from_raw(thread), cpus) {
            // The thread has just ended.
            Err(Errno::SRCH) => {}
            result => result?,
        }
    }
    Ok(())
}

fn only(cpu: usize) -> CpuSet {
    let mut set = CpuSet::new();
    set.set(cpu);
    set
}
