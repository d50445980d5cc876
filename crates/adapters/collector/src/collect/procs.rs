//! Process counts, context switches and interrupts.

use super::{Collector, Round, Setup};
use crate::container::CachedLimits;
use crate::metrics::{metrics, push, push_opt, vital};
use crate::rate::{RateTracker, per_second};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::split_fields;
use peermon_model::Unit::{Count, PerSecond};
use peermon_model::{Metric, Sample};

metrics! {
    RUNNING = vital("procs.running");
    HOST_RUNNING = &Metric::gauge("node_procs_running", Count,
        "Number of runnable processes on the whole host.");
    BLOCKED = &Metric::gauge("node_procs_blocked", Count, "Number of processes blocked on I/O.");
    TOTAL = &Metric::gauge("peermon_procs", Count, "Total number of processes and threads.");
    SWITCHES = &Metric::counter("node_context_switches_total", Count, "Context switches.");
    INTERRUPTS = &Metric::counter("node_intr_total", Count, "Interrupts handled.");
    FORKS = &Metric::counter("node_forks_total", Count, "Processes and threads created.");
    SWITCHES_RATE = &Metric::gauge("peermon_procs_switches_per_second", PerSecond,
        "Context switches per second.");
    INTERRUPTS_RATE = &Metric::gauge("peermon_procs_interrupts_per_second", PerSecond,
        "Interrupts handled per second.");
    FORKS_RATE = &Metric::gauge("peermon_procs_forks_per_second", PerSecond,
        "Processes and threads created per second.");
}

/// Key in `/proc/stat`, counter metric and rate metric.
const COUNTERS: [(&str, &&Metric, &&Metric); 3] = [
    ("ctxt", &SWITCHES, &SWITCHES_RATE),
    ("intr", &INTERRUPTS, &INTERRUPTS_RATE),
    ("processes", &FORKS, &FORKS_RATE),
];

struct Procs {
    loadavg: PolledFile,
    limits: CachedLimits,
    previous: RateTracker<[Option<u64>; 3]>,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Procs {
        loadavg: setup.polled_file("proc/loadavg"),
        previous: RateTracker::default(),
        limits: CachedLimits::new(&setup.root),
    })
}

impl Collector for Procs {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let cpu_fraction = round.cpu_fraction(&mut self.limits);
        let mut counts = [None; 3];
        {
            let stat = round.stat()?;
            let text = stat.text();
            for line in text.lines().filter(|l| !l.starts_with(b"cpu")) {
                let mut fields = split_fields(line);
                let key = fields.next().unwrap_or_default();
                if let Some(i) = COUNTERS.iter().position(|(k, ..)| k.as_bytes() == key) {
                    counts[i] = Some(text.parse_u64(fields.next(), COUNTERS[i].0)?);
                } else if key == b"procs_running" {
                    let running = text.parse_u64(fields.next(), "procs_running")?;
                    push(out, HOST_RUNNING, running);
                    push(out, RUNNING, (running as f64 * cpu_fraction).ceil());
                } else if key == b"procs_blocked" {
                    push(
                        out,
                        BLOCKED,
                        text.parse_u64(fields.next(), "procs_blocked")?,
                    );
                }
            }
        }

        let previous = self.previous.replace(round.now, counts);
        for (i, (_, counter, rate)) in COUNTERS.iter().enumerate() {
            push_opt(out, counter, counts[i]);
            let value = previous
                .as_ref()
                .and_then(|(seconds, old)| per_second(old[i]?, counts[i]?, *seconds));
            push_opt(out, rate, value);
        }
        self.push_total(out)
    }
}

impl Procs {
    /// Appends the task count from the fourth field of `/proc/loadavg` (`running/total`).
    fn push_total(&mut self, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let text = self.loadavg.read()?;
        let field = split_fields(text.bytes).nth(3);
        let total = field.and_then(|w| w.split(|b| *b == b'/').nth(1));
        push(out, TOTAL, text.parse_u64(total, "the process count")?);
        Ok(())
    }
}
