//! Checks system limits before starting many processes, to fail early with a clear message.

use anyhow::{Context, Result, ensure};
use rustix::process::{Resource, getrlimit};
use std::fs::read_to_string;
use std::net::{Ipv4Addr, UdpSocket};

/// The resources needed by a group of identical processes.
#[derive(Clone, Copy, Debug)]
pub struct Requirements {
    /// Number of processes.
    pub processes: usize,
    /// Threads per process.
    pub threads: u64,
    /// File descriptors per process.
    pub files: u64,
    /// File descriptors that the benchmark holds for each process.
    pub harness_files: u64,
    /// Bytes of memory per process.
    pub memory: u64,
    /// The first of their consecutive UDP ports on 127.0.0.1.
    pub port: u16,
}

/// Threads and file descriptors reserved for the benchmark itself.
const SPARE: u64 = 64;
/// Memory reserved for the rest of the system.
const SPARE_MEMORY: u64 = 256 << 20;

/// The resources available on this machine. `None` means unlimited or unknown.
#[derive(Clone, Copy, Debug)]
struct Capacity {
    /// The per-process file descriptor limit.
    files_per_process: Option<u64>,
    /// Remaining system-wide file descriptors.
    files_total: Option<u64>,
    /// Remaining threads.
    threads: Option<u64>,
    /// Available memory in bytes.
    memory: Option<u64>,
}

/// Checks that the required resources and ports are available.
///
/// # Errors
///
/// Names the first missing resource and how to get more.
pub fn check(required: &Requirements) -> Result<()> {
    check_capacity(required, &Capacity::detect())?;

    ensure!(
        usize::from(u16::MAX - required.port) >= required.processes,
        "{} processes do not fit between ports {} and {}: reduce --nodes",
        required.processes,
        required.port,
        u16::MAX
    );
    for port in (required.port..).take(required.processes) {
        UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).with_context(|| {
            format!(
                "cannot bind UDP port {port} on 127.0.0.1: stop the process shown by `ss -ulpn \
                 sport = {port}`"
            )
        })?;
    }
    Ok(())
}

fn check_capacity(required: &Requirements, capacity: &Capacity) -> Result<()> {
    let n = required.processes as u64;
    let insufficient =
        |available: Option<u64>, needed: u64| available.filter(|available| *available < needed);

    let files = (n * required.harness_files + SPARE).max(required.files);
    if let Some(available) = insufficient(capacity.files_per_process, files) {
        anyhow::bail!(
            "the open file limit is {available}, but {n} processes need {files}: run `ulimit -n \
             {files}` first"
        );
    }
    if let Some(available) = insufficient(
        capacity.files_total,
        n * (required.files + required.harness_files) + SPARE,
    ) {
        let needed = n * (required.files + required.harness_files) + SPARE;
        anyhow::bail!(
            "the system allows {available} more open files, but {n} processes need {needed}: \
             raise /proc/sys/fs/file-max"
        );
    }
    if let Some(available) = insufficient(capacity.threads, n * required.threads + SPARE) {
        let needed = n * required.threads + SPARE;
        anyhow::bail!(
            "the system allows {available} more threads, but {n} processes need {needed}: raise \
             `ulimit -u`, the cgroup's pids.max or /proc/sys/kernel/pid_max, or reduce --nodes"
        );
    }
    if let Some(available) = insufficient(capacity.memory, n * required.memory + SPARE_MEMORY) {
        let available = available >> 20;
        let needed = (n * required.memory + SPARE_MEMORY) >> 20;
        anyhow::bail!(
            "{available} MiB of memory are available, but {n} processes need {needed} MiB: reduce \
             --nodes"
        );
    }
    Ok(())
}

impl Capacity {
    /// Reads the limits from the kernel.
    fn detect() -> Capacity {
        let file = |path: &str| read_to_string(path).unwrap_or_default();
        let number = |path: &str| file(path).split_whitespace().next()?.parse::<u64>().ok();

        let running = file("/proc/loadavg")
            .split_once('/')
            .and_then(|(_, r)| r.split(' ').next()?.parse::<u64>().ok());
        let file_nr: Vec<u64> = file("/proc/sys/fs/file-nr")
            .split_whitespace()
            .filter_map(|w| w.parse().ok())
            .collect();
        let kernel = [
            number("/proc/sys/kernel/pid_max"),
            number("/proc/sys/kernel/threads-max"),
            getrlimit(Resource::Nproc).current,
        ];
        let kernel = kernel
            .into_iter()
            .flatten()
            .min()
            .map(|max| max.saturating_sub(running.unwrap_or(0)));
        let cgroups = ["/sys/fs/cgroup/pids.max", "/sys/fs/cgroup/pids/pids.max"]
            .into_iter()
            .filter_map(number);

        Capacity {
            files_per_process: getrlimit(Resource::Nofile).current,
            files_total: file_nr
                .first()
                .zip(file_nr.get(2))
                .map(|(open, max)| max.saturating_sub(*open)),
            threads: kernel.into_iter().chain(cgroups).min(),
            memory: file("/proc/meminfo")
                .lines()
                .find_map(|l| {
                    l.strip_prefix("MemAvailable:")?
                        .split_whitespace()
                        .next()?
                        .parse::<u64>()
                        .ok()
                })
                .map(|kib| kib << 10),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_missing_resource() {
        let required = Requirements {
            processes: 100,
            threads: 5,
            files: 30,
            harness_files: 2,
            memory: 10 << 20,
            port: 1,
        };
        let plenty = Capacity {
            files_per_process: Some(1000),
            files_total: Some(10_000),
            threads: Some(1000),
            memory: Some(4 << 30),
        };
        /// A change to the capacity and a substring of the expected error.
        type Case = (fn(&mut Capacity), &'static str);
        const CASES: &[Case] = &[
            (|_| (), ""),
            (
                |r| {
                    *r = Capacity {
                        files_per_process: None,
                        files_total: None,
                        threads: None,
                        memory: None,
                    }
                },
                "",
            ),
            (|r| r.files_per_process = Some(200), "ulimit -n 264"),
            (|r| r.files_total = Some(3000), "file-max"),
            (|r| r.threads = Some(563), "563 more threads"),
            (|r| r.memory = Some(1 << 30), "1024 MiB of memory"),
        ];

        for (change, expected) in CASES {
            let mut capacity = plenty;
            change(&mut capacity);
            let error = check_capacity(&required, &capacity)
                .err()
                .map(|e| e.to_string())
                .unwrap_or_default();
            assert_eq!(
                expected.is_empty(),
                error.is_empty(),
                "{capacity:?}: {error}"
            );
            assert!(error.contains(expected), "{capacity:?}: {error}");
        }
    }

    #[test]
    fn error_names_the_port_in_use() {
        let taken = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let port = taken.local_addr().expect("its address").port();
        let required = Requirements {
            processes: 1,
            threads: 1,
            files: 1,
            harness_files: 1,
            memory: 1,
            port,
        };
        let error = check(&required).expect_err("port is in use").to_string();
        assert!(error.contains(&format!("UDP port {port}")), "{error}");

        let error = check(&Requirements {
            port: u16::MAX,
            processes: 2,
            ..required
        })
        .expect_err("no more ports")
        .to_string();
        assert!(error.contains("do not fit"), "{error}");
    }
}
