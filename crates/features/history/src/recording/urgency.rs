//! Decides at which ticks the holders get the host's main metrics and processes.
//!
//! A node in trouble sends them at every tick, so that `why` sees its last seconds if it crashes. A calm
//! node sends them only with each sample of `up`. Queries fill a dead node's `up` with zeros from the first
//! sample that its copies lack, so that one cannot wait for the save.

use crate::long_name;
use peermon_model::Point;
use peermon_model::names::UP;
use peermon_why::signals::{Capacity, SIGNALS};

/// A signal that has risen by this fraction of its threshold counts as trouble, even far below that.
const RISE: f64 = 0.25;
/// The ticks that are sent after a sign of trouble. They outlast the dips of a saturation.
const TROUBLE_TICKS: u32 = 10;

/// Watches the host's samples.
pub(super) struct Urgency {
    signals: Vec<Signal>,
    /// As of the last tick.
    capacity: Capacity,
    /// How many of the next ticks are sent.
    ticks_to_send: u32,
}

struct Signal {
    metric: &'static str,
    short_name: &'static str,
    threshold: f64,
    /// The lowest ratio since it last showed trouble. It is `None` before the first sample.
    lowest: Option<f64>,
}

impl Urgency {
    pub(super) fn new() -> Urgency {
        let vitals = SIGNALS.iter().filter(|signal| !signal.is_per_mount());
        let signals = vitals.map(|signal| Signal {
            metric: long_name(signal.metric),
            short_name: signal.metric,
            threshold: signal.threshold,
            lowest: None,
        });
        Urgency {
            signals: signals.collect(),
            capacity: Capacity::default(),
            ticks_to_send: 0,
        }
    }

    /// Takes the samples that one producer has published.
    pub(super) fn handle_batch(&mut self, points: &[Point]) {
        for point in points.iter().take_while(|point| point.series.is_built_in()) {
            self.handle_sample(&point.series.key.metric, point.value);
        }
    }

    /// Returns whether to send at this tick. `capacity` applies to the following samples.
    pub(super) fn handle_tick(&mut self, capacity: Capacity) -> bool {
        self.capacity = capacity;
        let is_urgent = self.ticks_to_send > 0;
        self.ticks_to_send -= u32::from(is_urgent);
        is_urgent
    }

    fn handle_sample(&mut self, metric: &str, value: f64) {
        if metric == UP {
            self.ticks_to_send = self.ticks_to_send.max(1);
        } else if let Some(signal) = self.signals.iter_mut().find(|one| one.metric == metric) {
            let ratio = self.capacity.ratio(signal.short_name, value);
            if signal.shows_trouble(ratio.unwrap_or(0.0)) {
                self.ticks_to_send = TROUBLE_TICKS;
            }
        }
    }
}

impl Signal {
    /// Takes the next ratio. The first one counts as trouble, because nothing shows that it is usual.
    fn shows_trouble(&mut self, ratio: f64) -> bool {
        let is_calm = |lowest: &f64| ratio < self.threshold.min(lowest + RISE * self.threshold);
        let calm = self.lowest.filter(is_calm);
        self.lowest = Some(calm.map_or(ratio, |lowest| lowest.min(ratio)));
        calm.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: Capacity = Capacity {
        cpus: None,
        memory: Some(100.0),
        network: None,
    };

    /// Counts the ticks that are sent after `values`, if the metric has had the `usual` value for a while.
    fn ticks_after(metric: &str, usual: f64, values: &[f64]) -> usize {
        let mut urgency = Urgency::new();
        for _ in 0..2 * TROUBLE_TICKS {
            urgency.handle_sample(long_name(metric), usual);
            urgency.handle_tick(CAPACITY);
        }
        for value in values {
            urgency.handle_sample(long_name(metric), *value);
        }
        (0..100).filter(|_| urgency.handle_tick(CAPACITY)).count()
    }

    #[test]
    fn only_a_rise_or_a_saturation_is_sent_at_every_tick() {
        let cases: [(&str, f64, &[f64], usize); 11] = [
            ("cpu.busy", 0.02, &[0.1, 0.0, 0.2], 0),
            ("cpu.busy", 0.8, &[0.85, 0.1], 0),
            ("cpu.busy", 0.02, &[0.1, 0.2, 0.3], 10),
            ("cpu.busy", 0.8, &[0.1, 0.8], 10),
            ("cpu.busy", 0.85, &[0.9], 10),
            ("cpu.busy", 1.0, &[1.0], 10),
            ("mem.available", 70.0, &[60.0, 90.0], 0),
            ("mem.available", 70.0, &[40.0], 10),
            ("net.rx.rate", 0.0, &[1e9], 0),
            ("load.1", 0.0, &[50.0], 0),
            (UP, 1.0, &[1.0], 1),
        ];
        for (metric, usual, values, expected) in cases {
            let ticks = ticks_after(metric, usual, values);
            assert_eq!(ticks, expected, "{metric}: {usual}, then {values:?}");
        }
    }

    #[test]
    fn every_sample_that_why_calls_saturated_is_sent() {
        for signal in SIGNALS.iter().filter(|signal| !signal.is_per_mount()) {
            let (metric, threshold) = (signal.metric, signal.threshold);
            let value = match metric {
                "mem.available" => 5.0,
                _ => threshold,
            };
            let is_known = CAPACITY.ratio(metric, value).is_some();
            let ticks = ticks_after(metric, value, &[value]);
            assert_eq!(ticks > 0, is_known, "{metric}");
        }
    }
}
