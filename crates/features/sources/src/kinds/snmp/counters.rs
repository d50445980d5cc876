//! Turns SNMP counters, which wrap and reset, into totals that a float holds exactly.

use super::agent::is_placeholder;
use async_snmp::Value;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A float holds all integers below this. A total starts again from zero here, which looks like a
/// reset.
const EXACT_MAX: u64 = 1 << 53;
/// The largest increase that counts as a wrap of a 32-bit counter, if no limit is known.
const INCREASE_MAX: f64 = (1_u64 << 31) as f64;
/// Polls after which a counter that is no longer reported is forgotten.
const ABSENT_POLLS_MAX: u64 = 5;
/// Bounds the memory if a device reports new names in every poll.
const COUNTERS_MAX: usize = 100_000;
/// Polls in which only the 32-bit counter advances before the 64-bit one counts as stuck. One can
/// be due to an agent that refreshes its two tables at different times.
const STALLS_MAX: u32 = 2;

/// The counters of one device.
#[derive(Default)]
pub(super) struct Counters {
    /// By metric and row name. Indices can change when a device restarts.
    known: HashMap<(String, String), Counter>,
    /// The counters that the device has in both widths, by the same key.
    pairs: HashMap<(String, String), Pair>,
    uptime: Option<(u32, Instant)>,
    poll: u64,
    /// The last poll at which the agent's uptime had started again.
    restart: u64,
    now: Option<Instant>,
}

struct Counter {
    raw: u64,
    is_wide: bool,
    total: u64,
    poll: u64,
    time: Option<Instant>,
}

/// The last values of a counter in both widths.
struct Pair {
    wide: u64,
    narrow: u64,
    /// The polls since the 64-bit counter last changed in which it should have.
    stalls: u32,
    poll: u64,
}

impl Counters {
    /// Starts a poll, given sysUpTime in hundredths of a second.
    pub(super) fn begin(&mut self, uptime: Option<u32>, now: Instant) {
        self.poll += 1;
        self.now = Some(now);
        if let (Some(ticks), Some((previous, then))) = (uptime, self.uptime) {
            // The difference is small when the uptime wraps after 497 days.
            let advance = Duration::from_millis(u64::from(ticks.wrapping_sub(previous)) * 10);
            if advance > (now - then) * 2 + Duration::from_mins(1) {
                self.restart = self.poll;
            }
        }
        self.uptime = uptime.map(|ticks| (ticks, now));
        let poll = self.poll;
        self.known.retain(|_, c| poll - c.poll <= ABSENT_POLLS_MAX);
        self.pairs.retain(|_, p| poll - p.poll <= ABSENT_POLLS_MAX);
    }

    /// Like [`Counters::total`], for a counter that can exist in both widths. The 64-bit value is
    /// used unless it is a placeholder or stuck. Returns `None` while that is uncertain.
    pub(super) fn total_of_either(
        &mut self,
        (metric, row): (&str, &str),
        wide: Option<&Value>,
        narrow: Option<&Value>,
        rate_max: Option<f64>,
    ) -> Option<f64> {
        let usable_narrow = narrow.filter(|value| !is_placeholder(value));
        let (Some(wide), Some(narrow)) = (wide, usable_narrow) else {
            return self.total((metric, row), wide.or(narrow)?, rate_max);
        };
        let key = (metric.to_string(), row.to_string());
        let mut pair = Pair {
            wide: wide.as_u64().unwrap_or(u64::MAX),
            narrow: narrow.as_u64().unwrap_or_default(),
            stalls: 0,
            poll: self.poll,
        };

        let is_blank = pair.wide == u64::MAX || (pair.wide == 0 && pair.narrow != 0);
        let mut is_stalled = is_blank;
        match self.pairs.get(&key) {
            None if self.pairs.len() >= COUNTERS_MAX => return None,
            None if is_blank => pair.stalls = STALLS_MAX,
            Some(last) if is_blank || pair.wide == last.wide => {
                is_stalled |= pair.narrow != last.narrow;
                pair.stalls = last.stalls.saturating_add(is_stalled.into());
            }
            _ => {}
        }
        let is_stuck = pair.stalls >= STALLS_MAX;
        if is_stuck && let Some(counter) = self.known.get_mut(&key).filter(|c| c.is_wide) {
            // Continue the total from the previous 32-bit value.
            counter.is_wide = false;
            counter.raw = self.pairs.get(&key).unwrap_or(&pair).narrow;
        }
        self.pairs.insert(key, pair);

        match (is_stuck, is_stalled) {
            (true, _) => self.total((metric, row), narrow, rate_max),
            (false, true) => None,
            (false, false) => self.total((metric, row), wide, rate_max),
        }
    }

    /// Returns whether the last total of a counter came from a 32-bit value.
    pub(super) fn is_narrow(&self, (metric, row): (&str, &str)) -> bool {
        let counter = self.known.get(&(metric.into(), row.into()));
        counter.is_some_and(|counter| !counter.is_wide)
    }

