//! The file format. All offsets and sizes are in native-endian 64-bit words.
//!
//! A header is followed by two copies of the table. The lowest bit of the sequence number selects
//! the current copy. The writer fills the other copy and then increments the number, so a writer
//! that is preempted or killed cannot block readers. Readers retry if the number has changed.

use rustix::time::{ClockId, clock_gettime};

pub(crate) const MAGIC: u64 = u64::from_ne_bytes(*b"peermon\0");
pub(crate) const VERSION: u64 = 1;

pub(crate) const HEADER_MAGIC: usize = 0;
pub(crate) const HEADER_VERSION: usize = 1;
pub(crate) const HEADER_SEQUENCE: usize = 2;
/// Non-zero once the daemon has stopped or its successor has replaced the file.
pub(crate) const HEADER_CLOSED: usize = 3;
const HEADER_WORDS: usize = 8;

/// The time of publication, from [`monotonic_nanos`].
pub(crate) const COPY_TIME: usize = 0;
pub(crate) const COPY_COUNT: usize = 1;
pub(crate) const COPY_ROWS: usize = 2;
pub(crate) const COPY_WORDS: usize = COPY_ROWS + ROWS_MAX * ROW_WORDS;

pub(crate) const ROW_WORDS: usize = 36;
/// The file is sparse, so unused rows take no memory.
pub(crate) const ROWS_MAX: usize = 16_384;
pub(crate) const FILE_WORDS: usize = HEADER_WORDS + 2 * COPY_WORDS;

/// Returns the offset of the copy that `sequence` selects.
pub(crate) fn copy_offset(sequence: u64) -> usize {
    HEADER_WORDS + (sequence & 1) as usize * COPY_WORDS
}

/// Reads the coarse clock, which needs no system call with any clock source.
pub(crate) fn monotonic_nanos() -> u64 {
    let time = clock_gettime(ClockId::MonotonicCoarse);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}
