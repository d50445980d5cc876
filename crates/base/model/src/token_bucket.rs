//! Rate limiting with caller-supplied time.

use crate::Instant;

/// A token bucket that can be overdrawn by work that must not be delayed.
///
/// The default bucket is empty and does not refill until [`TokenBucket::set_rate`] is called.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokenBucket {
    rate: f64,
    capacity: f64,
    tokens: f64,
    refilled_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket that gains `rate` tokens per second.
    pub fn new(rate: f64, capacity: f64, now: Instant) -> Self {
        TokenBucket {
            rate,
            capacity,
            tokens: capacity,
            refilled_at: now,
        }
    }

    /// Changes the rate and capacity that the next refill uses.
    pub fn set_rate(&mut self, rate: f64, capacity: f64) {
        self.rate = rate;
        self.capacity = capacity;
    }

    /// Returns the maximum balance.
    pub fn capacity(&self) -> f64 {
        self.capacity
    }

    /// Returns the balance without refilling. It is negative while the bucket is overdrawn.
    pub fn tokens(&self) -> f64 {
        self.tokens
    }

    /// Adds the tokens earned since the last refill and returns them, including any overflow.
    pub fn refill(&mut self, now: Instant) -> f64 {
        let earned = (now - self.refilled_at).as_secs_f64() * self.rate;
        self.tokens = (self.tokens + earned).min(self.capacity);
        self.refilled_at = now;
        earned
    }

    /// Refills the bucket and takes `amount` tokens. Returns `false` if there are too few.
    pub fn try_take(&mut self, amount: f64, now: Instant) -> bool {
        self.refill(now);
        let allowed = self.tokens >= amount;
        if allowed {
            self.tokens -= amount;
        }
        allowed
    }

    /// Takes `amount` tokens unconditionally. Debt beyond `max_debt` is forgiven.
    pub fn charge(&mut self, amount: f64, max_debt: f64) {
        self.tokens = (self.tokens - amount).max(-max_debt);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refills_at_rate_up_to_capacity() {
        let mut bucket = TokenBucket::new(10.0, 20.0, Instant::ZERO);
        for (millis, amount, allowed) in [
            (0, 20.0, true),
            (500, 6.0, false),
            (500, 5.0, true),
            (60_000, 21.0, false),
            (60_000, 20.0, true),
        ] {
            let now = Instant::from_millis(millis);
            assert_eq!(bucket.try_take(amount, now), allowed, "at {millis} ms");
        }
    }

    #[test]
    fn debt_is_capped_and_repaid_first() {
        let mut bucket = TokenBucket::new(10.0, 20.0, Instant::ZERO);
        bucket.charge(1_000.0, 10.0);
        assert!(!bucket.try_take(1.0, Instant::from_millis(1_000)));
        assert!(bucket.try_take(10.0, Instant::from_millis(2_000)));
    }
}
