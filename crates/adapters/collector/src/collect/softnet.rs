//! Per-CPU packet processing statistics, from `/proc/net/softnet_stat`.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push, push_labelled, push_labelled_opt};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::{parse_hex, split_fields};
use peermon_model::Unit::Count;
use peermon_model::{LabelValues, Metric, Sample};

metrics! {
    DROPPED_ALL = &Metric::counter("peermon_net_softnet_dropped_total", Count,
        "Packets dropped on all CPUs because the receive backlog was full.");
    SQUEEZED_ALL = &Metric::counter("peermon_net_softnet_squeezed_total", Count,
        "Number of times any CPU exhausted its packet processing budget with work remaining.");
    PROCESSED = &Metric::counter("node_softnet_processed_total", Count,
        "Received packets processed by the CPU.")
        .with_labels(&["cpu"]);
    DROPPED = &Metric::counter("node_softnet_dropped_total", Count,
        "Packets dropped because the CPU's receive backlog was full.")
        .with_labels(&["cpu"]);
    SQUEEZED = &Metric::counter("node_softnet_times_squeezed_total", Count,
        "Number of times the CPU exhausted its packet processing budget with work remaining.")
        .with_labels(&["cpu"]);
    RPS = &Metric::counter("node_softnet_received_rps_total", Count,
        "Number of times receive packet steering woke the CPU.")
        .with_labels(&["cpu"]);
    FLOW_LIMITED = &Metric::counter("node_softnet_flow_limit_count_total", Count,
        "Packets dropped because one flow dominated the backlog.")
        .with_labels(&["cpu"]);
}

const RPS_COLUMN: usize = 9;
const FLOW_LIMIT_COLUMN: usize = 10;
/// Column that holds the CPU number since Linux 5.10. On older kernels the line index is used.
const CPU_COLUMN: usize = 12;

struct Softnet {
    file: PolledFile,
    /// CPU number and labels for each line.
    cpus: Vec<(u64, LabelValues)>,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Softnet {
        file: setup.polled_file("proc/net/softnet_stat"),
        cpus: Vec::new(),
    })
}

impl Collector for Softnet {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let Some(text) = self.file.read_optional()? else {
            return Ok(());
        };
        let mut totals = [0_u64; 2];
        for (index, line) in text.lines().enumerate() {
            let columns = split_fields(line);
            let mut values = [0; 3];
            for (i, (value, field)) in values
                .iter_mut()
                .zip(columns.clone().map(Some).chain(std::iter::repeat(None)))
                .enumerate()
            {
                let number = field.and_then(parse_hex);
                *value = number.ok_or_else(|| {
                    text.parse_error(
                        field,
                        format_args!("line {} column {}", index + 1, i + 1),
                        "a hexadecimal number",
                    )
                })?;
            }

            let cpu = columns
                .clone()
                .nth(CPU_COLUMN)
                .and_then(parse_hex)
                .unwrap_or(index as u64);
            if self
                .cpus
                .get(index)
                .is_none_or(|(number, _)| *number != cpu)
            {
                self.cpus.truncate(index);
                self.cpus.push((cpu, [cpu.to_string()].into()));
            }

            let labels = &self.cpus[index].1;
            for (metric, value) in [PROCESSED, DROPPED, SQUEEZED].into_iter().zip(values) {
                push_labelled(out, metric, labels, value);
            }
            for (metric, column) in [(RPS, RPS_COLUMN), (FLOW_LIMITED, FLOW_LIMIT_COLUMN)] {
                let value = columns.clone().nth(column).and_then(parse_hex);
                push_labelled_opt(out, metric, labels, value);
            }
            totals = [
                totals[0].saturating_add(values[1]),
                totals[1].saturating_add(values[2]),
            ];
        }

        push(out, DROPPED_ALL, totals[0]);
        push(out, SQUEEZED_ALL, totals[1]);
        Ok(())
    }
}
