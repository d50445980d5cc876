//! Records this host as a replay trace.
//!
//! ```sh
//! cargo run -p peermon-collector --example record -- SECONDS FILE COMMENT [GROUP]
//! ```
//!
//! If `GROUP` is a cgroup v2 directory, CPU usage, load, running processes and pressure are
//! recorded for that cgroup only, which isolates a workload on a shared host. Memory, disk and
//! network metrics remain host-wide.
#![allow(clippy::print_stderr)]

use peermon_collector::{Config, Root, Runner, Source, replay};
use peermon_model::{Facts, Instant, Samples};
use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    let usage = "usage: record SECONDS FILE COMMENT [GROUP]";
    let mut args = std::env::args().skip(1);
    let seconds = args.next().ok_or(usage)?;
    let file = args.next().ok_or(usage)?;
    let comment = args.next().ok_or(usage)?;
    let mut out = File::create(&file).map_err(|e| format!("creating {file}: {e}"))?;
    let seconds = seconds
        .parse()
        .map_err(|e| format!("invalid number of seconds {seconds:?}: {e}"))?;

    match args.next() {
        None => replay::record(
            &mut Runner::new(&Root::host(), Config::default())?,
            seconds,
            &comment,
            &mut out,
        )?,
        Some(group) => {
            let root_dir =
                std::env::temp_dir().join(format!("peermon-record-{}", std::process::id()));
            let mut source = CgroupSource::new(Path::new(&group), &root_dir)
                .map_err(|e| format!("reading {group}: {e}"))?;
            let result = replay::record(&mut source, seconds, &comment, &mut out);
            fs::remove_dir_all(&root_dir)?;
            result?;
        }
    }
    eprintln!("recorded {seconds} s to {file}");
    Ok(())
}

/// Length of a `/proc/stat` clock tick in microseconds.
const TICK_MICROS: u64 = 10_000;
/// The kernel updates the 1-minute load average every 5 s, with a decay factor of e^(-5/60).
const LOAD_ROUNDS: u64 = 5;
const LOAD_DECAY: f64 = 0.920_044;

/// A source that presents one cgroup's activity as that of the whole host.
struct CgroupSource {
    group: PathBuf,
    proc: PathBuf,
    cpus: u64,
    /// The 1-minute load average, or `None` before the first sample.
    load: Option<f64>,
    rounds: u64,
    runner: Runner,
}

impl CgroupSource {
    /// Builds a root in `root_dir` whose `/proc/stat`, `/proc/loadavg` and `/proc/pressure`
    /// describe the cgroup.
    fn new(group: &Path, root_dir: &Path) -> Result<Self, Box<dyn Error>> {
        let proc = root_dir.join("proc");
        fs::create_dir_all(proc.join("pressure"))?;
        symlink("/sys", root_dir.join("sys"))?;
        for entry in fs::read_dir("/proc")? {
            let name = entry?.file_name();
            let is_replaced = ["stat", "loadavg", "pressure"].iter().any(|n| name == *n);
            if !is_replaced {
                symlink(Path::new("/proc").join(&name), proc.join(&name))?;
            }
        }
        for name in ["cpu", "memory", "io"] {
            symlink(
                group.join(format!("{name}.pressure")),
                proc.join("pressure").join(name),
            )?;
        }

        let runner = Runner::new(&Root::host_at(root_dir), Config::default())?;
        let cpus = std::thread::available_parallelism()?.get() as u64;
        let mut source = CgroupSource {
            group: group.into(),
            proc,
            cpus,
            load: None,
            rounds: 0,
            runner,
        };
        source.refresh(Instant::ZERO)?;
        Ok(source)
    }

    fn refresh(&mut self, now: Instant) -> io::Result<()> {
        let stat = fs::read_to_string(self.group.join("cpu.stat"))?;
        let ticks = |name: &str| {
            let line = stat
                .lines()
                .find_map(|l| l.strip_prefix(name)?.trim().parse::<u64>().ok());
            line.map(|micros| micros / TICK_MICROS)
                .ok_or_else(|| io::Error::other(format!("cpu.stat has no {name}")))
        };
        let user = ticks("user_usec ")?;
        let system = ticks("system_usec ")?;

        // The large offset keeps the derived idle time from saturating at zero.
        let total_ticks = self.cpus
            * (u64::try_from(now.since(Instant::ZERO).as_micros()).unwrap_or(u64::MAX)
                / TICK_MICROS
                + (1 << 32));
        let (running, waiting) = self.tasks()?;
        let stat = format!(
            "cpu  {user} 0 {system} {} 0 0 0 0 0 0\nprocs_running {running}\nprocs_blocked \
             {waiting}\n",
            total_ticks.saturating_sub(user + system)
        );
        fs::write(self.proc.join("stat"), stat)?;

        // Exclude the recorder, which is rarely running when the kernel samples the load.
        let active = (running + waiting).saturating_sub(1) as f64;
        let load = self.load.get_or_insert(active);
        if self.rounds.is_multiple_of(LOAD_ROUNDS) {
            *load = *load * LOAD_DECAY + active * (1.0 - LOAD_DECAY);
        }
        self.rounds += 1;
        fs::write(
            self.proc.join("loadavg"),
            format!(
                "{load:.2} {load:.2} {load:.2} {running}/{} 1\n",
                running.max(1)
            ),
        )
    }

    /// Returns the numbers of runnable and uninterruptible tasks in the cgroup.
    fn tasks(&self) -> io::Result<(usize, usize)> {
        let ids = fs::read_to_string(self.group.join("cgroup.threads"))?;
        // A task can exit between listing and reading.
        let state = |id: &str| {
            let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
            stat.rsplit_once(") ")?.1.chars().next()
        };
        let states: Vec<char> = ids.lines().filter_map(state).collect();
        let count = |c: char| states.iter().filter(|s| **s == c).count();
        Ok((count('R'), count('D')))
    }
}

impl Source for CgroupSource {
    fn round(&mut self, now: Instant) -> Samples {
        if let Err(e) = self.refresh(now) {
            eprintln!("{}: {e}; reusing the previous values", self.group.display());
        }
        self.runner.round(now)
    }

    fn facts(&mut self) -> Facts {
        self.runner.facts()
    }
}
