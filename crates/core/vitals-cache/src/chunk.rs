//! Delta encoding of rows, based on Gorilla (Pelkonen et al. 2015).
//!
//! The first row of a chunk is stored in full. Each later row is encoded as follows:
//!
//! ```text
//! gamma         delta of delta of the timestamp, with the sign in the lowest bit
//! 1 bit         set if any value changed; otherwise the row ends here
//! (1, slot)* 0  slots that change for the first time in this chunk and so become active
//! 1 bit         per active slot: set if it changed in this row
//! 1 bit, gamma  per changed slot: sign and magnitude of the delta
//! ```

use crate::bits::{BitReader, BitWriter};
use peermon_model::Instant;
use peermon_model::vitals::SLOTS;
use std::time::Duration;

/// Rows per chunk: four minutes at one row per second. Larger chunks compress slightly better, but
/// a chunk is decoded and evicted as a whole.
pub const CHUNK_ROWS: usize = 240;
/// Timestamp resolution, which matches the accuracy of a row's age.
const TICK_MICROS: u64 = 4_000;
/// Width of a slot index.
const SLOT_BITS: u32 = SLOTS.ilog2() + 1;
/// Memory used per chunk in addition to its data: the struct, reference counts and two list
/// entries.
const CHUNK_OVERHEAD_BYTES: usize = size_of::<Chunk>() + 16 + 8 + 40;

/// A node's vitals at one point in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row {
    /// Time of measurement on the local clock.
    pub at: Instant,
    /// Quantised values, indexed by slot.
    pub codes: [u8; SLOTS],
}

/// Builds a chunk one row at a time.
#[derive(Debug)]
pub(crate) struct ChunkEncoder {
    start: Instant,
    end: Instant,
    /// The codes of the last row.
    codes: [u8; SLOTS],
    /// Ticks between the last two rows.
    interval: i64,
    rows: u8,
    /// Bitmask of the slots that have changed in this chunk.
    active_slots: u32,
    bits: BitWriter,
}

/// Returns the indices of the set bits.
fn slots(mut mask: u32) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let slot = (mask != 0).then(|| mask.trailing_zeros() as usize)?;
        mask &= mask - 1;
        Some(slot)
    })
}

impl ChunkEncoder {
    /// Starts a chunk with an uncompressed first row.
    pub(crate) fn new(first: &Row) -> Self {
        let mut bits = BitWriter::default();
        first
            .codes
            .iter()
            .for_each(|code| bits.write(8, (*code).into()));
        ChunkEncoder {
            start: first.at,
            end: first.at,
            codes: first.codes,
            interval: 0,
            rows: 1,
            active_slots: 0,
            bits,
        }
    }

    /// Appends a later row. The chunk must have fewer than [`CHUNK_ROWS`] rows.
    pub(crate) fn push(&mut self, row: &Row) {
        // Round to the nearest tick, so that slight jitter does not change the interval.
        let ticks = |at: Instant| {
            ((at.as_micros() - self.start.as_micros() + TICK_MICROS / 2) / TICK_MICROS) as i64
        };
        let interval = ticks(row.at) - ticks(self.end);
        self.bits.write_gamma(
            2 * interval.abs_diff(self.interval) + u64::from(interval <= self.interval),
        );

        let changed = (0..SLOTS).fold(0, |mask, i| {
            mask | u32::from(row.codes[i] != self.codes[i]) << i
        });
        self.bits.write(1, (changed != 0).into());
        if changed != 0 {
            slots(changed & !self.active_slots)
                .for_each(|slot| self.bits.write(1 + SLOT_BITS, 1 | (slot as u64) << 1));
            self.bits.write(1, 0);
            self.active_slots |= changed;

            let flags = slots(self.active_slots)
                .enumerate()
                .fold(0, |flags, (n, slot)| flags | (changed >> slot & 1) << n);
            self.bits
                .write(self.active_slots.count_ones(), flags.into());
            for slot in slots(changed) {
                let delta = row.codes[slot].wrapping_sub(self.codes[slot]).cast_signed();
                self.bits.write(1, (delta < 0).into());
                self.bits.write_gamma(delta.unsigned_abs().into());
            }
        }

        self.end = row.at;
        self.codes = row.codes;
        self.interval = interval;
        self.rows += 1;
    }

    /// Returns the time of the first row.
    pub(crate) fn start(&self) -> Instant {
        self.start
    }

    /// Returns the time of the last row.
    pub(crate) fn end(&self) -> Instant {
        self.end
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.into()
    }

    /// Returns the size of the heap allocation.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bits.heap_bytes()
    }

    /// Returns a chunk with the rows appended so far.
    pub(crate) fn to_chunk(&self) -> Chunk {
        Chunk {
            start: self.start,
            end: self.end,
            rows: self.rows,
            data: self.bits.to_words(),
        }
    }
}

/// A compressed sequence of one node's rows.
#[derive(Debug)]
pub struct Chunk {
    start: Instant,
    end: Instant,
    rows: u8,
    data: Box<[u64]>,
}

impl Chunk {
    /// Compresses up to [`CHUNK_ROWS`] rows, which must be sorted oldest first.
    ///
    /// # Panics
    ///
    /// Panics if `rows` is empty.
    pub fn from_rows(rows: &[Row]) -> Chunk {
        let mut encoder = ChunkEncoder::new(&rows[0]);
        rows[1..].iter().for_each(|row| encoder.push(row));
        encoder.to_chunk()
    }

    /// Returns the time of the last row.
    pub fn end(&self) -> Instant {
        self.end
    }

    /// Returns the number of rows.
    #[allow(clippy::len_without_is_empty)] // A chunk is never empty.
    pub fn len(&self) -> usize {
        self.rows.into()
    }

    /// Returns the memory used in bytes, including overhead.
    pub fn bytes(&self) -> usize {
        CHUNK_OVERHEAD_BYTES + size_of_val(&*self.data)
    }

    /// Decodes the rows, oldest first. Timestamps are accurate to a few milliseconds.
    pub fn rows(&self) -> Vec<Row> {
        let mut bits = BitReader::new(&self.data);
        let mut row = Row {
            at: self.start,
            codes: std::array::from_fn(|_| bits.read(8) as u8),
        };
        let mut rows = vec![row; self.len()];
        let mut interval = 0;
        let mut active_slots = 0_u32;

        for next in &mut rows[1..] {
            let delta = bits.read_gamma();
            interval = if delta % 2 == 1 {
                interval - delta / 2
            } else {
                interval + delta / 2
            };
            row.at += Duration::from_micros(interval * TICK_MICROS);

            if bits.read(1) == 1 {
                while bits.read(1) == 1 {
                    active_slots |= 1 << bits.read(SLOT_BITS);
                }
                let flags = bits.read(active_slots.count_ones()) as u32;
                let changed = slots(active_slots)
                    .enumerate()
                    .fold(0, |changed, (n, slot)| changed | (flags >> n & 1) << slot);
                for slot in slots(changed) {
                    let negative = bits.read(1) == 1;
                    let delta = bits.read_gamma() as u8;
                    row.codes[slot] = row.codes[slot].wrapping_add(if negative {
                        delta.wrapping_neg()
                    } else {
                        delta
                    });
                }
            }
            *next = row;
        }
        rows
    }
}
