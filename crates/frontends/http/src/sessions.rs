//! Browser sessions, which are lost on restart.

use crate::limits;
use axum::http::{HeaderMap, header};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use std::collections::BTreeMap;
use std::time::Instant;

/// Length of a session ID. 128 random bits cannot be guessed.
const ID_BYTES: usize = 16;

/// The last use and the token of each session. Keyed by a hash of the ID, so that lookup time does
/// not leak IDs.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<[u8; 32], (Instant, String)>>);

impl Sessions {
    /// Creates a session and returns its secret ID, evicting the least recently used session of
    /// the same token if necessary.
    ///
    /// Returns `None` if the system's random number generator fails.
    pub(crate) fn open(&self, token: &str, now: Instant) -> Option<String> {
        let mut bytes = [0; ID_BYTES];
        SystemRandom::new().fill(&mut bytes).ok()?;
        let id = data_encoding::HEXLOWER.encode(&bytes);

        let mut sessions = self.0.lock();
        sessions.retain(|_, (last_used, _)| {
            now.saturating_duration_since(*last_used) < limits::SESSION_IDLE_TIMEOUT
        });
        let own = sessions.iter().filter(|(_, (_, other))| other == token);
        if own.clone().count() >= limits::SESSIONS_MAX
            && let Some((&oldest, _)) = own.min_by_key(|(_, (last_used, _))| *last_used)
        {
            sessions.remove(&oldest);
        }
        sessions.insert(hash(&id), (now, token.into()));
        Some(id)
    }

    /// Resets a session's idle timer and returns its token, unless it is unknown or has expired.
    pub(crate) fn refresh(&self, id: &str, now: Instant) -> Option<String> {
        let mut sessions = self.0.lock();
        match sessions.get_mut(&hash(id)) {
            Some((last_used, token))
                if now.saturating_duration_since(*last_used) < limits::SESSION_IDLE_TIMEOUT =>
            {
                *last_used = now;
                Some(token.clone())
            }
            _ => None,
        }
    }

    /// Ends a session, if it exists.
    pub(crate) fn close(&self, id: &str) {
        self.0.lock().remove(&hash(id));
    }
}

fn hash(id: &str) -> [u8; 32] {
    digest(&SHA256, id.as_bytes())
        .as_ref()
        .try_into()
        .expect("SHA-256 has 32 bytes")
}

/// Returns the session cookie's name. It includes the port because all daemons on a host share the
/// browser's cookies.
pub(crate) fn cookie_name(port: u16) -> String {
    format!("peermon-{port}")
}

/// Extracts the session ID from a request's cookies.
pub(crate) fn session_id(headers: &HeaderMap, port: u16) -> Option<&str> {
    let expected = cookie_name(port);
    let cookies = headers
        .get_all(header::COOKIE)
        .iter()
        .filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(';'));
    cookies
        .filter_map(|c| c.trim().split_once('='))
        .find(|(name, _)| *name == expected)
        .map(|(_, id)| id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn sessions_end_on_idle_timeout_or_close() {
        let sessions = Sessions::default();
        let now = Instant::now();
        let [a, b] = [(); 2].map(|()| sessions.open("a", now).expect("random numbers"));
        assert!(a != b && a.len() == 2 * ID_BYTES);

        let before_expiry = now + limits::SESSION_IDLE_TIMEOUT - Duration::from_secs(1);
        assert!(
            sessions.refresh(&a, before_expiry).is_some(),
            "a should still be valid"
        );
        sessions.close("unknown");
        let at_expiry = now + limits::SESSION_IDLE_TIMEOUT;
        assert_eq!(
            (
                sessions.refresh(&a, at_expiry).is_some(),
                sessions.refresh(&b, at_expiry).is_some()
            ),
            (true, false),
            "only the idle session should expire"
        );

        sessions.close(&a);
        assert!(sessions.refresh(&a, at_expiry).is_none());
        assert!(
            sessions.refresh("", at_expiry).is_none()
                && sessions.refresh(&"x".repeat(5000), at_expiry).is_none()
        );
    }

    #[test]
    fn least_recently_used_session_is_evicted() {
        let sessions = Sessions::default();
        let now = Instant::now();
        let at = |i: usize| now + Duration::from_secs(i as u64);
        let other = sessions.open("b", now).expect("random numbers");
        let ids: Vec<_> = (0..limits::SESSIONS_MAX)
            .map(|i| sessions.open("a", at(i)).expect("random numbers"))
            .collect();
        assert!(
            sessions
                .refresh(&ids[0], at(limits::SESSIONS_MAX))
                .is_some()
        );
        let new = sessions
            .open("a", at(limits::SESSIONS_MAX + 1))
            .expect("random numbers");
        let then = at(limits::SESSIONS_MAX + 2);
        assert_eq!(
            [&ids[0], &ids[1], &ids[2], &new, &other]
                .map(|id| sessions.refresh(id, then).is_some()),
            [true, false, true, true, true]
        );
    }
}
