//! CPU and memory accounting for processes, read from `/proc`.

use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

/// Tracks the CPU usage of a process. The context switches of exited threads count as last sampled.
#[derive(Debug)]
pub struct ProcessMonitor {
    pid: u32,
    threads: BTreeMap<u32, CpuCounters>,
}

#[derive(Clone, Copy, Debug, Default)]
struct CpuCounters {
    on_cpu: Duration,
    /// Voluntary context switches. Each is followed by a wake-up.
    sleeps: u64,
    /// Involuntary context switches.
    preempted: u64,
}

/// Cumulative CPU usage at one point in time.
#[derive(Clone, Copy, Debug)]
pub struct CpuSample {
    at: Instant,
    total: CpuCounters,
}

/// CPU usage between two samples.
#[derive(Clone, Copy, Debug)]
pub struct CpuRates {
    /// CPU time as a fraction of one core.
    pub cpu: f64,
    /// Wake-ups per second.
    pub wakeups: f64,
    /// Voluntary and involuntary context switches per second.
    pub switches: f64,
}

/// Memory use in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// Resident set size, including the executable.
    pub resident: u64,
    /// Resident anonymous memory: the heap and stacks.
    pub anonymous: u64,
}

impl ProcessMonitor {
    /// Creates a monitor for `pid`.
    pub fn new(pid: u32) -> Self {
        ProcessMonitor {
            pid,
            threads: BTreeMap::new(),
        }
    }

    /// Samples the CPU usage of all threads.
    ///
    /// # Errors
    ///
    /// Fails if the process has exited.
    pub fn sample(&mut self) -> Result<CpuSample> {
        let tasks = format!("/proc/{}/task", self.pid);
        for entry in fs::read_dir(&tasks)
            .with_context(|| format!("{tasks}: the process has exited"))?
            .flatten()
        {
            let Ok(tid) = entry.file_name().to_string_lossy().parse() else {
                continue;
            };
            // If the thread has just exited, keep its previous values.
            let Ok(status) = fs::read_to_string(entry.path().join("status")) else {
                continue;
            };
            let sleeps = field(&status, "voluntary_ctxt_switches:").unwrap_or(0);
            let preempted = field(&status, "nonvoluntary_ctxt_switches:").unwrap_or(0);
            self.threads.insert(
                tid,
                CpuCounters {
                    on_cpu: Duration::ZERO,
                    sleeps,
                    preempted,
                },
            );
        }

        let mut total = CpuCounters::default();
        self.threads.values().for_each(|t| total.add(t));
        total.on_cpu = cpu_time(self.pid)?;
        Ok(CpuSample {
            at: Instant::now(),
            total,
        })
    }

    /// Returns the current memory use.
    ///
    /// # Errors
    ///
    /// Fails if the process has exited.
    pub fn memory(&self) -> Result<Memory> {
        let path = format!("/proc/{}/status", self.pid);
        let status =
            fs::read_to_string(&path).with_context(|| format!("{path}: the process has exited"))?;
        let kib = |name| {
            field(&status, name)
                .map(|n| n * 1024)
                .with_context(|| format!("{path} has no {name}"))
        };
        Ok(Memory {
            resident: kib("VmRSS:")?,
            anonymous: kib("RssAnon:")?,
        })
    }
}

/// Returns the most resident memory that a process has had, in bytes.
///
/// # Errors
///
/// Fails if the process has exited.
pub fn peak_bytes(pid: u32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = field(&status, "VmHWM:").context("the process has exited")?;
    Ok(kib as f64 * 1024.0)
}

impl CpuCounters {
    fn add(&mut self, other: &CpuCounters) {
        self.on_cpu += other.on_cpu;
        self.sleeps += other.sleeps;
        self.preempted += other.preempted;
    }
}

/// Tracks the usage of a process and all its descendants.
#[derive(Debug)]
pub struct TreeMonitor {
    root: u32,
    monitors: BTreeMap<u32, (ProcessMonitor, CpuCounters)>,
}

impl TreeMonitor {
    /// Creates a monitor for the process tree under `root`.
    pub fn new(root: u32) -> Self {
        TreeMonitor {
            root,
            monitors: BTreeMap::new(),
        }
    }

    /// Samples the total CPU usage. Exited children count with their last sampled values.
    ///
    /// # Errors
    ///
    /// Fails if the root process has exited.
    pub fn sample(&mut self) -> Result<CpuSample> {
        for pid in descendants(self.root) {
            let (monitor, total) = self
                .monitors
                .entry(pid)
                .or_insert_with(|| (ProcessMonitor::new(pid), CpuCounters::default()));
            match monitor.sample() {
                Ok(sample) => *total = sample.total,
                Err(e) if pid == self.root => return Err(e),
                Err(_) => {}
            }
        }

        let mut total = CpuCounters::default();
        self.monitors.values().for_each(|(_, t)| total.add(t));
        Ok(CpuSample {
            at: Instant::now(),
            total,
        })
    }

