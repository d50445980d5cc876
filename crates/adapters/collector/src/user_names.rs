//! User name lookup from `/etc/passwd`.
//!
//! Directory services such as LDAP are not queried because they can block for seconds. Their users
//! are shown by UID.

use crate::limits::{FILE_BYTES_MAX, USER_NAMES_INTERVAL};
use peermon_host::file::read_bounded;
use peermon_host::text::{lossy_str, parse_u64};
use peermon_model::Instant;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

/// A cache of user names by UID.
pub(crate) struct UserNames {
    file: PathBuf,
    checked_at: Option<Instant>,
    modified: Option<SystemTime>,
    names: HashMap<u32, Arc<str>>,
}

impl UserNames {
    /// Creates an empty cache. Call [`Self::refresh`] to load `file`.
    pub(crate) fn new(file: PathBuf) -> Self {
        UserNames {
            file,
            checked_at: None,
            modified: None,
            names: HashMap::new(),
        }
    }

    /// Reloads the file if it has changed, checking at most once per [`USER_NAMES_INTERVAL`].
    pub(crate) fn refresh(&mut self, now: Instant) {
        if self
            .checked_at
            .is_some_and(|at| now.since(at) < USER_NAMES_INTERVAL)
        {
            return;
        }

        self.checked_at = Some(now);
        let modified = std::fs::metadata(&self.file)
            .and_then(|m| m.modified())
            .ok();
        if self.modified.is_none() || self.modified != modified {
            self.modified = modified;
            let text = read_bounded(&self.file, FILE_BYTES_MAX)
                .ok()
                .flatten()
                .unwrap_or_default();
            self.names = text
                .split(|b| *b == b'\n')
                .filter_map(parse_passwd_line)
                .collect();
        }
    }

    /// Returns the UID of the user with this name.
    pub(crate) fn id(&self, user: &str) -> Option<u32> {
        self.names
            .iter()
            .find_map(|(uid, name)| (**name == *user).then_some(*uid))
    }

    /// Returns the user's name, or the UID as a string if the user is unknown.
    pub(crate) fn name(&mut self, uid: u32) -> Arc<str> {
        Arc::clone(
            self.names
                .entry(uid)
                .or_insert_with(|| uid.to_string().into()),
        )
    }
}

/// Returns the UID and name from a line such as `ada:x:1000:1000:Ada:DIRECTORY:/bin/sh`.
fn parse_passwd_line(line: &[u8]) -> Option<(u32, Arc<str>)> {
    let mut fields = line.split(|b| *b == b':');
    let user = fields.next().filter(|u| !u.is_empty())?;
    Some((
        parse_u64(fields.nth(1)?)?.try_into().ok()?,
        lossy_str(user).into(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_users_fall_back_to_uid() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("passwd");
        std::fs::write(
            &file,
            "root:x:0:0::/root:/bin/sh\nada:x:1000:1000\n:x:7:7\nnonsense\nbob:x:-1:0\n",
        )
        .expect("written");

        let mut names = UserNames::new(file);
        assert_eq!(&*names.name(1000), "1000", "before the list is read");
        names.refresh(Instant::ZERO);
        for (uid, name) in [
            (0, "root"),
            (1000, "ada"),
            (7, "7"),
            (4_294_967_295, "4294967295"),
        ] {
            assert_eq!(&*names.name(uid), name);
        }
    }
}
