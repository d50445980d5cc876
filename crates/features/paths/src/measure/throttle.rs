//! A rate limit that several threads share.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// The unused time that can be made up for, after a thread was not scheduled.
const CREDIT_MAX: Duration = Duration::from_millis(100);

/// Limits the total rate of all who charge it.
#[derive(Debug)]
pub(crate) struct Throttle {
    bits_per_second: f64,
    /// When the bytes so far will have been paid for.
    paid_at: Mutex<Instant>,
}

impl Throttle {
    /// Creates a limit, which must be positive.
    pub(crate) fn new(bits_per_second: f64) -> Throttle {
        Throttle {
            bits_per_second,
            paid_at: Mutex::new(Instant::now() - CREDIT_MAX),
        }
    }

    /// Returns the bytes that the rate allows in `time`.
    pub(crate) fn bytes_in(&self, time: Duration) -> usize {
        (self.bits_per_second / 8.0 * time.as_secs_f64()) as usize
    }

    /// Returns whether more bytes may pass now.
    pub(crate) fn is_open(&self) -> bool {
        *self.paid_at.lock() <= Instant::now()
    }

    /// Records `bytes` and returns `true`, if they may pass now.
    pub(crate) fn try_charge(&self, bytes: usize) -> bool {
        let is_open = self.is_open();
        if is_open {
            self.charge(bytes);
        }
        is_open
    }

    /// Records that `bytes` have passed.
    pub(crate) fn charge(&self, bytes: usize) {
        let cost = Duration::from_secs_f64(bytes as f64 * 8.0 / self.bits_per_second);
        let mut paid_at = self.paid_at.lock();
        *paid_at = (*paid_at).max(Instant::now() - CREDIT_MAX) + cost;
    }
}
