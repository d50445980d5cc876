//! Browser sessions. They are saved in a file, so that they survive a restart.

use crate::limits::{SESSION_IDLE_TIMEOUT, SESSIONS_MAX};
use axum::http::{HeaderMap, header};
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use peermon_localfile::{Access, Error};
use peermon_model::NodeId;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use ring::{digest, hmac};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Length of a session ID. 128 random bits cannot be guessed.
const ID_BYTES: usize = 16;
/// The use of a session is saved once in this time, so after a restart it can expire that much early.
const SAVE_INTERVAL: Duration = Duration::from_mins(30);
/// The size of the file. A session takes about 350 bytes.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// What a session was opened with. It is checked on each request, so revoking it ends the session.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Login {
    Token(String),
    /// The public key of an administrator.
    Key(NodeId),
}

/// The open sessions.
pub(crate) struct Sessions(Arc<Shared>);

struct Shared {
    /// By a hash of the ID, so that neither the file nor the lookup time reveals IDs.
    sessions: Mutex<BTreeMap<String, Session>>,
    /// Locked while the file is written, so that an older state cannot replace a newer one.
    file: Mutex<Option<PathBuf>>,
}

#[derive(Serialize, Deserialize)]
struct Session {
    /// The [`Login`], encrypted with a key that only the session's ID gives.
    login: String,
    /// A hash of the [`Login`], for its limit.
    owner: String,
    /// In Unix seconds.
    last_used: u64,
}

impl Sessions {
    /// Reads the sessions in `file`. If that fails, everybody has to log in again.
    pub(crate) fn load(file: Option<PathBuf>) -> Sessions {
        Sessions(Arc::new(Shared {
            sessions: Mutex::new(file.as_deref().and_then(read).unwrap_or_default()),
            file: Mutex::new(file),
        }))
    }

    /// Creates a session and returns its secret ID, evicting the least recently used session of
    /// the same login if necessary.
    ///
    /// Returns `None` if the system's random number generator fails.
    pub(crate) fn open(&self, login: &Login, now: SystemTime) -> Option<String> {
        let mut bytes = [0; ID_BYTES];
        SystemRandom::new().fill(&mut bytes).ok()?;
        let id = HEXLOWER.encode(&bytes);

        let mut text = serde_json::to_vec(login).expect("a login serialises to JSON");
        let owner = hash(&text);
        let (key, nonce) = cipher(&id);
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut text)
            .ok()?;

        let mut sessions = self.0.sessions.lock();
        sessions.retain(|_, session| session.is_current(now));
        let own = sessions.iter().filter(|(_, other)| other.owner == owner);
        if own.clone().count() >= SESSIONS_MAX
            && let Some((oldest, _)) = own.min_by_key(|(_, session)| session.last_used)
        {
            let oldest = oldest.clone();
            sessions.remove(&oldest);
        }
        let session = Session {
            login: HEXLOWER.encode(&text),
            owner,
            last_used: unix_seconds(now),
        };
        sessions.insert(hash(id.as_bytes()), session);
        drop(sessions);
        self.save();
        Some(id)
    }

    /// Resets a session's idle timer and returns its login, unless it is unknown or has expired.
    pub(crate) fn refresh(&self, id: &str, now: SystemTime) -> Option<Login> {
        let mut sessions = self.0.sessions.lock();
        let session = sessions.get_mut(&hash(id.as_bytes()));
        let session = session.filter(|session| session.is_current(now))?;
        let before = std::mem::replace(&mut session.last_used, unix_seconds(now));
        let mut text = HEXLOWER.decode(session.login.as_bytes()).ok()?;
        drop(sessions);
        if before / SAVE_INTERVAL.as_secs() != unix_seconds(now) / SAVE_INTERVAL.as_secs() {
            self.save();
        }

        let (key, nonce) = cipher(id);
        serde_json::from_slice(key.open_in_place(nonce, Aad::empty(), &mut text).ok()?).ok()
    }

    /// Ends a session, if it exists.
    pub(crate) fn close(&self, id: &str) {
        let closed = self.0.sessions.lock().remove(&hash(id.as_bytes()));
        if closed.is_some() {
            self.save();
        }
    }

    /// Writes the file, on another thread if this one runs the server.
    fn save(&self) {
        let shared = self.0.clone();
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(move || shared.write())),
            Err(_) => shared.write(),
        }
    }
}

