//! Limits the cost of a rule whose windows are too large for memory, or take long to read.

use crate::definition::compiled::CompiledRule;
use peermon_model::Instant;
use std::time::Duration;

/// The ratio of a costly rule's interval to its query time. A query that takes 1 s runs about every 20 s.
const TIME_DIVISOR: u32 = 20;
/// Slowing a rule down leaves at least this many evaluations per window length.
const EVALUATIONS_PER_WINDOW_MIN: u32 = 10;
/// The longest interval to which a rule is slowed down, which bounds the delay of its alerts.
const INTERVAL_MAX: Duration = Duration::from_mins(3);
/// The first wait before a rule whose windows did not fit in memory tries its buffer again. Each attempt doubles the
/// wait.
const RETRY_MIN: Duration = Duration::from_mins(30);
/// The longest wait between attempts to use the buffer again.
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

    /// Returns whether the rule skips its scheduled queries for now.
    pub(super) fn is_resting(&self, now: Instant) -> bool {
        self.slowed
            .is_some_and(|interval| now - self.asked < interval)
    }

    pub(super) fn handle_query(&mut self, now: Instant) {
        self.asked = now;
    }

    /// Sets the interval from the duration of the query that has just ended, including the time queued behind other
    /// rules.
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

/// The timer after which a rule whose windows did not fit in memory tries its buffer again. The rule may select fewer
/// series by then.
#[derive(Debug, Default)]
pub(super) struct BufferRetry {
    due: Option<Instant>,
    pause: Duration,
}

impl BufferRetry {
    /// Returns whether to try the buffer again now. Call this only while the rule reads its windows from the store.
    pub(super) fn poll(&mut self, now: Instant) -> bool {
        if self.due.is_none() {
            self.pause = (2 * self.pause).clamp(RETRY_MIN, RETRY_MAX);
            self.due = Some(now + self.pause);
        }
        self.due.take_if(|due| now >= *due).is_some()
    }
}
