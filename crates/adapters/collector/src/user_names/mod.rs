//! The names of users: from `/etc/passwd`, and otherwise from the system's [`Directory`].

mod directory;

pub use directory::keep_user_names_in;

use crate::limits::{BACKGROUND_WAIT, FILE_BYTES_MAX, USER_NAMES_INTERVAL};
use directory::{Directory, SYSTEM};
use peermon_host::Root;
use peermon_host::file::read_bounded;
use peermon_host::text::{lossy_str, parse_u64};
use peermon_model::Instant;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// A cache of user names by UID.
pub(crate) struct UserNames {
    file: PathBuf,
    checked_at: Option<Instant>,
    modified: Option<SystemTime>,
    names: HashMap<u32, Arc<str>>,
    /// `None` for a host that is mounted in a container, whose lookups would find other users.
    directory: Option<Directory>,
    /// How much longer this round may wait for the directory.
    wait: Duration,
}

impl UserNames {
    /// Creates an empty cache. Call [`Self::refresh`] to load the host's file.
    pub(crate) fn new(root: &Root) -> Self {
        UserNames {
            file: root.path("etc/passwd"),
            checked_at: None,
            modified: None,
            names: HashMap::new(),
            directory: (root.is_host() && !root.is_mounted_host()).then(|| SYSTEM.clone()),
            wait: Duration::ZERO,
        }
    }

    /// Begins a round. Reloads the file if it has changed, checking at most once per
    /// [`USER_NAMES_INTERVAL`].
    pub(crate) fn refresh(&mut self, now: Instant) {
        self.wait = BACKGROUND_WAIT;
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
            self.names = read_passwd(&self.file);
        }
    }

    /// Returns the UID of the user with this name, without asking the directory.
    pub(crate) fn id(&self, user: &str) -> Option<u32> {
        let mut local = self.names.iter();
        let local = local.find_map(|(uid, name)| (**name == *user).then_some(*uid));
        local.or_else(|| self.directory.as_ref()?.known_id(user))
    }

    /// Returns the user's name, or the UID as a string if the user has none. Returns `None` while
    /// the directory has yet to answer.
    ///
    /// All calls of a round together block for at most [`BACKGROUND_WAIT`].
    pub(crate) fn name(&mut self, uid: u32) -> Option<Arc<str>> {
        match (self.names.get(&uid), &self.directory) {
            (Some(name), _) => Some(Arc::clone(name)),
            (None, Some(directory)) => {
                directory.name(uid, std::time::Instant::now(), &mut self.wait)
            }
            (None, None) => Some(number(uid)),
        }
    }

    /// Like [`Self::name`], for what is shown but is no label of a series.
    pub(crate) fn name_or_number(&mut self, uid: u32) -> Arc<str> {
        self.name(uid).unwrap_or_else(|| number(uid))
    }
}

fn number(uid: u32) -> Arc<str> {
    uid.to_string().into()
}

/// Returns the users in a file with the format of `/etc/passwd`, or none if it cannot be read.
fn read_passwd(file: &Path) -> HashMap<u32, Arc<str>> {
    let text = read_bounded(file, FILE_BYTES_MAX).ok().flatten();
    let text = text.unwrap_or_default();
    // The first name of a UID wins, so it is inserted last.
    let lines = text.rsplit(|b| *b == b'\n');
    lines.filter_map(parse_passwd_line).collect()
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
        let root = Root::at(dir.path(), |_| Err(std::io::ErrorKind::Unsupported.into()));
        std::fs::create_dir(root.path("etc")).expect("a directory");
        std::fs::write(
            root.path("etc/passwd"),
            "root:x:0:0::/root:/bin/sh\ntoor:x:0:0\nada:x:1000:1000\n:x:7:7\nnonsense\nbob:x:-1:0\n",
        )
        .expect("written");

        let mut names = UserNames::new(&root);
        names.refresh(Instant::ZERO);
        for (uid, name) in [
            (0, "root"),
            (1000, "ada"),
            (7, "7"),
            (4_294_967_295, "4294967295"),
        ] {
            assert_eq!(names.name(uid).as_deref(), Some(name));
        }
    }
}