    /// Returns the total memory use. Shared pages count once per process.
    ///
    /// # Errors
    ///
    /// Fails if the root process has exited.
    pub fn memory(&self) -> Result<Memory> {
        let mut total = ProcessMonitor::new(self.root).memory()?;
        for pid in descendants(self.root)
            .into_iter()
            .filter(|p| *p != self.root)
        {
            // The child may have just exited.
            let Ok(m) = ProcessMonitor::new(pid).memory() else {
                continue;
            };
            total.resident += m.resident;
            total.anonymous += m.anonymous;
        }
        Ok(total)
    }
}

/// Returns the seconds of CPU time that some processes have used together.
///
/// # Errors
///
/// Fails if one has exited.
pub fn cpu_seconds(pids: &[u32]) -> Result<f64> {
    pids.iter()
        .map(|pid| Ok(cpu_time(*pid)?.as_secs_f64()))
        .sum()
}

/// Reads the CPU clock of a process. In `/proc`, `stat` has only 10 ms ticks, and `schedstat` omits
/// the threads that have exited.
#[expect(
    unsafe_code,
    reason = "rustix cannot read the clock of another process"
)]
fn cpu_time(pid: u32) -> Result<Duration> {
    let mut clock = 0;
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: Each function only writes to the local variable that it is given.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid.cast_signed(), &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    anyhow::ensure!(is_read, "process {pid} has exited");
    Ok(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

/// Returns the bytes that a process has sent towards storage devices.
///
/// # Errors
///
/// Fails if the process has exited, or if the kernel has no I/O accounting.
pub fn written_bytes(pid: u32) -> Result<f64> {
    let io = fs::read_to_string(format!("/proc/{pid}/io"))?;
    let bytes = field(&io, "write_bytes:").context("the kernel has no I/O accounting")?;
    Ok(bytes as f64)
}

/// Returns `root` followed by all its descendants.
pub fn descendants(root: u32) -> Vec<u32> {
    let mut tree = vec![root];
    let mut next = 0;
    while let Some(pid) = tree.get(next).copied() {
        let threads = fs::read_dir(format!("/proc/{pid}/task"));
        for thread in threads.into_iter().flatten().flatten() {
            let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            tree.extend(children.split_whitespace().flat_map(str::parse::<u32>));
        }
        next += 1;
    }
    tree
}

impl CpuSample {
    /// Returns the seconds between this sample and `now`.
    pub fn seconds_until(&self, now: &CpuSample) -> f64 {
        now.at.duration_since(self.at).as_secs_f64()
    }

    /// Returns the usage between this sample and `now`.
    pub fn rates_until(&self, now: &CpuSample) -> CpuRates {
        let seconds = now.at.duration_since(self.at).as_secs_f64();
        CpuRates {
            cpu: now
                .total
                .on_cpu
                .saturating_sub(self.total.on_cpu)
                .as_secs_f64()
                / seconds,
            wakeups: now.total.sleeps.saturating_sub(self.total.sleeps) as f64 / seconds,
            switches: (now.total.sleeps + now.total.preempted)
                .saturating_sub(self.total.sleeps + self.total.preempted)
                as f64
                / seconds,
        }
    }
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines()
        .find_map(|l| l.strip_prefix(name))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_monitor_includes_children() {
        let mut shell = std::process::Command::new("sh")
            .args(["-c", "sleep 60 & wait"])
            .spawn()
            .expect("a shell");
        let mut tree = TreeMonitor::new(shell.id());
        let deadline = Instant::now() + Duration::from_secs(30);
        while descendants(shell.id()).len() < 2 && Instant::now() < deadline {
            std::thread::yield_now();
        }

        tree.sample().expect("shell is running");
        let pids = descendants(shell.id());
        assert_eq!((pids.len(), tree.monitors.len()), (2, 2), "{pids:?}");
        assert!(
            tree.memory().expect("shell is running").resident
                > ProcessMonitor::new(shell.id())
                    .memory()
                    .expect("shell is running")
                    .resident
        );

        for pid in pids {
            let pid = rustix::process::Pid::from_raw(pid as i32).expect("non-zero pid");
            rustix::process::kill_process(pid, rustix::process::Signal::KILL).expect("kill");
        }
        shell.wait().expect("wait");
        assert!(tree.sample().is_err());
    }

    #[test]
    fn monitor_measures_own_process() {
        let mut monitor = ProcessMonitor::new(std::process::id());
        let before = monitor.sample().expect("sample");
        let mut sum = 0_u64;
        // Spin until 20 ms of CPU time are accounted, however long that takes.
        let after = loop {
            sum = (0..1_000_000).fold(sum, |s, n| s.wrapping_mul(31).wrapping_add(n));
            let now = monitor.sample().expect("sample");
            if now.total.on_cpu >= before.total.on_cpu + Duration::from_millis(20) {
                break now;
            }
        };

        assert!(std::hint::black_box(sum) != 1);
        assert!(before.rates_until(&after).cpu > 0.0);
        let memory = monitor.memory().expect("memory");
        assert!(memory.resident > memory.anonymous && memory.anonymous > 0);
        assert!(ProcessMonitor::new(u32::MAX).sample().is_err());
    }
}
