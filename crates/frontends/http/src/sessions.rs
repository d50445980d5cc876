//! Per-client state: browser sessions, failed logins and connection counts. All of it is lost on
//! restart.

use crate::limits;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Length of a session ID. 128 random bits cannot be guessed.
const ID_BYTES: usize = 16;

/// Active sessions and their last use. Keyed by a hash of the ID, so that lookup time does not leak
/// IDs.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<[u8; 32], Instant>>);

impl Sessions {
    /// Creates a session and returns its secret ID, evicting the least recently used session if
    /// necessary.
    ///
    /// Returns `None` if the system's random number generator fails.
    pub(crate) fn open(&self, now: Instant) -> Option<String> {
        let mut bytes = [0; ID_BYTES];
        SystemRandom::new().fill(&mut bytes).ok()?;
        let id = data_encoding::HEXLOWER.encode(&bytes);

        let mut sessions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        sessions.retain(|_, last_used| {
            now.saturating_duration_since(*last_used) < limits::SESSION_IDLE_TIMEOUT
        });
        while sessions.len() >= limits::SESSIONS_MAX {
            let oldest = sessions
                .iter()
                .min_by_key(|(_, last_used)| **last_used)
                .map(|(hash, _)| *hash);
            oldest.map(|hash| sessions.remove(&hash));
        }
        sessions.insert(hash(&id), now);
        Some(id)
    }

    /// Resets a session's idle timer. Returns `false` if the session is unknown or has expired.
    pub(crate) fn refresh(&self, id: &str, now: Instant) -> bool {
        let mut sessions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match sessions.get_mut(&hash(id)) {
            Some(last_used)
                if now.saturating_duration_since(*last_used) < limits::SESSION_IDLE_TIMEOUT =>
            {
                *last_used = now;
                true
            }
            _ => false,
        }
    }

    /// Ends a session, if it exists.
    pub(crate) fn close(&self, id: &str) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&hash(id));
    }
}

fn hash(id: &str) -> [u8; 32] {
    digest(&SHA256, id.as_bytes())
        .as_ref()
        .try_into()
        .expect("SHA-256 has 32 bytes")
}

/// Limits failed logins per address within a fixed window.
#[derive(Default)]
pub(crate) struct AuthThrottle(Mutex<BTreeMap<IpAddr, (Instant, u32)>>);

