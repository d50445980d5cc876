//! A moving average of an amount per second.

use std::time::Duration;
use tokio::time::Instant;

const TIME_CONSTANT_SECONDS: f64 = 5.0;

pub(crate) struct Meter {
    started: Instant,
    updated: Instant,
    sum: f64,
}

impl Default for Meter {
    fn default() -> Self {
        let now = Instant::now();
        Meter {
            started: now,
            updated: now,
            sum: 0.0,
        }
    }
}

impl Meter {
    pub(crate) fn add(&mut self, amount: f64) {
        let now = Instant::now();
        self.sum = self.sum * decay(now - self.updated) + amount;
        self.updated = now;
    }

    pub(crate) fn per_second(&self) -> f64 {
        // A new meter has covered only part of the time constant.
        let seconds = TIME_CONSTANT_SECONDS * (1.0 - decay(self.started.elapsed()));
        self.sum * decay(self.updated.elapsed()) / seconds.max(1.0)
    }
}

fn decay(elapsed: Duration) -> f64 {
    (-elapsed.as_secs_f64() / TIME_CONSTANT_SECONDS).exp()
}
