//! Limits a series to about one stored sample per second.

use crate::Buffer;
use crate::order::{after, next_time};
use peermon_model::float::{STALE, is_stale};

/// The lowest mean interval. It is below a second, so that a series with that period regains its
/// allowance after a burst.
const INTERVAL: i64 = 990;
/// How far samples may be ahead of that rate, through jitter or in a burst.
const TOLERANCE: i64 = 3000;
/// Samples that are further ahead than this show that the clock has stepped back.
const LEAD_MAX: i64 = TOLERANCE + 2 * INTERVAL;

/// Decides which samples of a series enter its [`Buffer`], with the generic cell rate algorithm.
///
/// A sample above the rate is held. The next one replaces it, unless the rate allows storing it by
/// then. The last value of a burst is therefore never lost.
#[derive(Clone, Debug, Default)]
pub struct Throttle {
    /// When the next sample would be due at the highest rate.
    due: i64,
    /// Boxed because few series are ever above the rate.
    held: Option<Box<Held>>,
}

#[derive(Clone, Debug)]
struct Held {
    time: i64,
    value: f64,
    /// The time of an end marker that follows the sample.
    end: Option<i64>,
}

impl Throttle {
    /// Appends or holds a sample or end marker, and returns the number of bytes added.
    ///
    /// An exact repeat is ignored. A different value with the same time is stored 1 ms later.
    pub fn push(&mut self, buffer: &mut Buffer, time: i64, value: f64) -> usize {
        let last = self.held().last().or(buffer.last());
        let Some(end_time) = next_time(last, time, value) else {
            return 0;
        };

        if is_stale(value) {
            let Some(held) = &mut self.held else {
                return buffer.push(end_time, value);
            };
            held.end = Some(end_time);
            return 0;
        }

        let mut bytes = 0;
        if self.held.is_some() && self.admit(time) {
            bytes += self.flush(buffer);
        }
        let sample_time = after(buffer.last(), time);
        if self.admit(time) {
            bytes += buffer.push(sample_time, value);
        } else {
            self.held = Some(Box::new(Held {
                time: sample_time,
                value,
                end: None,
            }));
        }
        bytes
    }

    /// Returns the times and values that follow those in the buffer.
    pub fn held(&self) -> impl Iterator<Item = (i64, f64)> {
        let held = self.held.as_deref();
        let sample = held.map(|held| (held.time, held.value));
        let end = held.and_then(|held| held.end).map(|time| (time, STALE));
        sample.into_iter().chain(end)
    }

    /// Appends what is held, and returns the number of bytes added.
    pub fn flush(&mut self, buffer: &mut Buffer) -> usize {
        let added = self.held().map(|(time, value)| buffer.push(time, value));
        let bytes = added.sum();
        self.held = None;
        bytes
    }

    /// Counts a sample at `time` if the rate allows one.
    fn admit(&mut self, time: i64) -> bool {
        match self.due.saturating_sub(time) {
            1..=TOLERANCE => self.due = self.due.saturating_add(INTERVAL),
            lead if lead > 0 && lead <= LEAD_MAX => return false,
            _ => self.due = time.saturating_add(INTERVAL),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns what is stored, with the values as bits.
    fn throttle(samples: &[(i64, f64)]) -> Vec<(i64, u64)> {
        let mut throttle = Throttle::default();
        let mut buffer = Buffer::default();
        for &(time, value) in samples {
            throttle.push(&mut buffer, time, value);
        }
        throttle.flush(&mut buffer);

        let mut stored = Vec::new();
        buffer.scan(|time, value| stored.push((time, value)));
        bits(&stored)
    }

    fn bits(samples: &[(i64, f64)]) -> Vec<(i64, u64)> {
        let samples = samples.iter();
        samples.map(|(t, value)| (*t, value.to_bits())).collect()
    }

    proptest! {
        #[test]
        fn jitter_loses_no_sample(delays in prop::collection::vec(0..999i64, 1..500)) {
            let times = delays.iter().zip(0..).map(|(delay, second)| second * 1000 + delay);
            let samples: Vec<_> = times.map(|time| (time, 1.0)).collect();
            prop_assert_eq!(throttle(&samples), bits(&samples));
        }

        #[test]
        fn flood_is_thinned_and_keeps_its_last_value(
            gaps in prop::collection::vec(0..40i64, 1..2000),
            ends: bool,
        ) {
            let mut time = 0;
            let mut samples = Vec::new();
            for (gap, value) in gaps.iter().zip(0..) {
                time += gap;
                samples.push((time, f64::from(value)));
            }
            samples.extend(ends.then_some((time, STALE)));
            samples.push((time + 60_000, -1.0));

            let stored = throttle(&samples);
            prop_assert!(stored.len() as i64 <= time / INTERVAL + 8);
            prop_assert!(stored.is_sorted_by(|a, b| a.0 < b.0));
            let tail = |all: &[(i64, u64)]| {
                let last = all.iter().rev().take(2 + usize::from(ends));
                Vec::from_iter(last.map(|sample| sample.1))
            };
            prop_assert_eq!(tail(&stored), tail(&bits(&samples)));
        }
    }

    #[test]
    fn end_markers_do_not_evade_the_limit() {
        let flapping = (0..10_000).flat_map(|time| [(time, 1.0), (time, STALE)]);
        assert!(throttle(&Vec::from_iter(flapping)).len() <= 30);
    }

    #[test]
    fn repeats_are_ignored_and_a_clock_step_is_not_a_flood() {
        let samples = [(90_000, 1.0), (90_000, 1.0), (5, 2.0), (1005, 3.0)];
        assert_eq!(throttle(&samples), bits(&samples[1..]));
    }
}
