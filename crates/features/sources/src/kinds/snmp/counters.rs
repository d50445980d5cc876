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

/// Agents update their counters only every few seconds.
const UPDATE_LAG: Duration = Duration::from_secs(15);
/// How many times its stated speed a port may carry, because virtual and bundled ports understate it.
const SPEED_MARGIN: f64 = 100.0;
/// The least speed to which that margin applies, in bytes per second. A loopback interface claims 10 Mbit/s.
const SPEED_MIN: f64 = 125e6;
/// The speed that is assumed of a port that states none.
const SPEED_UNKNOWN: f64 = 1.25e9;
/// An increase is sudden if it is this many times what the counter's previous rate would give.
const SUDDEN_FACTOR: f64 = 10.0;
/// A fast port can explain any value of a 32-bit counter, so a sudden increase above this must be confirmed.
const NARROW_JUMP_MIN: f64 = (1 << 28) as f64;
/// The bytes that the smallest Ethernet frame takes on the wire.
const FRAME_BYTES_MIN: f64 = 84.0;

/// What limits the increase of a counter.
#[derive(Clone, Copy)]
pub(super) enum Growth {
    /// It counts the bytes of a port, whose speed in bytes per second may be known.
    Bytes(Option<f64>),
    /// It counts the errors or drops of such a port.
    Packets(Option<f64>),
    Unknown,
}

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
    /// The last reading that was accepted.
    last: Reading,
    /// A later one that was not. The next reading shows which of the two the device continues from.
    doubtful: Option<Reading>,
    /// The increase per second up to `last`.
    rate: f64,
    is_wide: bool,
    total: u64,
    poll: u64,
}

#[derive(Clone, Copy)]
struct Reading {
    raw: u64,
    time: Instant,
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
        growth: Growth,
    ) -> Option<f64> {
        let usable_narrow = narrow.filter(|value| !is_placeholder(value));
        let (Some(wide), Some(narrow)) = (wide, usable_narrow) else {
            return self.total((metric, row), wide.or(narrow)?, growth);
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
            counter.doubtful = None;
            counter.last.raw = self.pairs.get(&key).unwrap_or(&pair).narrow;
        }
        self.pairs.insert(key, pair);

        match (is_stuck, is_stalled) {
            (true, _) => self.total((metric, row), narrow, growth),
            (false, true) => None,
            (false, false) => self.total((metric, row), wide, growth),
        }
    }

    /// Returns whether the last total of a counter came from a 32-bit value.
    pub(super) fn is_narrow(&self, (metric, row): (&str, &str)) -> bool {
        let counter = self.known.get(&(metric.into(), row.into()));
        counter.is_some_and(|counter| !counter.is_wide)
    }

    /// Returns the total of a counter, to which an impossible reading adds nothing.
    ///
    /// Returns `None` for a placeholder, for a jump that the next reading must confirm, and for a 32-bit value if
    /// the same counter recently had 64 bits.
    pub(super) fn total(
        &mut self,
        (metric, row): (&str, &str),
        value: &Value,
        growth: Growth,
    ) -> Option<f64> {
        if is_placeholder(value) {
            return None;
        }
        let raw = value.as_u64()?;
        let is_wide = matches!(value, Value::Counter64(_));
        let key = (metric.to_string(), row.to_string());
        if self.known.len() >= COUNTERS_MAX && !self.known.contains_key(&key) {
            return None;
        }
        let reading = Reading {
            raw,
            time: self.now?,
        };
        let counter = self.known.entry(key).or_insert(Counter {
            last: reading,
            doubtful: None,
            rate: 0.0,
            is_wide,
            total: raw % EXACT_MAX,
            poll: self.poll,
        });

        // An agent that has just started may report zero before it has read the hardware, so the next reading decides.
        let is_reset =
            self.restart > counter.poll && raw < counter.last.raw && !(is_wide && raw == 0);
        if counter.is_wide && !is_wide {
            return None;
        } else if counter.is_wide != is_wide {
            counter.is_wide = is_wide;
            counter.accept(reading, counter.total);
        } else if is_reset {
            counter.accept(reading, raw);
        } else if counter.doubtful.is_none() && counter.is_jump(reading, growth) {
            tracing::debug!(
                metric,
                row,
                raw,
                last = counter.last.raw,
                "a counter has jumped; the next reading decides"
            );
            counter.doubtful = Some(reading);
            counter.poll = self.poll;
            return None;
        } else if !counter.advance(reading, growth) {
            tracing::debug!(
                metric,
                row,
                raw,
                last = counter.last.raw,
                "an impossible reading adds nothing to a counter"
            );
        }
        counter.poll = self.poll;
        Some(counter.total as f64)
    }
}

