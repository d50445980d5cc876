//! Packing rows one by one, each by what differs from the one before, as Gorilla does (Pelkonen et al. 2015).
//!
//! ```text
//! row     gamma: how its pause differs from the one before | bit: has anything changed? then:
//!         for each slot that changes for the first time: bit 1, its number | bit 0
//!         for each slot that ever changed: bit: now?
//!         for each that did: bit: down? | gamma: by how much
//! ```

use crate::bits::{Bits, Reader};
use peermon_model::Instant;
use peermon_model::vitals::SLOTS;
use std::time::Duration;

/// Rows of one chunk: four minutes at one a second. More of them pack a little better, but are unpacked and forgotten together.
pub const CHUNK_ROWS: usize = 240;
/// Moments are kept to this many microseconds: as exact as they are known.
const TICK: u64 = 4_000;
/// Bits of a slot's number.
const SLOT_BITS: u32 = SLOTS.ilog2() + 1;
/// What a chunk takes besides its packed rows: itself, its counters, its places in two lists.
const CHUNK_BYTES: usize = size_of::<Chunk>() + 16 + 8 + 40;

/// One row: all vitals of a node at a moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row {
    /// When the node measured it, on this machine's clock.
    pub at: Instant,
    /// By slot.
    pub codes: [u8; SLOTS],
}

/// A chunk in the making.
#[derive(Debug)]
pub(crate) struct Packer {
    from: Instant,
    to: Instant,
    /// The last row's codes, and the ticks between it and the one before.
    codes: [u8; SLOTS],
    pause: i64,
    rows: u8,
    /// The slots that have changed so far.
    moving: u32,
    bits: Bits,
}

/// The numbers of the bits that are set.
fn slots(mut mask: u32) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let slot = (mask != 0).then(|| mask.trailing_zeros() as usize)?;
        mask &= mask - 1;
        Some(slot)
    })
}

impl Packer {
    /// Begins with a row, which is kept whole.
    pub(crate) fn new(first: &Row) -> Self {
        let mut bits = Bits::default();
        first.codes.iter().for_each(|code| bits.put(8, (*code).into()));
        Packer { from: first.at, to: first.at, codes: first.codes, pause: 0, rows: 1, moving: 0, bits }
    }

    /// Adds a later row, up to [`CHUNK_ROWS`].
    pub(crate) fn push(&mut self, row: &Row) {
        // to the nearest tick: rows come whole ticks apart, give or take a little
        let ticks = |at: Instant| ((at.as_micros() - self.from.as_micros() + TICK / 2) / TICK) as i64;
        let pause = ticks(row.at) - ticks(self.to);
        self.bits.put_gamma(2 * pause.abs_diff(self.pause) + u64::from(pause <= self.pause));
        let changed = (0..SLOTS).fold(0, |mask, i| mask | u32::from(row.codes[i] != self.codes[i]) << i);
        self.bits.put(1, (changed != 0).into());
        if changed != 0 {
            slots(changed & !self.moving).for_each(|slot| self.bits.put(1 + SLOT_BITS, 1 | (slot as u64) << 1));
            self.bits.put(1, 0);
            self.moving |= changed;
            let now = slots(self.moving).enumerate().fold(0, |now, (n, slot)| now | (changed >> slot & 1) << n);
            self.bits.put(self.moving.count_ones(), now.into());
            for slot in slots(changed) {
                let by = row.codes[slot].wrapping_sub(self.codes[slot]).cast_signed();
                self.bits.put(1, (by < 0).into());
                self.bits.put_gamma(by.unsigned_abs().into());
            }
        }
        (self.to, self.codes, self.pause) = (row.at, row.codes, pause);
        self.rows += 1;
    }

    /// When its first row was measured.
    pub(crate) fn from(&self) -> Instant {
        self.from
    }

    /// When its last row was measured.
    pub(crate) fn to(&self) -> Instant {
        self.to
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.into()
    }

    /// What it takes beside itself.
    pub(crate) fn bytes(&self) -> usize {
        self.bits.bytes()
    }

    /// Its rows so far.
    pub(crate) fn chunk(&self) -> Chunk {
        Chunk { from: self.from, to: self.to, rows: self.rows, packed: self.bits.words() }
    }
}

/// Some rows of one node, packed.
#[derive(Debug)]
pub struct Chunk {
    from: Instant,
    to: Instant,
    rows: u8,
    packed: Box<[u64]>,
}

impl Chunk {
    /// Packs rows, oldest first; one to [`CHUNK_ROWS`].
    pub fn of(rows: &[Row]) -> Chunk {
        let mut packer = Packer::new(&rows[0]);
        rows[1..].iter().for_each(|row| packer.push(row));
        packer.chunk()
    }

    /// When its last row was measured.
    pub fn to(&self) -> Instant {
        self.to
    }

    /// How many rows there are.
    #[allow(clippy::len_without_is_empty)] // there is always one
    pub fn len(&self) -> usize {
        self.rows.into()
    }

    /// What it takes in memory.
    pub fn bytes(&self) -> usize {
        CHUNK_BYTES + size_of_val(&*self.packed)
    }

    /// Its rows, oldest first. Moments are right to a few milliseconds.
    pub fn rows(&self) -> Vec<Row> {
        let mut bits = Reader::new(&self.packed);
        let mut row = Row { at: self.from, codes: std::array::from_fn(|_| bits.take(8) as u8) };
        let (mut rows, mut pause, mut moving) = (vec![row; self.len()], 0, 0_u32);
        for next in &mut rows[1..] {
            let by = bits.take_gamma();
            pause = if by % 2 == 1 { pause - by / 2 } else { pause + by / 2 };
            row.at += Duration::from_micros(pause * TICK);
            if bits.take(1) == 1 {
                while bits.take(1) == 1 {
                    moving |= 1 << bits.take(SLOT_BITS);
                }
                let now = bits.take(moving.count_ones()) as u32;
                let changed = slots(moving).enumerate().fold(0, |changed, (n, slot)| changed | (now >> n & 1) << slot);
                for slot in slots(changed) {
                    let (down, by) = (bits.take(1) == 1, bits.take_gamma() as u8);
                    row.codes[slot] = row.codes[slot].wrapping_add(if down { by.wrapping_neg() } else { by });
                }
            }
            *next = row;
        }
        rows
    }
}