impl Shared {
    fn write(&self) {
        // If a disk hangs, further writers give up instead of taking a thread each.
        let file = self.file.try_lock_for(Duration::from_secs(5));
        let Some(path) = file.as_ref().and_then(|file| file.as_deref()) else {
            return;
        };
        let text = serde_json::to_vec(&*self.sessions.lock()).expect("sessions serialise to JSON");
        if let Err(error) = peermon_localfile::write_durably_with(path, &text, 0o600, |_| Ok(())) {
            tracing::warn!(path = %path.display(), %error, "cannot save the browser sessions");
        }
    }
}

impl Session {
    fn is_current(&self, now: SystemTime) -> bool {
        unix_seconds(now).saturating_sub(self.last_used) < SESSION_IDLE_TIMEOUT.as_secs()
    }
}

fn read(path: &Path) -> Option<BTreeMap<String, Session>> {
    let error = match peermon_localfile::read(path, Access::Configured, FILE_BYTES_MAX) {
        Ok(text) => match serde_json::from_slice(&text) {
            Ok(sessions) => return Some(sessions),
            Err(error) => error.to_string(),
        },
        Err(Error::Io(error)) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => error.to_string(),
    };
    tracing::warn!(path = %path.display(), %error, "cannot read the browser sessions");
    None
}

/// Returns the key of a session. It encrypts only one message, so the nonce can be constant.
fn cipher(id: &str) -> (LessSafeKey, Nonce) {
    let secret = hmac::Key::new(hmac::HMAC_SHA256, id.as_bytes());
    let bytes = hmac::sign(&secret, b"peermon session");
    let key = UnboundKey::new(&CHACHA20_POLY1305, bytes.as_ref()).expect("SHA-256 has 32 bytes");
    (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
}

fn hash(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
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

    fn token(text: &str) -> Login {
        Login::Token(text.into())
    }

    #[test]
    fn sessions_survive_a_restart_and_their_file_has_no_secret() {
        let directory = peermon_testbed::TestDir::new().expect("a directory");
        let file = directory.path().join("sessions.json");
        let now = SystemTime::now();
        let before = Sessions::load(Some(file.clone()));
        let [kept, closed] = [(); 2].map(|()| before.open(&token("secret"), now).expect("an ID"));
        before.close(&closed);
        let later = now + SESSION_IDLE_TIMEOUT * 3 / 4;
        before.refresh(&kept, later);

        let after = Sessions::load(Some(file.clone()));
        assert_eq!(after.refresh(&closed, now), None);
        let login = after.refresh(&kept, later + SESSION_IDLE_TIMEOUT / 2);
        assert_eq!(login, Some(token("secret")));

        let text = std::fs::read_to_string(&file).expect("the file");
        for secret in [kept.as_str(), "secret", &HEXLOWER.encode(b"secret")] {
            assert!(!text.contains(secret), "{text}");
        }
        std::fs::write(&file, "{").expect("a damaged file");
        assert_eq!(Sessions::load(Some(file)).refresh(&kept, later), None);
    }

    #[test]
    fn sessions_end_on_idle_timeout_or_close() {
        let sessions = Sessions::load(None);
        let now = SystemTime::now();
        let [a, b] = [(); 2].map(|()| sessions.open(&token("a"), now).expect("random numbers"));
        assert!(a != b && a.len() == 2 * ID_BYTES);

        let before_expiry = now + SESSION_IDLE_TIMEOUT - Duration::from_secs(1);
        assert!(
            sessions.refresh(&a, before_expiry).is_some(),
            "a should still be valid"
        );
        sessions.close("unknown");
        let at_expiry = now + SESSION_IDLE_TIMEOUT;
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
        let sessions = Sessions::load(None);
        let now = SystemTime::now();
        let at = |i: usize| now + Duration::from_secs(i as u64);
        let other = sessions.open(&token("b"), now).expect("random numbers");
        let ids: Vec<_> = (0..SESSIONS_MAX)
            .map(|i| sessions.open(&token("a"), at(i)).expect("random numbers"))
            .collect();
        assert!(sessions.refresh(&ids[0], at(SESSIONS_MAX)).is_some());
        let new = sessions
            .open(&token("a"), at(SESSIONS_MAX + 1))
            .expect("random numbers");
        let then = at(SESSIONS_MAX + 2);
        assert_eq!(
            [&ids[0], &ids[1], &ids[2], &new, &other]
                .map(|id| sessions.refresh(id, then).is_some()),
            [true, false, true, true, true]
        );
    }
}
