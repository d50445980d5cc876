//! The ROWS section: range-coded row deltas of many nodes (see [`super::range`]).
//!
//! A row takes about one byte for its handle, half a byte for its field mask and one byte per
//! changed field.
//!
//! ```text
//! base version, relative to the packet's timestamp
//! for each row, in handle order:
//!   handle delta (handle + 1 for the first row; 0 ends the section)
//!   flag: version differs from the base; if set, the version
//!   flag: full row
//!   flag: any field changed (delta rows only); if clear, the row ends
//!   field mask: 14 flags, then one flag for whether the remaining flags follow
//!   for each field: a flag for codes below 16, then 4 or 8 bits
//! ```

use super::Malformed;
use super::range::{BitModel, Coder, Decoder, Encoder};
use crate::time::Version;
use peermon_model::vitals::SLOTS;

/// A full or delta row of one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Row {
    pub(crate) handle: u16,
    pub(crate) version: Version,
    /// Bit `i` is set if slot `i` is included.
    pub(crate) mask: u32,
    /// Whether omitted slots have no value. In a delta row they are unchanged.
    pub(crate) full: bool,
    /// Quantised values by slot. Only those in `mask` are valid.
    pub(crate) codes: [u8; SLOTS],
}

/// Returns the worst-case size of a row with `fields` fields, at 6 bits per flag.
pub(crate) fn max_row_bytes(fields: u32) -> usize {
    const GAP: usize = 17 * 6 + 16;
    const VERSION: usize = 6 + 8 + 32;
    let flags = if fields == 0 { 2 } else { 2 + 1 + SLOTS };
    (GAP + VERSION + flags * 6 + fields as usize * (6 + 8)).div_ceil(8)
}

/// Maximum section overhead: base version, terminator and encoder flush.
pub(crate) const FRAME_BYTES: usize = 5 + 1 + 4;

/// Number of leading slots that always have a mask flag. The others rarely change.
const COMMON_SLOTS: usize = 14;
/// Width of the short encoding for small codes.
const SHORT_CODE_BITS: u32 = 4;
/// Ticks by which the base version may lead the packet's timestamp and still fit one byte.
const FUTURE_MARGIN: u32 = 64;

const fn models<const N: usize>(percent: [u16; N]) -> [BitModel; N] {
    let mut models = [BitModel::percent(0); N];
    let mut i = 0;
    while i < N {
        models[i] = BitModel::percent(percent[i]);
        i += 1;
    }
    models
}

/// The adaptive coding state of one section.
#[derive(Clone, Copy, Debug)]
struct RowModel {
    base: Version,
    handle: i32,
    /// Entry `i` models whether the handle delta has more than `i` bits.
    gap: [BitModel; 17],
    other_version: BitModel,
    full: BitModel,
    changed: BitModel,
    /// Models whether each slot is present in a delta row.
    in_delta: [BitModel; SLOTS],
    /// Models whether each slot is present in a full row.
    in_full: [BitModel; SLOTS],
    /// Models whether each slot's code uses the short encoding.
    short: [BitModel; SLOTS],
    /// Models whether any slot beyond [`COMMON_SLOTS`] is present.
    has_rare_slots: BitModel,
}

/// Initial probabilities, in per cent. They are part of the wire format.
///
/// Field probabilities come from the workloads in `dev/sim/src/traces`, and handle deltas from
/// simulations of 100 to 500 nodes.
const INITIAL_MODEL: RowModel = RowModel {
    base: Version::NONE,
    handle: -1,
    gap: models([
        92, 93, 89, 79, 65, 48, 35, 30, 25, 20, 20, 20, 20, 20, 20, 20, 20,
    ]),
    other_version: BitModel::percent(3),
    full: BitModel::percent(2),
    changed: BitModel::percent(60),
    in_delta: models([
        58, 13, 17, 21, 21, 8, 2, 4, 8, 34, 2, 12, 7, 2, 10, 10, 10, 10, 10, 10, 10, 10, 10, 10,
        10, 10, 10, 10,
    ]),
    in_full: models([
        98, 98, 98, 98, 98, 98, 98, 98, 98, 98, 98, 98, 98, 98, 10, 10, 10, 10, 98, 98, 10, 10, 10,
        10, 10, 10, 10, 10,
    ]),
    short: models([
        43, 2, 74, 25, 23, 12, 95, 61, 35, 47, 97, 88, 98, 95, 50, 50, 50, 50, 50, 50, 50, 50, 50,
        50, 50, 50, 50, 50,
    ]),
    has_rare_slots: BitModel::percent(2),
};

