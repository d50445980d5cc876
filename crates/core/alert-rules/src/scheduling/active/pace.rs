//! Limits the cost of a rule whose windows are too large for memory, or take long to read.

use crate::definition::compiled::CompiledRule;
use peermon_model::Instant;
use std::time::Duration;

/// A rule's queries may take one part in this many of the time.
const TIME_DIVISOR: u32 = 20;
/// However costly it is, a rule runs this often in its window.
const EVALUATIONS_PER_WINDOW_MIN: u32 = 10;
/// The longest time by which it delays an alert, besides that of the query itself.
const INTERVAL_MAX: Duration = Duration::from_mins(3);
/// How long a rule stays with the store before it tries its buffer again. The time doubles with each attempt.
const RETRY_MIN: Duration = Duration::from_mins(30);
const RETRY_MAX: Duration = Duration::from_hours(24);

/// How often a rule is evaluated by queries.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When its last scheduled query began.
    asked: Instant,
    /// The time between its queries, if that is longer than its interval.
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

    /// Takes the end of a scheduled query over long windows. Its time includes the wait for those of other rules.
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

/// When a rule that reads its windows from the store tries its buffer again, because targets or a flood may have gone.
#[derive(Debug, Default)]
pub(super) struct BufferRetry {
    due: Option<Instant>,
    pause: Duration,
}

impl BufferRetry {
    /// Returns whether it is time. Call it only while the rule is with the store.
    pub(super) fn poll(&mut self, now: Instant) -> bool {
        if self.due.is_none() {
            self.pause = (2 * self.pause).clamp(RETRY_MIN, RETRY_MAX);
            self.due = Some(now + self.pause);
        }
        self.due.take_if(|due| now >= *due).is_some()
    }
}
