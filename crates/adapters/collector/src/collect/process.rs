//! Resource usage of the daemon's own process.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push, push_opt};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::PolledFile;
use peermon_host::text::split_fields;
use peermon_model::Unit::{Bytes, Count, Ratio, Seconds};
use peermon_model::{Instant, Metric, Sample};
use rustix::process::{Resource, getrlimit};
use std::fs;

metrics! {
    CPU = &Metric::counter("process_cpu_seconds_total", Seconds, "CPU time used by the daemon.");
    CPU_RATIO = &Metric::gauge("peermon_daemon_cpu_ratio", Ratio,
        "Fraction of one CPU used by the daemon over the last ten seconds.");
    RESIDENT = &Metric::gauge("process_resident_memory_bytes", Bytes,
        "Resident memory of the daemon.");
    VIRTUAL = &Metric::gauge("process_virtual_memory_bytes", Bytes,
        "Virtual memory size of the daemon.");
    FILES = &Metric::gauge("process_open_fds", Count,
        "Number of file descriptors open in the daemon.");
    THREADS = &Metric::gauge("process_threads", Count, "Number of threads in the daemon.");
    FILES_MAX = &Metric::gauge("process_max_fds", Count,
        "The daemon's limit on open file descriptors.");
    VIRTUAL_MAX = &Metric::gauge("process_virtual_memory_max_bytes", Bytes,
        "The daemon's address space limit, or 2^64 if unlimited.");
}

/// Field indices in `/proc/self/stat`, counted from the field after the command name.
const USER_TICKS: usize = 11;
const SYSTEM_TICKS: usize = 12;
const THREAD_COUNT: usize = 17;
const VIRTUAL_BYTES: usize = 20;
const RESIDENT_PAGES: usize = 21;

/// Averaging window. The daemon often uses less than one 10 ms clock tick per second.
const CPU_WINDOW_SECONDS: f64 = 10.0;

struct Process {
    stat: PolledFile,
    root: Root,
    cpu_usage: CpuUsage,
}

/// CPU usage averaged over [`CPU_WINDOW_SECONDS`].
#[derive(Default)]
struct CpuUsage {
    /// Start of the current window, and the CPU time used up to then.
    base: Option<(Instant, f64)>,
    value: Option<f64>,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Process {
        stat: setup.polled_file("proc/self/stat"),
        root: setup.root.clone(),
        cpu_usage: CpuUsage::default(),
    })
}

impl Collector for Process {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let Some(text) = self.stat.read_optional()? else {
            return Ok(());
        };

        // The command name is in parentheses and can itself contain parentheses.
        let after_name = text
            .bytes
            .iter()
            .rposition(|b| *b == b')')
            .map_or(0, |i| i + 1);
        let fields = split_fields(&text.bytes[after_name..]);
        let number = |index: usize| {
            text.parse_u64(
                fields.clone().nth(index),
                format_args!("field {}", index + 3),
            )
        };

        let ticks = number(USER_TICKS)?.saturating_add(number(SYSTEM_TICKS)?);
        let seconds = ticks as f64 / self.root.ticks_per_second();
        push(out, CPU, seconds);
        push(out, THREADS, number(THREAD_COUNT)?);
        push(out, VIRTUAL, number(VIRTUAL_BYTES)?);
        push(
            out,
            RESIDENT,
            number(RESIDENT_PAGES)?.saturating_mul(self.root.page_bytes()),
        );
        push_opt(out, FILES, open_files(&self.root));
        push_opt(out, CPU_RATIO, self.cpu_usage.update(round.now, seconds));

        if self.root.is_host() {
            for (metric, resource) in [(FILES_MAX, Resource::Nofile), (VIRTUAL_MAX, Resource::As)] {
                push(out, metric, getrlimit(resource).current.unwrap_or(u64::MAX));
            }
        }
        Ok(())
    }
}

impl CpuUsage {
    fn update(&mut self, now: Instant, seconds: f64) -> Option<f64> {
        let (window_start, old) = *self.base.get_or_insert((now, seconds));
        let elapsed = now.since(window_start).as_secs_f64();
        if elapsed >= CPU_WINDOW_SECONDS {
            self.value = Some((seconds - old).max(0.0) / elapsed);
            self.base = Some((now, seconds));
        }
        self.value
    }
}

/// Counts open file descriptors. Newer kernels report the count as the directory's size.
fn open_files(root: &Root) -> Option<u64> {
    let dir = root.path("proc/self/fd");
    let count = fs::metadata(&dir)
        .ok()
        .map(|m| m.len())
        .filter(|n| root.is_host() && *n > 0);
    count.or_else(|| Some(fs::read_dir(&dir).ok()?.count() as u64))
}