/// Codes an integer as its bit length in unary, followed by the bits below the leading one.
fn code_number(coder: &mut impl Coder, length_models: &mut [BitModel], value: u32) -> u32 {
    let bit_length = 32 - value.leading_zeros();
    let mut bits = 0;
    while let Some(model) = length_models.get_mut(bits as usize)
        && coder.flag(model, bits < bit_length)
    {
        bits += 1;
    }
    match bits {
        0 => 0,
        n => 1 << (n - 1) | coder.bits(n - 1, value & ((1 << (n - 1)) - 1)),
    }
}

/// Codes a version in one byte if it is up to four seconds before `latest`, otherwise in five.
fn code_version(coder: &mut impl Coder, latest: Version, version: Version) -> Version {
    let ticks = latest.ticks_since(version);
    match coder.bits(
        8,
        if (0..255).contains(&ticks) {
            ticks as u32
        } else {
            255
        },
    ) {
        255 => Version(coder.bits(16, version.0 >> 16) << 16 | coder.bits(16, version.0 & 0xffff)),
        ticks => latest.earlier(ticks),
    }
}

/// Codes one bit of `mask` per model.
fn code_mask(coder: &mut impl Coder, models: &mut [BitModel], mask: u32) -> u32 {
    let bits = models.iter_mut().enumerate();
    bits.fold(0, |coded, (i, model)| {
        coded | u32::from(coder.flag(model, mask >> i & 1 == 1)) << i
    })
}

impl RowModel {
    fn begin(coder: &mut impl Coder, sent_at: Version, base: Version) -> RowModel {
        RowModel {
            base: code_version(coder, sent_at.later(FUTURE_MARGIN), base),
            ..INITIAL_MODEL
        }
    }

    /// Codes a row, except for its handle. Encoding leaves `row` unchanged.
    fn code_row(&mut self, coder: &mut impl Coder, row: &mut Row) {
        row.version = match coder.flag(&mut self.other_version, row.version != self.base) {
            true => code_version(coder, self.base, row.version),
            false => self.base,
        };
        row.full = coder.flag(&mut self.full, row.full);
        if !row.full && !coder.flag(&mut self.changed, row.mask != 0) {
            row.mask = 0;
            return;
        }

        let presence = if row.full {
            &mut self.in_full
        } else {
            &mut self.in_delta
        };
        let mut mask = code_mask(coder, &mut presence[..COMMON_SLOTS], row.mask);
        if coder.flag(&mut self.has_rare_slots, row.mask >> COMMON_SLOTS != 0) {
            mask |= code_mask(
                coder,
                &mut presence[COMMON_SLOTS..],
                row.mask >> COMMON_SLOTS,
            ) << COMMON_SLOTS;
        }
        row.mask = mask;

        while mask != 0 {
            let i = mask.trailing_zeros() as usize;
            let code = u32::from(row.codes[i]);
            let bits = if coder.flag(&mut self.short[i], code >> SHORT_CODE_BITS == 0) {
                SHORT_CODE_BITS
            } else {
                8
            };
            row.codes[i] = coder.bits(bits, code) as u8;
            mask &= mask - 1;
        }
    }
}

/// Encodes a ROWS section.
#[derive(Debug)]
pub(crate) struct RowWriter {
    coder: Encoder,
    model: RowModel,
}

impl RowWriter {
    /// Starts a section, clearing and reusing `out`. Rows with version `base` are the smallest.
    pub(crate) fn new(out: Vec<u8>, sent_at: Version, base: Version) -> Self {
        let mut coder = Encoder::new(out);
        let model = RowModel::begin(&mut coder, sent_at, base);
        RowWriter { coder, model }
    }

    /// Appends a row. Handles must be strictly increasing.
    pub(crate) fn push(&mut self, row: &Row) {
        let gap = i32::from(row.handle) - self.model.handle;
        code_number(&mut self.coder, &mut self.model.gap, gap as u32);
        self.model.handle = i32::from(row.handle);
        self.model.code_row(&mut self.coder, &mut { *row });
    }

    /// Returns an upper bound on the bytes written so far.
    pub(crate) fn len(&self) -> usize {
        self.coder.len()
    }