    /// Returns the total of a counter that increases by at most `rate_max` per second.
    ///
    /// Returns `None` for a placeholder, and for a 32-bit value if the same counter recently had 64 bits.
    pub(super) fn total(
        &mut self,
        (metric, row): (&str, &str),
        value: &Value,
        rate_max: Option<f64>,
    ) -> Option<f64> {
        if is_placeholder(value) {
            return None;
        }
        let raw = value.as_u64()?;
        let is_wide = matches!(value, Value::Counter64(_));
        let key = (metric.to_string(), row.to_string());
        let total = match self.known.get(&key) {
            None if self.known.len() >= COUNTERS_MAX => return None,
            None => raw,
            Some(last) if last.is_wide && !is_wide => return None,
            Some(last) if last.is_wide != is_wide => last.total,
            Some(last) if raw >= last.raw => last.total + (raw - last.raw) % EXACT_MAX,
            Some(last) if is_wide || self.restart > last.poll => raw,
            Some(last) => {
                let increase = (raw as u32).wrapping_sub(last.raw as u32);
                let elapsed = self.now.zip(last.time).map(|(now, then)| now - then);
                // Agents update their counters only every few seconds.
                let limit = rate_max
                    .zip(elapsed)
                    .map_or(INCREASE_MAX, |(rate, t)| rate * (t.as_secs_f64() + 15.0));
                match f64::from(increase) <= limit {
                    true => last.total + u64::from(increase),
                    false => raw,
                }
            }
        } % EXACT_MAX;

        let counter = Counter {
            raw,
            is_wide,
            total,
            poll: self.poll,
            time: self.now,
        };
        self.known.insert(key, counter);
        Some(total as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Value::{Counter32, Counter64};

    const NEAR_WRAP: u32 = u32::MAX - 99;

    /// Polls every 30 s. Each step has the uptime, the value and the expected total.
    fn check(steps: &[(u32, Value, Option<u64>)]) {
        let mut counters = Counters::default();
        let mut now = Instant::now();
        for (uptime, value, expected) in steps {
            now += Duration::from_secs(30);
            counters.begin(Some(*uptime), now);
            let total = counters.total(("m", "row"), value, None);
            assert_eq!(total.map(|total| total as u64), *expected, "{value:?}");
        }
    }

    #[test]
    fn falling_wide_counter_is_a_reset() {
        check(&[
            (0, Counter64(1 << 40), Some(1 << 40)),
            (3000, Counter64(7), Some(7)),
        ]);
    }

    #[test]
    fn counter_never_returns_to_32_bits() {
        check(&[
            (0, Counter32(10), Some(10)),
            (3000, Counter64(1 << 40), Some(10)),
            (6000, Counter32(50), None),
            (9000, Counter64((1 << 40) + 90), Some(100)),
        ]);
    }

    #[test]
    fn increase_of_a_huge_counter_is_exact() {
        check(&[
            (0, Counter64((1 << 63) + 1), Some(1)),
            (3000, Counter64((1 << 63) + 4), Some(4)),
        ]);
    }

    #[test]
    fn uptime_alone_does_not_mean_a_reboot() {
        let start = u64::from(NEAR_WRAP);
        check(&[
            (u32::MAX - 1000, Counter32(NEAR_WRAP), Some(start)),
            // The uptime and the counter both wrap.
            (2000, Counter32(20), Some(start + 120)),
            // Only the agent restarts.
            (100, Counter32(NEAR_WRAP), Some(start + (1 << 32))),
            // The device restarts.
            (50, Counter32(20), Some(20)),
        ]);
    }

    #[test]
    fn cleared_counter_is_not_a_wrap() {
        check(&[(0, Counter32(5), Some(5)), (3000, Counter32(1), Some(1))]);
    }

    /// Each step has the 64-bit value, the 32-bit value and the expected total.
    fn check_pair(steps: &[(u64, u32, Option<u64>)]) {
        let mut counters = Counters::default();
        for &(wide, narrow, expected) in steps {
            counters.begin(None, Instant::now());
            let [wide, narrow] = [Counter64(wide), Counter32(narrow)];
            let total = counters.total_of_either(("m", "row"), Some(&wide), Some(&narrow), None);
            assert_eq!(total.map(|total| total as u64), expected, "{narrow:?}");
        }
    }

    #[test]
    fn stuck_wide_counter_gives_way_to_the_narrow_one() {
        check_pair(&[(0, 100, Some(100)), (0, 150, Some(150))]);
        check_pair(&[
            (9000, 100, Some(9000)),
            (9000, 150, None),
            (9000, 200, Some(9050)),
            (9000, 250, Some(9100)),
        ]);
    }

    #[test]
    fn late_or_briefly_blank_wide_counter_is_kept() {
        check_pair(&[
            (9000, 100, Some(9000)),
            (9000, 150, None),
            (9000, 150, Some(9000)),
            (9050, 150, Some(9050)),
            (0, 200, None),
            (9150, 250, Some(9150)),
        ]);
    }
}
