//! Limits the time that tests take in each hour.

use peermon_model::{Instant, TokenBucket};
use std::time::Duration;

const HOUR_SECONDS: f64 = 3600.0;

/// Time that can be spent at once, and that returns over an hour.
#[derive(Default)]
pub(crate) struct HourlyBudget(Option<TokenBucket>);

impl HourlyBudget {
    /// Spends `time` out of `per_hour`. Returns `false`, and spends nothing, if less is left.
    pub(crate) fn try_spend(&mut self, time: Duration, per_hour: Duration, now: Instant) -> bool {
        let capacity = per_hour.as_secs_f64();
        let rate = capacity / HOUR_SECONDS;
        // A changed limit starts a new budget.
        self.0.take_if(|bucket| bucket.capacity() != capacity);
        let bucket = self
            .0
            .get_or_insert_with(|| TokenBucket::new(rate, capacity, now));
        bucket.try_take(time.as_secs_f64(), now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spent_time_returns_over_an_hour() {
        let mut budget = HourlyBudget::default();
        for (minute, seconds, allowed) in [(0, 60, true), (29, 30, false), (31, 30, true)] {
            let now = Instant::ZERO + Duration::from_mins(minute);
            let time = Duration::from_secs(seconds);
            assert_eq!(budget.try_spend(time, Duration::from_mins(1), now), allowed);
        }
    }
}
