//! Sequential disk speed.

use rustix::fs::{Advice, fadvise, statvfs};
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const BLOCK_SIZE: usize = 1 << 20;
/// Blocks between flushes.
const BATCH: usize = 16;
const BYTES_MAX: u64 = 512 << 20;
const TIME_MAX: Duration = Duration::from_millis(1500);

/// Returns the write and read speed of a temporary file in `directory`, in bits per second.
///
/// # Errors
///
/// Fails if the directory is not writable or has less than 1 GiB free.
pub(crate) fn measure(directory: &Path, cancel: &CancellationToken) -> io::Result<(f64, f64)> {
    let space = statvfs(directory)?;
    if space.f_bavail.saturating_mul(space.f_frsize) < 2 * BYTES_MAX {
        return Err(io::Error::other("less than 1 GiB is free"));
    }
    let path = directory.join(format!(
        ".peermon-{:x}",
        u64::from_ne_bytes(crate::measure::random()?)
    ));
    let mut file = File::create_new(&path)?;
    std::fs::remove_file(&path)?;
    let mut block = crate::measure::payload(BLOCK_SIZE);

    let start = Instant::now();
    while start.elapsed() < TIME_MAX
        && file.stream_position()? < BYTES_MAX
        && !cancel.is_cancelled()
    {
        (0..BATCH).try_for_each(|_| file.write_all(&block))?;
        file.sync_data()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    let write = file.stream_position()? as f64 * 8.0 / start.elapsed().as_secs_f64();

    file.rewind()?;
    let start = Instant::now();
    while file.read(&mut block)? > 0 && start.elapsed() < TIME_MAX && !cancel.is_cancelled() {}
    Ok((
        write,
        file.stream_position()? as f64 * 8.0 / start.elapsed().as_secs_f64(),
    ))
}
