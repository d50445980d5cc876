//! Pressure stall information (PSI): time that tasks spent waiting for CPU, memory and I/O.

use super::{Collector, Round, Setup};
use crate::error::FirstError;
use crate::metrics::{metrics, push, push_opt, vital};
use crate::rate::{RateTracker, time_ratio};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::{Text, split_fields};
use peermon_model::Unit::{Ratio, Seconds};
use peermon_model::{Metric, Sample};

metrics! {
    CPU = vital("pressure.cpu");
    MEMORY = vital("pressure.memory");
    IO = vital("pressure.io");
    MEMORY_FULL = &Metric::gauge("peermon_pressure_memory_full_ratio", Ratio,
        "Fraction of the last interval in which all non-idle tasks were stalled on memory.");
    IO_FULL = &Metric::gauge("peermon_pressure_io_full_ratio", Ratio,
        "Fraction of the last interval in which all non-idle tasks were stalled on I/O.");
    IRQ_FULL = &Metric::gauge("peermon_pressure_irq_full_ratio", Ratio,
        "Fraction of the last interval in which all non-idle tasks were stalled by interrupts.");
    CPU_SECONDS = &Metric::counter("node_pressure_cpu_waiting_seconds_total", Seconds,
        "Time during which at least one task was waiting for a CPU.");
    MEMORY_SECONDS = &Metric::counter("node_pressure_memory_waiting_seconds_total", Seconds,
        "Time during which at least one task was stalled on memory.");
    IO_SECONDS = &Metric::counter("node_pressure_io_waiting_seconds_total", Seconds,
        "Time during which at least one task was stalled on I/O.");
    MEMORY_FULL_SECONDS = &Metric::counter("node_pressure_memory_stalled_seconds_total", Seconds,
        "Time during which all non-idle tasks were stalled on memory.");
    IO_FULL_SECONDS = &Metric::counter("node_pressure_io_stalled_seconds_total", Seconds,
        "Time during which all non-idle tasks were stalled on I/O.");
    IRQ_FULL_SECONDS = &Metric::counter("node_pressure_irq_stalled_seconds_total", Seconds,
        "Time during which all non-idle tasks were stalled by interrupts.");
}

/// The `some` or `full` line of a PSI file.
struct Stall {
    line: &'static [u8],
    ratio: &'static Metric,
    seconds: &'static Metric,
    previous: RateTracker<f64>,
}

struct Resource {
    file: PolledFile,
    stalls: Vec<Stall>,
}

struct Pressure(Vec<Resource>);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    let stall = |line, ratio, seconds| Stall {
        line,
        ratio,
        seconds,
        previous: RateTracker::default(),
    };
    let resource = |path, stalls| Resource {
        file: setup.polled_file(path),
        stalls,
    };
    Box::new(Pressure(vec![
        resource("proc/pressure/cpu", vec![stall(b"some", CPU, CPU_SECONDS)]),
        resource(
            "proc/pressure/memory",
            vec![
                stall(b"some", MEMORY, MEMORY_SECONDS),
                stall(b"full", MEMORY_FULL, MEMORY_FULL_SECONDS),
            ],
        ),
        resource(
            "proc/pressure/io",
            vec![
                stall(b"some", IO, IO_SECONDS),
                stall(b"full", IO_FULL, IO_FULL_SECONDS),
            ],
        ),
        resource(
            "proc/pressure/irq",
            vec![stall(b"full", IRQ_FULL, IRQ_FULL_SECONDS)],
        ),
    ]))
}

impl Collector for Pressure {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let mut errors = FirstError::default();
        for resource in &mut self.0 {
            let Some(text) = errors.check(resource.file.read_optional()).flatten() else {
                continue;
            };
            for stall in &mut resource.stalls {
                let Some(micros) = errors.check(parse_total(&text, stall.line)).flatten() else {
                    continue;
                };
                let seconds = micros as f64 / 1e6;
                let previous = stall.previous.replace(round.now, seconds);
                push_opt(
                    out,
                    stall.ratio,
                    previous.and_then(|(elapsed, old)| time_ratio(old, seconds, elapsed)),
                );
                push(out, stall.seconds, seconds);
            }
        }
        errors.finish()
    }
}

/// Returns the `total=` field of a line, in microseconds. The kernel's moving averages react too
/// slowly to describe a single interval.
fn parse_total(text: &Text<'_>, line: &[u8]) -> Result<Option<u64>, CollectError> {
    let Some(found) = text.lines().find(|l| split_fields(l).next() == Some(line)) else {
        return Ok(None);
    };
    let field = split_fields(found).find_map(|w| w.strip_prefix(b"total="));
    text.parse_u64(field, "total").map(Some)
}
