//! Reads and atomically writes small private files.

use super::StateError;
use peermon_localfile::{directory_of, write_durably_with};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

/// Read limit. The largest state files, `settings` and `roster`, stay below it.
const FILE_BYTES_MAX: u64 = peermon_settings::Replica::BYTES_MAX as u64 + (1 << 20);

/// Creates the directory if necessary and checks that other users cannot write to it.
pub(super) fn ensure_private_directory(dir: &Path) -> Result<(), StateError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(io_error("create directory", dir))?;
    let mode = fs::metadata(dir).map_err(io_error("stat", dir))?.mode() & 0o7777;
    if mode & 0o022 != 0 {
        return Err(StateError::InsecurePermissions {
            path: dir.to_path_buf(),
            mode,
            fix: "go-w",
        });
    }
    Ok(())
}

/// Recreates a deleted directory, but not its parents, which may belong to someone else.
pub(super) fn recreate_directory(dir: &Path) -> Result<(), StateError> {
    if !dir.exists() {
        DirBuilder::new()
            .mode(0o700)
            .create(dir)
            .map_err(io_error("create directory", dir))?;
    }
    ensure_private_directory(dir)
}

/// Reads a file that must be accessible only to its owner. Returns `None` if it does not exist.
pub(super) fn read_secret(path: &Path) -> Result<Option<String>, StateError> {
    let Some(bytes) = read_secret_bytes(path)? else {
        return Ok(None);
    };
    let mut text = Vec::new();
    let mut decoded = peermon_model::text::Decoded::new(bytes.as_slice());
    decoded
        .read_to_end(&mut text)
        .map_err(io_error("read", path))?;
    // The caller's parser rejects any replacement characters, and knows how to recover the file.
    Ok(Some(String::from_utf8_lossy(&text).into()))
}

/// Like [`read_secret`], for binary files.
pub(super) fn read_secret_bytes(path: &Path) -> Result<Option<Vec<u8>>, StateError> {
    let file = match File::open(path) {
        Ok(f) => f,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(io_error("read", path)(e)),
    };

    let mode = file.metadata().map_err(io_error("stat", path))?.mode() & 0o7777;
    if mode & 0o077 != 0 {
        return Err(StateError::InsecurePermissions {
            path: path.to_path_buf(),
            mode,
            fix: "600",
        });
    }

    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map_err(io_error("read", path))?;
    Ok(Some(bytes))
}

/// Opens or creates a file for writing without truncating it.
///
/// Symbolic links are not followed, because root may be working in another user's directory.
pub(super) fn open_or_create(path: &Path) -> io::Result<File> {
    match OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
    {
        Ok(file) => {
            if let Some(directory) = path
                .parent()
                .filter(|_| rustix::process::geteuid().is_root())
            {
                copy_owner(&file, directory)?;
            }
            Ok(file)
        }
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => OpenOptions::new()
            .write(true)
            .custom_flags(rustix::fs::OFlags::NOFOLLOW.bits() as i32)
            .open(path),
        Err(e) => Err(e),
    }
}

/// Gives `file` the owner of `reference`, so that the daemon can read files written by `sudo
/// peermon join`.
fn copy_owner(file: &File, reference: &Path) -> io::Result<()> {
    let owner = fs::metadata(reference)?;
    std::os::unix::fs::fchown(file, Some(owner.uid()), Some(owner.gid()))
}

/// Replaces a file atomically and durably.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), StateError> {
    write_bytes(path, text.as_bytes())
}

/// Like [`write()`], for binary files.
pub(super) fn write_bytes(path: &Path, bytes: &[u8]) -> Result<(), StateError> {
    let set_owner = |file: &File| {
        if !rustix::process::geteuid().is_root() {
            return Ok(());
        }
        copy_owner(
            file,
            if path.exists() {
                path
            } else {
                directory_of(path)
            },
        )
    };
    write_durably_with(path, bytes, 0o600, set_owner).map_err(io_error("write", path))
}

pub(super) fn io_error(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> StateError {
    let path = path.to_path_buf();
    move |source| StateError::Io {
        operation,
        path,
        source,
    }
}
