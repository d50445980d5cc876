//! Publishes the maps of an eBPF module as counters, gauges and histograms.

use crate::engine::Engine;
use crate::manifest::{MetricDefinition, MetricType};
use crate::output::{OutputSpec, Outputs};
use peermon_ebpf::Module;
use peermon_model::{Instant, Kind, Point, Timestamp, Unit};
use std::collections::BTreeMap;

/// Entries read from one map. Each takes two system calls per second.
const ENTRIES_MAX: usize = 1024;
/// A histogram has at most one slot for each bit of a value.
const SLOTS_MAX: usize = 64;
const QUANTILES: [(&str, f64); 2] = [("p50", 0.5), ("p99", 0.99)];

pub(crate) struct Tracer {
    module: Module,
    metrics: Vec<MetricDefinition>,
    /// The slots of each histogram at the previous tick, by the metric's position.
    previous: BTreeMap<usize, Vec<u64>>,
}

impl Tracer {
    pub(crate) fn new(
        file: &[u8],
        metrics: Vec<MetricDefinition>,
        params: Vec<f64>,
    ) -> Result<Tracer, String> {
        let module = Module::load(file, &integers(params)).map_err(|e| e.to_string())?;
        let tracer = Tracer {
            module,
            metrics,
            previous: BTreeMap::new(),
        };
        for metric in &tracer.metrics {
            tracer.read(metric)?;
        }
        Ok(tracer)
    }

    fn read(&self, metric: &MetricDefinition) -> Result<BTreeMap<u32, u64>, String> {
        let name = &metric.name;
        let entries = self.module.read(name, ENTRIES_MAX + 1);
        let entries = entries.map_err(|error| error.to_string())?;
        if entries.len() > ENTRIES_MAX {
            return Err(format!(
                "the map {name} has more than {ENTRIES_MAX} entries; lower its max_entries"
            ));
        }

        let is_small_array =
            || entries.len() <= SLOTS_MAX && entries.keys().copied().eq(0..entries.len() as u32);
        if metric.kind == MetricType::Histogram && !is_small_array() {
            return Err(format!(
                "the histogram {name} must be an array of at most {SLOTS_MAX} entries"
            ));
        }
        Ok(entries)
    }
}

impl Engine for Tracer {
    fn set_params(&mut self, params: Vec<f64>) -> Result<(), String> {
        self.module
            .set_params(&integers(params))
            .map_err(|error| error.to_string())
    }

    fn handle_samples(&mut self, _: &[Point], _: Instant, _: &mut Outputs) -> Result<(), String> {
        Ok(())
    }

    fn handle_tick(
        &mut self,
        time: Timestamp,
        _: Instant,
        outputs: &mut Outputs,
    ) -> Result<(), String> {
        for (index, metric) in self.metrics.iter().enumerate() {
            let entries = self.read(metric)?;
            let mut publisher = Publisher {
                outputs: &mut *outputs,
                metric,
                index,
                time,
            };
            if metric.kind == MetricType::Histogram {
                let slots: Vec<_> = entries.into_values().collect();
                publisher.histogram(&slots, self.previous.entry(index).or_default());
                self.previous.insert(index, slots);
            } else {
                publisher.values(&entries);
            }
        }
        Ok(())
    }
}

/// Publishes one reading of one map.
struct Publisher<'a> {
    outputs: &'a mut Outputs,
    metric: &'a MetricDefinition,
    index: usize,
    time: Timestamp,
}

impl Publisher<'_> {
    fn values(&mut self, entries: &BTreeMap<u32, u64>) {
        let metric = self.metric;
        let scale = metric.scale.unwrap_or(1.0);
        let convert = |value: &u64| match metric.kind {
            MetricType::Gauge => value.cast_signed() as f64 * scale,
            _ => *value as f64 * scale,
        };

        let Some(label) = &metric.label else {
            let total = entries.values().map(convert).fold(0.0, |sum, n| sum + n);
            return self.sample(0, total, |_| {});
        };
        for (key, value) in entries {
            self.sample(u64::from(*key), convert(value), |spec| {
                spec.labels.insert(label.clone(), key.to_string());
            });
        }
    }

    /// Slot `k` counts the values above 2^(k-1) and up to 2^k. The last slot has no upper bound.
    fn histogram(&mut self, slots: &[u64], previous: &[u64]) {
        let scale = self.metric.scale.unwrap_or(1.0);
        let as_counter = |spec: &mut OutputSpec, suffix: &str| {
            spec.name += suffix;
            spec.unit = Unit::Count;
            spec.kind = Kind::Counter;
        };

        let mut total = 0.0;
        for (slot, count) in slots.iter().enumerate() {
            total += *count as f64;
            self.sample(slot as u64, total, |spec| {
                as_counter(spec, ".bucket");
                let bound = match slot + 1 == slots.len() {
                    true => "+Inf".into(),
                    false => ((slot as f64).exp2() * scale).to_string(),
                };
                spec.labels.insert("le".into(), bound);
            });
        }
        self.sample(SLOTS_MAX as u64, total, |spec| as_counter(spec, ".count"));

        let recent: Vec<_> = slots
            .iter()
            .zip(previous.iter().chain(std::iter::repeat(&0)))
            .map(|(count, before)| count.saturating_sub(*before) as f64)
            .collect();
        for ((suffix, q), id) in QUANTILES.into_iter().zip(SLOTS_MAX as u64 + 1..) {
            if let Some(value) = quantile(&recent, q) {
                self.sample(id, value * scale, |spec| {
                    spec.name = format!("{}.{suffix}", spec.name);
                });
            }
        }
    }

    fn sample(&mut self, id: u64, value: f64, adjust: impl FnOnce(&mut OutputSpec)) {
        self.outputs.sample((self.index, id), self.time, value, || {
            let mut spec = OutputSpec::new(self.metric);
            adjust(&mut spec);
            spec
        });
    }
}

/// Estimates a quantile by logarithmic interpolation. Returns `None` if there are no events.
fn quantile(slots: &[f64], q: f64) -> Option<f64> {
    let mut rank = q * slots.iter().sum::<f64>();
    for (slot, &count) in slots.iter().enumerate() {
        if count > 0.0 && rank <= count {
            return Some((slot as f64 - 1.0 + rank / count).exp2());
        }
        rank -= count;
    }
    None
}

fn integers(params: Vec<f64>) -> Vec<i64> {
    params.into_iter().map(|value| value as i64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_interpolate_within_a_slot() {
        let slots = [0.0, 0.0, 50.0, 0.0, 50.0];
        assert_eq!(quantile(&slots, 0.5), Some(4.0));
        assert_eq!(quantile(&slots, 0.75), Some(3.5_f64.exp2()));
        assert_eq!(quantile(&[0.0; 4], 0.5), None);
    }
}
