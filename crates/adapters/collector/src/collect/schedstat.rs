//! Per-CPU scheduler statistics, from `/proc/schedstat`.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push_labelled};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::{lossy_str, split_fields};
use peermon_model::Unit::{Count, Seconds};
use peermon_model::{Metric, Sample};

metrics! {
    RUNNING = &Metric::counter("node_schedstat_running_seconds_total", Seconds,
        "Time that tasks spent running on the CPU.")
        .with_labels(&["cpu"]);
    WAITING = &Metric::counter("node_schedstat_waiting_seconds_total", Seconds,
        "Time that tasks spent in the CPU's run queue.")
        .with_labels(&["cpu"]);
    TIMESLICES = &Metric::counter("node_schedstat_timeslices_total", Count,
        "Time slices run on the CPU.")
        .with_labels(&["cpu"]);
}

/// Number of yield, schedule and wake-up counters that precede the running time.
const SKIPPED_COLUMNS: usize = 6;

struct Schedstat(PolledFile);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Schedstat(setup.polled_file("proc/schedstat")))
}

impl Collector for Schedstat {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let Some(text) = self.0.read_optional()? else {
            return Ok(());
        };

        let mut result = Ok(());
        for line in text.lines().filter_map(|line| line.strip_prefix(b"cpu")) {
            let mut fields = split_fields(line);
            let cpu = lossy_str(fields.next().unwrap_or_default());
            let labels = [&cpu].into();
            let mut fields = fields.skip(SKIPPED_COLUMNS);
            for (metric, divisor) in [(RUNNING, 1e9), (WAITING, 1e9), (TIMESLICES, 1.0)] {
                match text.parse_u64(fields.next(), format_args!("cpu{cpu}")) {
                    Ok(value) => push_labelled(out, metric, &labels, value as f64 / divisor),
                    Err(error) => result = Err(error),
                }
            }
        }
        result
    }
}
