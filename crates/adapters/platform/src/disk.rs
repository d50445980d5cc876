//! Writes to files. On a simulated machine they can be slow, fail, or be lost in a power failure.

use crate::simulated;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// What every simulated machine has.
const SIMULATED_SPACE: Space = Space {
    total: 4 << 30,
    available: 3 << 30,
};

/// The size of a file system, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// All of it.
    pub total: u64,
    /// What an unprivileged process can still write.
    pub available: u64,
}

/// Returns the size of the file system that has `path`.
///
/// # Errors
///
/// Fails if the path does not exist, or the file system does not report a size.
pub fn space(path: &Path) -> io::Result<Space> {
    if simulated().is_some() {
        return Ok(SIMULATED_SPACE);
    }
    let stat = rustix::fs::statvfs(path)?;
    if stat.f_blocks == 0 {
        return Err(io::ErrorKind::Unsupported.into());
    }
    Ok(Space {
        total: stat.f_blocks.saturating_mul(stat.f_frsize),
        available: stat.f_bavail.saturating_mul(stat.f_frsize),
    })
}

/// Writes at the current position of a file.
#[derive(Debug)]
pub struct Writer<'a>(pub &'a File);

impl Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        before_write()?;
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Like [`FileExt::write_all_at`].
pub fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    before_write()?;
    file.write_all_at(bytes, offset)
}

/// Like [`File::sync_data`].
pub fn sync_data(file: &File) -> io::Result<()> {
    simulated().map_or_else(|| file.sync_data(), |machine| machine.sync(file))
}

/// Like [`File::sync_all`].
pub fn sync_all(file: &File) -> io::Result<()> {
    simulated().map_or_else(|| file.sync_all(), |machine| machine.sync(file))
}

fn before_write() -> io::Result<()> {
    simulated().map_or(Ok(()), |machine| machine.before_write())
}
