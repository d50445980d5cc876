//! Per-host bandwidth limits with a drop-tail queue.

use peermon_model::Instant;
use std::time::Duration;

/// The capacity of a host's network link, in each direction.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct RateLimit {
    /// Bytes per second, including IP and UDP headers.
    pub rate: f64,
    /// Queue size in bytes. Datagrams that do not fit are dropped.
    pub queue: usize,
}

/// Size of the IPv4 and UDP headers.
pub(crate) const HEADER_BYTES: usize = 28;

/// Enforces a [`RateLimit`].
#[derive(Clone, Debug)]
pub(super) struct Shaper {
    pub(super) limit: RateLimit,
    /// The time at which the queue drains, indexed by [`Direction`].
    busy_until: [Instant; 2],
}

/// The direction of traffic, relative to the host.
#[derive(Clone, Copy, Debug)]
pub(super) enum Direction {
    Out,
    In,
}

impl Shaper {
    pub(super) fn new(limit: RateLimit) -> Self {
        Shaper {
            limit,
            busy_until: [Instant::ZERO; 2],
        }
    }

    /// Queues `payload` bytes and returns their departure time, or `None` if the queue is full.
    pub(super) fn enqueue(
        &mut self,
        direction: Direction,
        now: Instant,
        payload: usize,
    ) -> Option<Instant> {
        let busy_until = &mut self.busy_until[direction as usize];
        let bytes = (payload + HEADER_BYTES) as f64;
        let queued = (*busy_until - now).as_secs_f64() * self.limit.rate;
        if queued + bytes > self.limit.queue as f64 {
            return None;
        }

        *busy_until = (*busy_until).max(now) + Duration::from_secs_f64(bytes / self.limit.rate);
        Some(*busy_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shaper_limits_rate_and_drops_overflow() {
        let mut shaper = Shaper::new(RateLimit {
            rate: 10_000.0,
            queue: 5_000,
        });
        let now = Instant::from_millis(7);
        let departures: Vec<_> = (0..10)
            .map(|_| shaper.enqueue(Direction::Out, now, 972))
            .collect();
        let at = |ms| Some(Instant::from_millis(ms));
        assert_eq!(
            departures[..6],
            [at(107), at(207), at(307), at(407), at(507), None]
        );
        assert_eq!(
            shaper.enqueue(Direction::In, now, 972),
            at(107),
            "directions are independent"
        );
        assert_eq!(
            shaper.enqueue(Direction::Out, Instant::from_millis(107), 972),
            at(607)
        );
        assert_eq!(
            shaper.enqueue(Direction::Out, Instant::from_millis(9_000), 972),
            at(9_100)
        );
    }
}
