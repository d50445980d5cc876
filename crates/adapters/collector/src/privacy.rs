//! Decides whether the names of processes and their users may be published.

use crate::limits::FILE_BYTES_MAX;
use peermon_host::Root;
use peermon_host::file::read_bounded;
use peermon_host::mounts::unescape;
use peermon_host::text::split_fields;
use peermon_model::{Instant, ProcessPrivacy};
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// `/proc` can be remounted at any time, but the mount table can be long.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The configured [`ProcessPrivacy`], applied to the host.
pub(crate) struct Privacy {
    root: Root,
    configured: ProcessPrivacy,
    hidepid: Hidepid,
}

/// The time and result of the last check for `hidepid`, which collectors share.
pub(crate) type Hidepid = Arc<Mutex<Option<(Instant, bool)>>>;

impl Privacy {
    pub(crate) fn new(root: &Root, configured: ProcessPrivacy, hidepid: &Hidepid) -> Privacy {
        Privacy {
            root: root.clone(),
            configured,
            hidepid: Arc::clone(hidepid),
        }
    }

    /// Returns the level that applies now, which is never [`ProcessPrivacy::Auto`].
    pub(crate) fn level(&mut self, now: Instant) -> ProcessPrivacy {
        if self.configured != ProcessPrivacy::Auto {
            return self.configured;
        }
        let lock = || self.hidepid.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = lock().filter(|(at, _)| now.since(*at) < RECHECK_INTERVAL);
        let (checked_at, is_hidden) = recent.unwrap_or_else(|| (now, has_hidepid(&self.root)));
        *lock() = Some((checked_at, is_hidden));

        match is_hidden {
            true => ProcessPrivacy::Numbers,
            false => ProcessPrivacy::Names,
        }
    }
}

/// Returns whether ordinary users are kept from seeing each other's processes.
pub fn has_hidepid(root: &Root) -> bool {
    // A service manager can give the daemon a `/proc` of its own, with other options.
    let tables = ["proc/mounts", "proc/1/mounts"].map(|table| root.path(table));
    let mut tables = tables
        .iter()
        .filter_map(|path| read_bounded(path, FILE_BYTES_MAX).ok().flatten())
        .peekable();
    if tables.peek().is_none() {
        // The options are unknown, so assume the stricter ones.
        return root.is_host();
    }

    let own = root.path("proc");
    let mountpoints = [b"/proc", own.as_os_str().as_bytes()];
    tables.any(|table| mountpoints.iter().any(|path| is_hidden(&table, path)))
}

/// Returns whether the visible mount at `mountpoint`, which is the last one, has `hidepid`.
fn is_hidden(table: &[u8], mountpoint: &[u8]) -> bool {
    let options = table.rsplit(|byte| *byte == b'\n').find_map(|line| {
        let mut fields = split_fields(line);
        (unescape(fields.nth(1)?) == mountpoint).then(|| fields.nth(1))?
    });
    let options = options.unwrap_or_default().split(|byte| *byte == b',');
    options
        .filter_map(|option| option.strip_prefix(b"hidepid="))
        .any(|level| level != b"0" && level != b"off")
}