impl AuthThrottle {
    /// Checks whether `address` may try to authenticate. The error is the time until it may retry.
    pub(crate) fn check(&self, address: IpAddr, now: Instant) -> Result<(), Duration> {
        let failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match failures.get(&throttle_key(address)) {
            Some((since, n)) if *n >= limits::AUTH_FAILURES_MAX => {
                match limits::AUTH_FAILURE_WINDOW.checked_sub(now.saturating_duration_since(*since))
                {
                    Some(remaining) if !remaining.is_zero() => Err(remaining),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Counts a failed attempt from `address`.
    pub(crate) fn record_failure(&self, address: IpAddr, now: Instant) {
        let mut failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let expired =
            |since: &Instant| now.saturating_duration_since(*since) >= limits::AUTH_FAILURE_WINDOW;
        failures.retain(|_, (since, _)| !expired(since));
        // Bound memory use. Per-address limits would not stop an attacker with this many addresses
        // anyway.
        if failures.len() < limits::THROTTLED_ADDRESSES_MAX
            || failures.contains_key(&throttle_key(address))
        {
            failures.entry(throttle_key(address)).or_insert((now, 0)).1 += 1;
        }
    }
}

/// Limits the open TCP connections per client address.
#[derive(Default)]
pub(crate) struct ConnectionLimiter(Mutex<BTreeMap<IpAddr, usize>>);

/// Counts one connection against its address until dropped.
pub(crate) struct AddressPermit(Arc<ConnectionLimiter>, IpAddr);

impl ConnectionLimiter {
    /// Returns a permit, or `None` if `address` has reached its limit.
    pub(crate) fn acquire(self: &Arc<Self>, address: IpAddr) -> Option<AddressPermit> {
        // Count individual addresses, because all hosts on a LAN share a /64.
        let address = address.to_canonical();
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let open = counts.get(&address).copied().unwrap_or(0);
        (open < limits::CONNECTIONS_PER_ADDRESS_MAX).then(|| {
            counts.insert(address, open + 1);
            AddressPermit(self.clone(), address)
        })
    }
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        let mut counts = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
        match counts.get_mut(&self.1) {
            Some(n) if *n > 1 => *n -= 1,
            _ => drop(counts.remove(&self.1)),
        }
    }
}

/// Groups IPv6 addresses by /64, since one attacker usually controls the entire prefix.
fn throttle_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_end_on_idle_timeout_or_close() {
        let (sessions, now) = (Sessions::default(), Instant::now());
        let [a, b] = [(); 2].map(|()| sessions.open(now).expect("random numbers"));
        assert!(a != b && a.len() == 2 * ID_BYTES);

        let before_expiry = now + limits::SESSION_IDLE_TIMEOUT - Duration::from_secs(1);
        assert!(
            sessions.refresh(&a, before_expiry),
            "a should still be valid"
        );
        sessions.close("unknown");
        let at_expiry = now + limits::SESSION_IDLE_TIMEOUT;
        assert_eq!(
            (
                sessions.refresh(&a, at_expiry),
                sessions.refresh(&b, at_expiry)
            ),
            (true, false),
            "only the idle session should expire"
        );

        sessions.close(&a);
        assert!(!sessions.refresh(&a, at_expiry));
        assert!(
            !sessions.refresh("", at_expiry) && !sessions.refresh(&"x".repeat(5000), at_expiry)
        );
    }

    #[test]
    fn least_recently_used_session_is_evicted() {
        let (sessions, now) = (Sessions::default(), Instant::now());
        let at = |i: usize| now + Duration::from_secs(i as u64);
        let ids: Vec<_> = (0..limits::SESSIONS_MAX)
            .map(|i| sessions.open(at(i)).expect("random numbers"))
            .collect();
        assert!(sessions.refresh(&ids[0], at(limits::SESSIONS_MAX)));
        let new = sessions
            .open(at(limits::SESSIONS_MAX + 1))
            .expect("random numbers");
        let then = at(limits::SESSIONS_MAX + 2);
        assert_eq!(
            [&ids[0], &ids[1], &ids[2], &new].map(|id| sessions.refresh(id, then)),
            [true, false, true, true]
        );
    }

    #[test]
    fn failures_are_throttled_per_address_until_the_window_ends() {
        let (throttle, now) = (AuthThrottle::default(), Instant::now());
        let ip = |s: &str| s.parse::<IpAddr>().expect("an address");
        for i in 0..limits::AUTH_FAILURES_MAX {
            assert!(throttle.check(ip("2001:db8::1"), now).is_ok(), "{i}");
            throttle.record_failure(ip("2001:db8::1"), now);
        }

        assert_eq!(
            throttle.check(ip("2001:db8::2"), now),
            Err(limits::AUTH_FAILURE_WINDOW),
            "same /64 prefix"
        );
        for other in ["2001:db8:0:1::1", "::1", "10.0.0.1", "::ffff:10.0.0.1"] {
            assert!(throttle.check(ip(other), now).is_ok(), "{other}");
        }
        assert!(
            throttle
                .check(ip("2001:db8::2"), now + limits::AUTH_FAILURE_WINDOW)
                .is_ok()
        );
    }

    #[test]
    fn throttle_table_is_bounded() {
        let (throttle, now) = (AuthThrottle::default(), Instant::now());
        for i in 0..limits::THROTTLED_ADDRESSES_MAX as u32 + 10 {
            throttle.record_failure(std::net::Ipv4Addr::from_bits(i).into(), now);
        }
        assert_eq!(
            throttle.0.lock().expect("not poisoned").len(),
            limits::THROTTLED_ADDRESSES_MAX
        );
        throttle.record_failure(
            std::net::Ipv4Addr::from_bits(1).into(),
            now + limits::AUTH_FAILURE_WINDOW,
        );
        assert_eq!(throttle.0.lock().expect("not poisoned").len(), 1);
    }
}
