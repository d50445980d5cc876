use crate::layout::{self, COPY_WORDS, FILE_WORDS, HEADER_SEQUENCE, ROW_WORDS, ROWS_MAX};
use crate::row::{NAME_WORDS, Row};
use memmap2::{MmapOptions, MmapRaw};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicU64, fence};

/// The daemon publishes at least once a second, so this is five missed updates.
const SILENCE_NANOS_MAX: u64 = 5_000_000_000;
/// A read is repeated only if an update completed during it, so two attempts normally suffice.
const ATTEMPTS_MAX: usize = 1000;

/// The reason why the table cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be opened or mapped.
    #[error("cannot open {0}: {1}; check that the daemon is running and that you may use it")]
    Open(PathBuf, #[source] io::Error),
    /// The file has another format.
    #[error("the file is not a version 1 cluster table; check the path and the daemon's version")]
    Format,
    /// The daemon has stopped or restarted.
    #[error("the daemon has stopped or restarted; open the table again")]
    Closed,
    /// The daemon has crashed or is suspended.
    #[error("the daemon has not updated the table for 5 s; check that it is running")]
    Expired,
    /// The table changed during every attempt to read it.
    #[error("the table is changing too quickly; try again")]
    Busy,
}

/// A read-only mapping of the table, which threads can share.
///
/// Reads fail with [`Error::Closed`] or [`Error::Expired`] if the daemon is gone.
#[derive(Debug)]
pub struct Reader(MmapRaw);

type SharedRow = [AtomicU64; ROW_WORDS];

impl Reader {
    /// Maps the table at `path`. See [`table_path`](crate::table_path).
    ///
    /// # Errors
    ///
    /// Returns [`Error::Open`] or [`Error::Format`].
    pub fn open(path: impl AsRef<Path>) -> Result<Reader, Error> {
        let map = File::open(&path)
            .and_then(|file| MmapOptions::new().map_raw_read_only(&file))
            .map_err(|error| Error::Open(path.as_ref().into(), error))?;
        if map.len() != FILE_WORDS * 8 {
            return Err(Error::Format);
        }

        let reader = Reader(map);
        let words = reader.words();
        if words[layout::HEADER_MAGIC].load(Relaxed) != layout::MAGIC
            || words[layout::HEADER_VERSION].load(Relaxed) != layout::VERSION
        {
            return Err(Error::Format);
        }
        Ok(reader)
    }

    /// Returns the node with this name, preferring one that is alive.
    pub fn find(&self, name: &str) -> Result<Option<Row>, Error> {
        let mut padded = [[0; 8]; NAME_WORDS];
        let Some(prefix) = padded.as_flattened_mut().get_mut(..name.len()) else {
            return Ok(None);
        };
        prefix.copy_from_slice(name.as_bytes());

        // Big-endian words sort in the same order as their bytes.
        let compare = |row: &SharedRow| {
            let stored = row[..NAME_WORDS]
                .iter()
                .map(|word| u64::from_be(word.load(Relaxed)));
            stored.cmp(padded.iter().map(|word| u64::from_be_bytes(*word)))
        };
        self.read(|rows, elapsed| {
            let row = rows.get(rows.partition_point(|row| compare(row).is_lt()))?;
            compare(row).is_eq().then(|| copy_row(row, elapsed))
        })
    }

    /// Returns all nodes of one update, sorted by name.
    pub fn nodes(&self) -> Result<Vec<Row>, Error> {
        self.read(|rows, elapsed| rows.iter().map(|row| copy_row(row, elapsed)).collect())
    }

    /// Calls `extract` with the rows and the seconds since their publication, until no update
    /// overlaps the call.
    fn read<T>(&self, extract: impl Fn(&[SharedRow], f64) -> T) -> Result<T, Error> {
        let words = self.words();
        if words[layout::HEADER_CLOSED].load(Relaxed) != 0 {
            return Err(Error::Closed);
        }

        for _ in 0..ATTEMPTS_MAX {
            // Only relaxed loads are guaranteed to work on read-only memory.
            let sequence = words[HEADER_SEQUENCE].load(Relaxed);
            fence(Acquire);

            let copy = &words[layout::copy_offset(sequence)..][..COPY_WORDS];
            let count = ROWS_MAX.min(copy[layout::COPY_COUNT].load(Relaxed) as usize);
            // A time in the future is from before a reboot.
            let silence = layout::monotonic_nanos().abs_diff(copy[layout::COPY_TIME].load(Relaxed));
            let (rows, _) = copy[layout::COPY_ROWS..].as_chunks::<ROW_WORDS>();
            let result = extract(&rows[..count], silence as f64 * 1e-9);

            fence(Acquire);
            if words[HEADER_SEQUENCE].load(Relaxed) != sequence {
                continue;
            }
            if silence > SILENCE_NANOS_MAX {
                return Err(Error::Expired);
            }
            return Ok(result);
        }
        Err(Error::Busy)
    }

    #[expect(unsafe_code, reason = "views a shared mapping as atomics")]
    fn words(&self) -> &[AtomicU64] {
        // SAFETY: The mapping is page-aligned, `open` checked its length, and it lives as long as
        // `self`. The daemon never truncates the file. Atomics allow shared mutation.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().cast(), FILE_WORDS) }
    }
}

fn copy_row(shared: &SharedRow, elapsed: f64) -> Row {
    let mut row = Row(std::array::from_fn(|i| {
        shared[i].load(Relaxed).to_ne_bytes()
    }));
    row.add_age(elapsed);
    row
}