    /// Ends the section and returns it.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        code_number(&mut self.coder, &mut self.model.gap, 0);
        self.coder.finish()
    }
}

/// Reads a ROWS section, one row at a time.
#[derive(Debug)]
pub(crate) struct RowReader<'a> {
    coder: Decoder<'a>,
    model: RowModel,
    ended: bool,
}

impl<'a> RowReader<'a> {
    /// Starts reading a section from a packet with the timestamp `sent_at`.
    pub(crate) fn new(input: &'a [u8], sent_at: Version) -> Self {
        let mut coder = Decoder::new(input);
        let model = RowModel::begin(&mut coder, sent_at, Version::NONE);
        RowReader {
            coder,
            model,
            ended: false,
        }
    }
}

impl Iterator for RowReader<'_> {
    type Item = Result<Row, Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let gap = code_number(&mut self.coder, &mut self.model.gap, 0);
        self.ended = gap == 0;
        if self.ended {
            return None;
        }

        let Ok(handle) = u16::try_from(self.model.handle + gap as i32) else {
            self.ended = true;
            return Some(Err(Malformed("handle out of range")));
        };
        self.model.handle = i32::from(handle);
        let mut row = Row {
            handle,
            version: Version::NONE,
            mask: 0,
            full: false,
            codes: [0; SLOTS],
        };
        self.model.code_row(&mut self.coder, &mut row);
        Some(Ok(row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn row() -> impl Strategy<Value = (u16, u32, u32, bool, [u8; SLOTS])> {
        (
            prop_oneof![4 => 1..300u16, 1 => 1..1_500u16],
            prop_oneof![8 => Just(0u32), 1 => 0..300u32, 1 => any::<u32>()],
            prop_oneof![Just(0u32), 0..1u32 << COMMON_SLOTS, 0..1u32 << SLOTS],
            any::<bool>(),
            any::<[u8; SLOTS]>(),
        )
    }

    proptest! {
        #[test]
        fn rows_round_trip(rows in prop::collection::vec(row(), 0..40), before in any::<i16>()) {
            let base = Version(1_000_000);
            let sent_at = Version(1_000_000u32.wrapping_add_signed(before.into()));
            let mut writer = RowWriter::new(vec![1, 2], sent_at, base);
            prop_assert!(writer.len() < FRAME_BYTES);

            let mut handle = 0;
            let mut written = Vec::new();
            for (gap, late, mask, full, mut codes) in rows {
                handle += gap;
                for (i, c) in codes.iter_mut().enumerate() {
                    if mask >> i & 1 == 0 {
                        *c = 0;
                    }
                }
                let row = Row {
                    handle: handle - 1,
                    version: base.earlier(late),
                    mask,
                    full,
                    codes,
                };
                let before = writer.len();
                writer.push(&row);
                prop_assert!(writer.len() - before <= max_row_bytes(mask.count_ones()));
                written.push(row);
            }

            let max_len = writer.len() + 1;
            let out = writer.finish();
            prop_assert!(out.len() <= max_len);
            let decoded: Result<Vec<_>, _> = RowReader::new(&out, sent_at).collect();
            prop_assert_eq!(decoded, Ok(written));
        }

        #[test]
        fn arbitrary_input_terminates_without_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            prop_assert!(RowReader::new(&bytes, Version(9)).count() <= u16::MAX as usize + 1);
        }
    }

    /// Returns the size of `rows` identical rows whose handles are `step` apart.
    fn encoded_len(rows: u16, step: u16, mask: u32, code: u8) -> usize {
        let mut writer = RowWriter::new(Vec::new(), Version(7), Version(7));
        for i in 0..rows {
            writer.push(&Row {
                handle: i * step,
                version: Version(7),
                mask,
                full: false,
                codes: [code; SLOTS],
            });
        }
        writer.finish().len()
    }

    #[test]
    fn consecutive_idle_rows_take_under_half_a_bit() {
        let bytes = encoded_len(1_000, 1, 0, 0);
        assert!(bytes < 60, "{bytes} bytes for 1,000 consecutive idle rows");
    }

    #[test]
    fn idle_row_takes_under_a_byte_and_each_field_adds_one() {
        let idle = encoded_len(100, 20, 0, 0);
        let ten = encoded_len(100, 20, 0x3ff, 200);
        assert!(
            (50..70).contains(&idle) && (1_050..1_150).contains(&ten),
            "{idle} and {ten} bytes for 100 rows"
        );
    }
}
