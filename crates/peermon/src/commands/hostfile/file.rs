//! Atomic file replacement.

use crate::Failure;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Path prefixes that refer to open file descriptors.
const STREAM_PREFIXES: [&str; 3] = ["/dev/std", "/dev/fd/", "/proc/"];

/// Replaces the file's contents atomically, so that readers never see a partial write.
pub(super) fn replace(path: &Path, text: &str) -> Result<(), Failure> {
    let to_failure = |e: io::Error| {
        Failure::new(format!(
            "cannot write {}: {e}; choose a file in a writable directory",
            path.display()
        ))
    };
    if path.file_name().is_none() {
        return Err(to_failure(io::Error::other("not a file")));
    }

    // Devices, pipes and streams cannot be replaced, so append to them.
    let is_stream = STREAM_PREFIXES
        .iter()
        .any(|s| path.to_string_lossy().starts_with(s));
    if is_stream || fs::metadata(path).is_ok_and(|m| !m.is_file()) {
        return File::options()
            .append(true)
            .open(path)
            .and_then(|mut f| f.write_all(text.as_bytes()))
            .map_err(to_failure);
    }

    // Replace a symlink's target rather than the link.
    let real = fs::canonicalize(path).unwrap_or_else(|_| path.to_path_buf());
    let copy_access = |file: &File| {
        // Copy the mode only with the owner: under a new owner it could lock out the old one.
        if let Ok(old) = fs::metadata(&real)
            && std::os::unix::fs::fchown(file, Some(old.uid()), Some(old.gid())).is_ok()
        {
            file.set_permissions(old.permissions())?;
        }
        Ok(())
    };
    match peermon_localfile::write_durably_with(&real, text.as_bytes(), 0o666, copy_access) {
        // A bind-mounted file, common in containers, cannot be renamed over.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => fs::write(&real, text),
        result => result,
    }
    .map_err(to_failure)
}

/// Returns whether both strings contain the same lines in any order.
pub(super) fn same_lines(a: &str, b: &str) -> bool {
    let sorted = |text: &str| {
        let mut lines: Vec<_> = text.lines().map(str::to_string).collect();
        lines.sort_unstable();
        lines
    };
    sorted(a) == sorted(b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn symlink_is_preserved() {
        let dir = peermon_testbed::TestDir::new().expect("a directory");
        let real = dir.path().join("real");
        let link = dir.path().join("link");
        fs::write(&real, "old\n").expect("written");
        std::os::unix::fs::symlink("real", &link).expect("linked");
        replace(&link, "new\n").expect("written");
        assert!(
            fs::symlink_metadata(&link)
                .expect("link exists")
                .is_symlink()
        );
        assert_eq!(fs::read_to_string(&real).expect("read"), "new\n");
    }

    #[test]
    fn symlink_at_the_temporary_path_is_not_followed() {
        let dir = peermon_testbed::TestDir::new().expect("a directory");
        let victim = dir.path().join("victim");
        fs::write(&victim, "untouched").expect("written");
        std::os::unix::fs::symlink(
            &victim,
            dir.path().join(format!(".hosts.{}", std::process::id())),
        )
        .expect("linked");
        replace(&dir.path().join("hosts"), "new\n").expect("written");
        assert_eq!(fs::read_to_string(&victim).expect("read"), "untouched");
    }

    #[test]
    fn descriptor_path_is_appended_to() {
        use std::os::fd::AsRawFd;
        let dir = peermon_testbed::TestDir::new().expect("a directory");
        let path = dir.path().join("log");
        fs::write(&path, "before\n").expect("written");
        let open = File::options().append(true).open(&path).expect("open");
        replace(
            Path::new(&format!("/dev/fd/{}", open.as_raw_fd())),
            "after\n",
        )
        .expect("written");
        assert_eq!(fs::read_to_string(&path).expect("read"), "before\nafter\n");
    }

    #[test]
    fn replacement_is_atomic_and_keeps_permissions() {
        let dir = peermon_testbed::TestDir::new().expect("a directory");
        let path = dir.path().join("hosts");
        replace(&path, "old\n").expect("written");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).expect("set permissions");
        let mut open = File::open(&path).expect("open");

        replace(&path, "new\n").expect("written");
        assert_eq!(
            fs::metadata(&path).expect("metadata").permissions().mode() & 0o777,
            0o640
        );
        let mut text = String::new();
        open.read_to_string(&mut text).expect("read");
        assert_eq!(
            (
                text.as_str(),
                fs::read_to_string(&path).expect("read").as_str()
            ),
            ("old\n", "new\n")
        );
        assert_eq!(
            fs::read_dir(dir.path()).expect("listed").count(),
            1,
            "temporary file was not removed"
        );

        replace(Path::new("/dev/null"), "x").expect("write to a device");
        assert!(
            Path::new("/dev/null").exists()
                && fs::metadata("/dev/null").is_ok_and(|m| !m.is_file())
        );
    }
}
