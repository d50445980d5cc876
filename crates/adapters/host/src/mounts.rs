//! Helpers for parsing `/proc/mounts` and `/proc/self/mountinfo`.

use crate::text::split_fields;
use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// Decodes the octal escapes that the kernel uses for spaces, tabs, newlines and backslashes.
pub fn unescape(field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&first, tail)) = rest.split_first() {
        match (first, tail) {
            (
                b'\\',
                [
                    a @ b'0'..=b'3',
                    b @ b'0'..=b'7',
                    c @ b'0'..=b'7',
                    after @ ..,
                ],
            ) => {
                out.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                rest = after;
            }
            _ => {
                out.push(first);
                rest = tail;
            }
        }
    }
    out
}

/// Returns the server name of a device of the form `server:/path` or `//server/share`.
pub fn server(device: &str) -> Option<&str> {
    match device.strip_prefix("//") {
        Some(share) => share.split('/').next(),
        None => device.split_once(":/").map(|(server, _)| server),
    }
}

/// Converts `/proc/self/mountinfo` to the format of `/proc/mounts`, using the superblock options.
///
/// Unlike per-mount options, these are unaffected by service sandboxing. This is the fallback when
/// `hidepid` hides `/proc/1/mounts`.
pub fn mountinfo_to_mounts(mountinfo: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    for line in mountinfo.split(|b| *b == b'\n') {
        let fields: Vec<_> = split_fields(line).collect();
        let type_index = fields
            .iter()
            .position(|w| *w == b"-")
            .map(|index| index + 1);
        if let Some(&[fs_type, device, options]) =
            type_index.and_then(|index| fields.get(index..index + 3))
            && let Some(mountpoint) = fields.get(4)
        {
            out.extend([device, mountpoint, fs_type, options].join(&b' '));
            out.push(b'\n');
        }
    }
    out
}

/// Returns whether the mount options include `ro`, or `emergency_ro`, which ext4 sets after an
/// error since Linux 6.15.
pub fn is_read_only(options: &[u8]) -> bool {
    options
        .split(|b| *b == b',')
        .any(|o| o == b"ro" || o == b"emergency_ro")
}

/// Returns whether `dir` is read-only in the mount table of PID 1, or `None` if no mount matches.
///
/// The daemon's own mount table can differ because of service sandboxing.
pub fn is_read_only_on_host(init_mounts: &[u8], dir: &Path) -> Option<bool> {
    let mounts = init_mounts.split(|b| *b == b'\n').filter_map(|line| {
        let mut fields = split_fields(line);
        let mountpoint = PathBuf::from(OsString::from_vec(unescape(fields.nth(1)?)));
        let options = fields.nth(1)?;
        dir.starts_with(&mountpoint)
            .then(|| (mountpoint.components().count(), is_read_only(options)))
    });

    // On a tie, `max_by_key` returns the last mount, which is the one that shadows the others.
    mounts
        .max_by_key(|(depth, _)| *depth)
        .map(|(_, read_only)| read_only)
}

/// Returns whether `mountpoint` is strictly below an autofs directory, and so may expire when
/// unused. Direct autofs mounts are treated as permanent.
pub fn is_automounted(mountpoint: &Path, autofs_dirs: &HashSet<PathBuf>) -> bool {
    let mut parents = mountpoint.ancestors().skip(1);
    parents.any(|parent| autofs_dirs.contains(parent))
}

/// The visible mounts in the order of a mount table, in which a later mount hides an earlier one at
/// the same path.
pub struct VisibleMounts<T> {
    list: Vec<Option<T>>,
    positions: HashMap<PathBuf, usize>,
}

impl<T> Default for VisibleMounts<T> {
    fn default() -> Self {
        VisibleMounts {
            list: Vec::new(),
            positions: HashMap::new(),
        }
    }
}

impl<T> VisibleMounts<T> {
    /// Removes the mount at `mountpoint`, if there is one.
    pub fn hide(&mut self, mountpoint: &Path) {
        if let Some(position) = self.positions.remove(mountpoint) {
            self.list[position] = None;
        }
    }

    /// Appends a mount. Call [`Self::hide`] first if it covers another.
    pub fn push(&mut self, mountpoint: PathBuf, mount: T) {
        self.positions.insert(mountpoint, self.list.len());
        self.list.push(Some(mount));
    }

    /// Returns the mounts that are not hidden, in order.
    pub fn into_vec(self) -> Vec<T> {
        self.list.into_iter().flatten().collect()
    }
}

/// Sorts `mounts` so that one of every group, such as a server, precedes a second one of any.
pub fn interleave<T>(mounts: Vec<T>, group: impl Fn(&T) -> &str) -> Vec<T> {
    let mut counts = HashMap::<String, usize>::new();
    let mut ranked = Vec::with_capacity(mounts.len());
    for mount in mounts {
        let count = counts.entry(group(&mount).into()).or_default();
        *count += 1;
        ranked.push((*count, mount));
    }
    ranked.sort_by_key(|(count, _)| *count);
    ranked.into_iter().map(|(_, mount)| mount).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn unescape_decodes_octal() {
        assert_eq!(unescape(b"a\\134b\\04"), b"a\\b\\04");
    }

    #[test]
    fn server_is_parsed_from_device() {
        let servers = [
            "nas:/h/ada",
            "//nas/ada",
            "[fd00::1]:/h",
            "/dev/sda1",
            "sshfs#ada@nas:",
        ]
        .map(server);
        assert_eq!(
            servers,
            [Some("nas"), Some("nas"), Some("[fd00::1]"), None, None]
        );
    }

    #[test]
    fn read_only_check_uses_innermost_visible_mount() {
        let init_mounts =
            b"/dev/a / ext4 rw,noatime 0 0\n/dev/b /data xfs ro 0 0\n/dev/c /data xfs rw 0 0\n/dev/d /data/old xfs rw,ro 0 0\n";
        let read_only = |dir: &str| is_read_only_on_host(init_mounts, Path::new(dir));
        assert_eq!(
            (
                read_only("/tmp"),
                read_only("/data/new"),
                read_only("/data/old/x")
            ),
            (Some(false), Some(false), Some(true))
        );
        assert_eq!(is_read_only_on_host(b"", Path::new("/tmp")), None);
    }

    #[test]
    fn mountinfo_conversion_uses_superblock_options() {
        let info = b"36 35 8:1 / / ro,relatime shared:1 - ext4 /dev/a rw,errors=remount-ro\n\
            37 36 8:2 / /my\\040data ro - xfs /dev/b ro\nshort - x\n\n";
        assert_eq!(
            mountinfo_to_mounts(info),
            b"/dev/a / ext4 rw,errors=remount-ro\n/dev/b /my\\040data xfs ro\n"
        );
    }

    proptest! {
        #[test]
        fn unescape_accepts_any_input(word in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(unescape(&word).len() <= word.len());
        }
    }
}
