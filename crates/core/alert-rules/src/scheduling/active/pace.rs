//! Limits the cost of a rule whose windows are too large for memory, or take long to read.

use crate::definition::compiled::CompiledRule;
use peermon_model::Instant;
use std::time::Duration;

/// The ratio of a costly rule's interval to its query time. A query that takes 1 s runs about every 20 s.
const TIME_DIVISOR: u32 = 20;
/// A costly rule's interval is lengthened to at most its window divided by this number. For example, a rule with a
/// `[10m]` window is not slowed to less than one evaluation per minute.
const EVALUATIONS_PER_WINDOW_MIN: u32 = 10;
/// The longest interval to which a rule is slowed down, which bounds the delay of its alerts.
const INTERVAL_MAX: Duration = Duration::from_mins(3);
/// How long a rule that has spilled (its windows did not fit in memory) waits before its first attempt to return to the
/// buffer. The wait doubles with each attempt.
const RETRY_MIN: Duration = Duration::from_mins(30);
/// The longest time that a spilled rule waits between attempts to return to the buffer.
const RETRY_MAX: Duration = Duration::from_hours(24);

/// How often a rule is evaluated by queries.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When the rule's last scheduled query began.
    asked: Instant,
    /// The time between the rule's queries, if the rule has been slowed down.
    slowed: Option<Duration>,
}

impl Pace {
    pub(super) fn slowed(&self) -> Option<Duration> {
        self.slowed
    }

    /// Returns whether the rule must skip its scheduled queries, because it has been slowed down and the lengthened
    /// interval has not passed since its last query began.
    pub(super) fn is_resting(&self, now: Instant) -> bool {
        self.slowed
            .is_some_and(|interval| now - self.asked < interval)
    }

    pub(super) fn handle_query(&mut self, now: Instant) {
        self.asked = now;
    }

    /// Decides whether and how much to slow `rule` down, from the duration of its query that has just ended. The
    /// duration includes the time that the query waited for the queries of other rules.
    pub(super) fn handle_answer(&mut self, rule: &CompiledRule, now: Instant) {
        let took = now - self.asked;
        let longest = INTERVAL_MAX.min(rule.window() / EVALUATIONS_PER_WINDOW_MIN);
        let factor = (took * TIME_DIVISOR)
            .min(longest)
            .div_duration_f64(rule.interval()) as u32;
        let slowed = (factor > 1).then(|| rule.interval() * factor);
        if slowed != self.slowed {
            tracing::debug!(
                rule = rule.name(),
                ?took,
                ?slowed,
                "the cost of a rule has changed its interval"
            );
        }
        self.slowed = slowed;
    }
}

/// The timer for a spilled rule's next attempt to keep its windows in memory. An attempt can succeed if the number of
/// selected series has fallen since the rule spilled.
#[derive(Debug, Default)]
pub(super) struct BufferRetry {
    due: Option<Instant>,
    pause: Duration,
}

impl BufferRetry {
    /// Returns whether the spilled rule should now try to return to the buffer. Starts the timer if it is not running,
    /// so call this only while the rule is spilled.
    pub(super) fn poll(&mut self, now: Instant) -> bool {
        if self.due.is_none() {
            self.pause = (2 * self.pause).clamp(RETRY_MIN, RETRY_MAX);
            self.due = Some(now + self.pause);
        }
        self.due.take_if(|due| now >= *due).is_some()
    }
}
