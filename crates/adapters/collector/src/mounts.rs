//! What the kernel's lists of mounts have in common.

use crate::text::words;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// A word of such a list: the kernel writes a space, a tab, a line's end and a backslash as `\` and three octal digits.
pub(crate) fn unescape(word: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(word.len());
    let mut rest = word;
    while let Some((&first, more)) = rest.split_first() {
        match (first, more) {
            (b'\\', [a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', after @ ..]) => {
                out.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                rest = after;
            }
            _ => {
                out.push(first);
                rest = more;
            }
        }
    }
    out
}

/// The server, if the device is `server:/path` or `//server/share`.
pub(crate) fn server(device: &str) -> Option<&str> {
    match device.strip_prefix("//") {
        Some(share) => share.split('/').next(),
        None => device.split_once(":/").map(|(server, _)| server),
    }
}

/// The mounts of `/proc/self/mountinfo` in the shape of `/proc/mounts`, with the options of each file system itself: a service manager cannot
/// make that read-only for one program. For when the list of the first process is not to be seen (hidepid).
pub(crate) fn by_file_system(mountinfo: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    for line in mountinfo.split(|b| *b == b'\n') {
        let all: Vec<_> = words(line).collect();
        let kind = all.iter().position(|w| *w == b"-").map(|at| at + 1);
        if let Some(&[kind, device, options]) = kind.and_then(|at| all.get(at..at + 3))
            && let Some(point) = all.get(4)
        {
            out.extend([device, point, kind, options].join(&b' '));
            out.push(b'\n');
        }
    }
    out
}

/// Whether the options of a mount say that nobody may write.
pub(crate) fn is_read_only(options: &[u8]) -> bool {
    options.split(|b| *b == b',').any(|o| o == b"ro")
}

/// Whether nobody may write to a directory, by the mounts of the first process: a service manager may have made it read-only for this one
/// alone. `None` if they do not tell.
pub(crate) fn is_read_only_for_all(first: &[u8], dir: &Path) -> Option<bool> {
    let mounts = first.split(|b| *b == b'\n').filter_map(|line| {
        let mut words = words(line);
        let point = PathBuf::from(OsString::from_vec(unescape(words.nth(1)?)));
        let options = words.nth(1)?;
        dir.starts_with(&point).then(|| (point.components().count(), is_read_only(options)))
    });
    // Of several at one place the last is the one that is seen.
    mounts.max_by_key(|(depth, _)| *depth).map(|(_, read_only)| read_only)
}

/// Whether it is mounted when somebody comes, and goes when nobody does: it lies within one of these automatic directories (autofs). What is
/// mounted right on one is a single file system, which may stay.
pub(crate) fn comes_and_goes(point: &Path, automatic: &[PathBuf]) -> bool {
    automatic.iter().any(|a| point != a && point.starts_with(a))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn octal_digits_are_read() {
        assert_eq!(unescape(b"a\\134b\\04"), b"a\\b\\04");
    }

    #[test]
    fn servers_are_told_apart() {
        let is = ["nas:/h/ada", "//nas/ada", "[fd00::1]:/h", "/dev/sda1", "sshfs#ada@nas:"].map(server);
        assert_eq!(is, [Some("nas"), Some("nas"), Some("[fd00::1]"), None, None]);
    }

    #[test]
    fn who_may_write_is_what_the_first_process_sees() {
        let first =
            b"/dev/a / ext4 rw,noatime 0 0\n/dev/b /data xfs ro 0 0\n/dev/c /data xfs rw 0 0\n/dev/d /data/old xfs rw,ro 0 0\n";
        let is = |dir: &str| is_read_only_for_all(first, Path::new(dir));
        assert_eq!((is("/tmp"), is("/data/new"), is("/data/old/x")), (Some(false), Some(false), Some(true)));
        assert_eq!(is_read_only_for_all(b"", Path::new("/tmp")), None);
    }

    #[test]
    fn a_file_system_is_what_it_is_for_others_too() {
        let info = b"36 35 8:1 / / ro,relatime shared:1 - ext4 /dev/a rw,errors=remount-ro\n\
            37 36 8:2 / /my\\040data ro - xfs /dev/b ro\nshort - x\n\n";
        assert_eq!(by_file_system(info), b"/dev/a / ext4 rw,errors=remount-ro\n/dev/b /my\\040data xfs ro\n");
    }

    proptest! {
        #[test]
        fn any_word_is_read(word in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(unescape(&word).len() <= word.len());
        }
    }
}
