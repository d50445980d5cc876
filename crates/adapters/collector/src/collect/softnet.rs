//! Per-CPU packet processing statistics, from `/proc/net/softnet_stat`.

use super::{Collector, Round, Setup};
use crate::CollectError;
use crate::file::PolledFile;
use crate::limits::SOFTNET_CPUS_MAX;
use crate::metrics::{metrics, push, push_instance, push_instance_opt};
use crate::text::split_fields;
use peermon_model::Unit::Count;
use peermon_model::{Metric, Sample};
use std::sync::Arc;

metrics! {
    DROPPED_ALL = &Metric::counter("net.softnet.dropped", Count, "Packets dropped on all CPUs because the receive backlog was full.");
    SQUEEZED_ALL = &Metric::counter("net.softnet.squeezed", Count, "Number of times any CPU exhausted its packet processing budget with work remaining.");
    PROCESSED = &counter("net.softnet.{}.processed", "Received packets processed by the CPU.", "node_softnet_processed_total");
    DROPPED = &counter("net.softnet.{}.dropped", "Packets dropped because the CPU's receive backlog was full.", "node_softnet_dropped_total");
    SQUEEZED = &counter("net.softnet.{}.squeezed", "Number of times the CPU exhausted its packet processing budget with work remaining.", "node_softnet_times_squeezed_total");
    RPS = &Metric::counter("net.softnet.{}.rps", Count,
        "Number of times receive packet steering woke the CPU.")
        .prom("node_softnet_received_rps_total", "cpu", &[]);
    FLOW_LIMITED = &Metric::counter("net.softnet.{}.flow_limited", Count,
        "Packets dropped because one flow dominated the backlog.")
        .prom("node_softnet_flow_limit_count_total", "cpu", &[]);
}

const fn counter(name: &'static str, help: &'static str, prometheus: &'static str) -> Metric {
    Metric::counter(name, Count, help).prom(prometheus, "cpu", &[])
}

const RPS_COLUMN: usize = 9;
const FLOW_LIMIT_COLUMN: usize = 10;
/// Column that holds the CPU number since Linux 5.10. On older kernels the line index is used.
const CPU_COLUMN: usize = 12;

struct Softnet {
    file: PolledFile,
    /// CPU number and instance name for each line.
    names: Vec<(u64, Arc<str>)>,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Softnet {
        file: setup.polled_file("proc/net/softnet_stat"),
        names: Vec::new(),
    })
}

impl Collector for Softnet {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let Some(text) = self.file.read_optional()? else {
            return Ok(());
        };
        let mut totals = [0_u64; 2];
        for (index, line) in text.lines().take(SOFTNET_CPUS_MAX).enumerate() {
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
                .names
                .get(index)
                .is_none_or(|(number, _)| *number != cpu)
            {
                self.names.truncate(index);
                self.names.push((cpu, cpu.to_string().into()));
            }

            let name = &self.names[index].1;
            for (metric, value) in [PROCESSED, DROPPED, SQUEEZED].into_iter().zip(values) {
                push_instance(out, metric, name, value);
            }
            for (metric, column) in [(RPS, RPS_COLUMN), (FLOW_LIMITED, FLOW_LIMIT_COLUMN)] {
                let value = columns.clone().nth(column).and_then(parse_hex);
                push_instance_opt(out, metric, name, value);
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

fn parse_hex(field: &[u8]) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(field).ok()?, 16).ok()
}
