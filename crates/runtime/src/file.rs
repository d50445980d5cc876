//! File updates that survive a power failure. These functions block.

use std::fs::{self, File};
use std::io;
use std::path::Path;

/// Replaces the contents of `path` atomically and durably.
///
/// The bytes are first written to `path` with the extension `new`, so the caller must not write
/// to one path from two threads at once.
pub fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, bytes)?;
    rename_durably(&temporary, path)
}

/// Renames a file so that, even after a power failure, `to` has its old or its new contents.
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    File::open(from)?.sync_all()?;
    fs::rename(from, to)?;
    File::open(to.parent().unwrap_or(to))?.sync_all()
}