impl Counter {
    /// Returns whether the increase up to `reading` is possible, but so large and sudden that the reading may be wrong.
    fn is_jump(&self, reading: Reading, growth: Growth) -> bool {
        let Some(increase) = growth.increase(self.last, reading, self.is_wide) else {
            return false;
        };
        let elapsed = reading.time - self.last.time;
        let large = match growth {
            Growth::Unknown => return false,
            _ if self.is_wide => growth.usual_max(elapsed),
            _ => NARROW_JUMP_MIN,
        };
        increase as f64 > large.max(SUDDEN_FACTOR * self.rate * elapsed.as_secs_f64())
    }

    /// Adds the increase up to `reading`. Returns `false` if it is impossible.
    fn advance(&mut self, reading: Reading, growth: Growth) -> bool {
        if let Some(doubtful) = self.doubtful {
            // Some agents report zero for several polls, while a line card restarts.
            if matches!(growth, Growth::Bytes(_)) && doubtful.raw == 0 && reading.raw == 0 {
                return false;
            }
            self.confirm_jump(doubtful, reading, growth);
        }
        let increase_from = |earlier| growth.increase(earlier, reading, self.is_wide);
        let from_last = increase_from(self.last);
        let from_doubtful = self.doubtful.and_then(increase_from);
        let Some(increase) = from_last.into_iter().chain(from_doubtful).min() else {
            self.doubtful = Some(reading);
            return false;
        };

        // A total that equals the device's own counter continues smoothly when another node takes over.
        let was_cleared = from_last != Some(increase)
            && reading.raw < self.last.raw / 2
            && reading.raw as f64 <= growth.usual_max(reading.time - self.last.time);
        let total = if was_cleared {
            reading.raw
        } else {
            self.total + increase % EXACT_MAX
        };
        self.rate = increase as f64 / (reading.time - self.last.time).as_secs_f64();
        self.accept(reading, total);
        true
    }

    /// Accepts the `jump` if the `next` reading continues from there, and is not back near the reading before it.
    fn confirm_jump(&mut self, jump: Reading, next: Reading, growth: Growth) {
        let Some(increase) = growth.increase(self.last, jump, self.is_wide) else {
            return;
        };
        let continues = growth.increase(jump, next, self.is_wide).is_some();
        // A 32-bit counter can also get back there by wrapping, which would look like a second jump.
        let has_returned = !self.is_wide
            && growth
                .increase(self.last, next, false)
                .is_some_and(|total| total < increase)
            && !self.is_jump(next, growth);
        if !continues || has_returned {
            self.doubtful = None;
            return;
        }

        // A port that understates its speed goes on exceeding it. A counter that was wrong for a while jumps only once.
        let is_above_speed =
            increase as f64 > growth.possible_max(jump.time - self.last.time) / SPEED_MARGIN;
        let is_sustained =
            next.raw.saturating_sub(jump.raw) as f64 * SUDDEN_FACTOR >= increase as f64;
        if self.is_wide && matches!(growth, Growth::Bytes(_)) && is_above_speed && !is_sustained {
            tracing::debug!(
                increase,
                "a single jump above the port's speed adds nothing to a counter"
            );
            self.accept(jump, self.total);
        } else {
            self.accept(jump, self.total + increase);
        }
    }

    fn accept(&mut self, reading: Reading, total: u64) {
        self.last = reading;
        self.doubtful = None;
        self.total = total % EXACT_MAX;
    }
}

impl Growth {
    /// Returns the increase between two readings, unless it is impossible.
    fn increase(self, from: Reading, to: Reading, is_wide: bool) -> Option<u64> {
        let elapsed = to.time - from.time;
        let (increase, limit) = match to.raw.checked_sub(from.raw) {
            Some(increase) => (increase, self.possible_max(elapsed)),
            None if is_wide => return None,
            None => {
                let wrapped = (to.raw as u32).wrapping_sub(from.raw as u32);
                (wrapped.into(), self.usual_max(elapsed))
            }
        };
        (increase as f64 <= limit).then_some(increase)
    }

    /// Returns the largest increase that explains a fall, as a wrap or as a new start from zero.
    fn usual_max(self, elapsed: Duration) -> f64 {
        match self {
            Growth::Bytes(Some(speed)) => speed * (elapsed + UPDATE_LAG).as_secs_f64(),
            _ => INCREASE_MAX.min(self.possible_max(elapsed)),
        }
    }

