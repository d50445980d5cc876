//! Per-network rate limiting.

use crate::limits::{RATE_BUCKETS_MAX, RATE_PREFIX_BITS};
use peermon_model::{Instant, TokenBucket};
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// One token bucket for each client network.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    per_second: f64,
    buckets: HashMap<IpAddr, TokenBucket>,
    /// Shared by all networks beyond [`RATE_BUCKETS_MAX`].
    overflow: TokenBucket,
}

impl RateLimiter {
    /// Creates a limiter with a burst of twice `per_second`. Zero disables the limit.
    pub(crate) fn new(per_second: u32) -> RateLimiter {
        let per_second = f64::from(per_second);
        RateLimiter {
            per_second,
            buckets: HashMap::new(),
            overflow: TokenBucket::new(per_second, per_second * 2.0, Instant::ZERO),
        }
    }

    /// Takes a token from the client's bucket. Returns `false` if it is empty.
    pub(crate) fn try_acquire(&mut self, client: IpAddr, now: Instant) -> bool {
        if self.per_second == 0.0 {
            return true;
        }

        let rate = self.per_second;
        let burst = self.per_second * 2.0;
        let network = network(client);
        if !self.buckets.contains_key(&network) && self.buckets.len() >= RATE_BUCKETS_MAX {
            // A full bucket is equivalent to a new one, so it can be evicted.
            self.buckets.retain(|_, bucket| {
                bucket.refill(now);
                bucket.tokens() < burst
            });
        }
        let bucket = if self.buckets.len() < RATE_BUCKETS_MAX || self.buckets.contains_key(&network)
        {
            self.buckets
                .entry(network)
                .or_insert(TokenBucket::new(rate, burst, now))
        } else {
            &mut self.overflow
        };

        bucket.try_take(1.0, now)
    }
}

fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V4(a) => {
            Ipv4Addr::from_bits(a.to_bits() & (u32::MAX << (32 - RATE_PREFIX_BITS.0))).into()
        }
        IpAddr::V6(a) => {
            Ipv6Addr::from_bits(a.to_bits() & (u128::MAX << (128 - RATE_PREFIX_BITS.1))).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn at(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    #[test]
    fn each_network_has_its_own_rate_and_burst() {
        let mut limiter = RateLimiter::new(10);
        let client = "10.0.0.1";
        let neighbour = "10.0.0.9";
        let other_network = "10.0.1.1";
        let mut request =
            |address: &str, ms| limiter.try_acquire(address.parse().expect(address), at(ms));
        assert_eq!((0..50).filter(|_| request(client, 0)).count(), 20);
        assert!(
            !request(neighbour, 0),
            "addresses in one /24 should share a bucket"
        );
        assert!(request(other_network, 0));
        assert_eq!((0..50).filter(|_| request(client, 500)).count(), 5);
        assert_eq!(
            (0..50).filter(|_| request("::ffff:10.0.0.3", 1000)).count(),
            5,
            "IPv4-mapped addresses should count as IPv4"
        );
    }

    #[test]
    fn excess_networks_share_a_bucket_until_eviction() {
        let mut limiter = RateLimiter::new(1);
        let address = |i: usize| IpAddr::from(Ipv4Addr::from_bits((i as u32) << 8));
        for i in 0..RATE_BUCKETS_MAX {
            assert!(limiter.try_acquire(address(i), at(0)));
        }
        assert_eq!(
            (0..50)
                .filter(|i| limiter.try_acquire(address(RATE_BUCKETS_MAX + i), at(0)))
                .count(),
            2
        );
        assert_eq!(limiter.buckets.len(), RATE_BUCKETS_MAX);
        assert!(
            limiter.try_acquire(address(RATE_BUCKETS_MAX), at(5000)),
            "refilled buckets should be evicted"
        );
        assert_eq!(limiter.buckets.len(), 1);

        let mut unlimited = RateLimiter::new(0);
        assert!((0..1000).all(|_| unlimited.try_acquire(address(1), at(0))));
    }
}