    /// Returns the largest increase that is believed at all.
    fn possible_max(self, elapsed: Duration) -> f64 {
        let bytes = |speed: Option<f64>| {
            speed.unwrap_or(SPEED_UNKNOWN).max(SPEED_MIN) * (elapsed + UPDATE_LAG).as_secs_f64()
        };
        match self {
            Growth::Bytes(speed) => bytes(speed) * SPEED_MARGIN,
            Growth::Packets(speed) => bytes(speed) / FRAME_BYTES_MIN,
            Growth::Unknown => f64::INFINITY,
        }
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
            let total = counters.total(("m", "row"), value, Growth::Unknown);
            assert_eq!(total.map(|total| total as u64), *expected, "{value:?}");
        }
    }

    #[test]
    fn impossible_reading_of_a_port_adds_nothing() {
        const TB: u64 = 1 << 40;
        for (case, readings, totals) in [
            ("steps back once", [TB, TB - 9, TB + 5], [TB, TB, TB + 5]),
            (
                "steps back for good",
                [TB, TB - 9, TB - 4],
                [TB, TB, TB + 5],
            ),
            ("is zero once", [900, 0, 905], [900, 900, 905]),
            ("jumps once", [TB, 9 * TB, TB + 5], [TB, TB, TB + 5]),
            ("jumps for good", [TB, 9 * TB, 9 * TB + 5], [TB, TB, TB + 5]),
            ("is cleared", [TB, 7, 12], [TB, TB, 12]),
        ] {
            let mut counters = Counters::default();
            let mut now = Instant::now();
            let found = readings.map(|raw| {
                now += Duration::from_secs(30);
                counters.begin(None, now);
                counters.total(("m", "row"), &Counter64(raw), Growth::Bytes(Some(1.25e6)))
            });
            assert_eq!(found, totals.map(|total| Some(total as f64)), "it {case}");
        }
    }

    #[test]
    fn jump_of_a_port_counts_only_if_the_next_reading_confirms_it() {
        const GB: u64 = 1_000_000_000;
        let wide: fn(u64) -> Value = Counter64;
        let narrow: fn(u64) -> Value = |raw| Counter32(raw as u32);
        for (case, value, readings, total) in [
            ("spikes once", wide, &[GB, 100 * GB, GB + 5][..], GB + 5),
            (
                "understates its speed",
                wide,
                &[0, 90 * GB, 180 * GB, 270 * GB],
                270 * GB,
            ),
            (
                "is zero twice",
                wide,
                &[900 * GB, 0, 0, 900 * GB + 5],
                900 * GB + 5,
            ),
            ("is zero at first", wide, &[0, 0, 50 * GB, 50 * GB + 5], 5),
            (
                "is too high twice",
                wide,
                &[GB, 101 * GB, 101 * GB + 5, GB + 10, GB + 15],
                GB + 15,
            ),
            ("is zero once", narrow, &[3 * GB, 0, 3 * GB + 5], 3 * GB + 5),
            ("spikes once", narrow, &[7, 3 * GB, 12], 12),
            ("steps back", narrow, &[GB, GB - 9, GB + 5], GB + 5),
            (
                "has one burst",
                narrow,
                &[4 * GB, 5 * GB, 5 * GB + 5],
                5 * GB + 5,
            ),
            ("becomes busy", narrow, &[0, 3 * GB, 6 * GB, 9 * GB], 9 * GB),
        ] {
            let mut counters = Counters::default();
            let mut now = Instant::now();
            let mut totals = Vec::new();
            for raw in readings {
                now += Duration::from_mins(1);
                counters.begin(None, now);
                totals.extend(counters.total(
                    ("m", "row"),
                    &value(*raw),
                    Growth::Bytes(Some(125e6)),
                ));
            }
            assert!(totals.is_sorted(), "it {case}: {totals:?}");
            assert_eq!(totals.last(), Some(&(total as f64)), "it {case}");
        }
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
    fn zero_from_an_agent_that_has_just_started_is_not_believed_at_once() {
        check(&[
            (90_000, Counter64(5000), Some(5000)),
            (100, Counter64(0), Some(5000)),
            (3100, Counter64(5020), Some(5020)),
            // The device restarts.
            (100, Counter64(0), Some(5020)),
            (3100, Counter64(30), Some(30)),
        ]);
    }

    #[test]
    fn cleared_counter_is_not_a_wrap() {
        check(&[
            (0, Counter32(5), Some(5)),
            (3000, Counter32(0), Some(5)),
            (6000, Counter32(1), Some(1)),
        ]);
    }

    /// Each step has the 64-bit value, the 32-bit value and the expected total.
    fn check_pair(steps: &[(u64, u32, Option<u64>)]) {
        let mut counters = Counters::default();
        for &(wide, narrow, expected) in steps {
            counters.begin(None, Instant::now());
            let [wide, narrow] = [Counter64(wide), Counter32(narrow)];
            let total =
                counters.total_of_either(("m", "row"), Some(&wide), Some(&narrow), Growth::Unknown);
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
