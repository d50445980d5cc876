//! ROWS: the changed fields of many nodes, range coded ([`super::range`]): about a byte to say whose row it is, another for each
//! field that changed, and half a byte to say which.
//!
//! ```text
//! version of most rows: how long before the packet's time
//! then rows in order of handle; how far each is from the one before (the first: handle + 1), 0 at the end
//!   is its version another one?             if so, how long before
//!   is it whole (what is not here is absent)?
//!   if not, has anything changed?           if not, that is all
//!   which fields: a flag for each of the first 14, one for any other, and if there is one a flag for each
//!   each field: is its code below 16?       4 bits if so, else 8
//! ```

use super::Malformed;
use super::range::{Chance, Coder, Reader, Writer};
use crate::time::Version;
use peermon_model::vitals::SLOTS;

/// One entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Row {
    pub(crate) handle: u16,
    pub(crate) version: Version,
    /// Bit `i`: slot `i` is present.
    pub(crate) mask: u32,
    /// What is not present is absent, rather than unchanged.
    pub(crate) full: bool,
    /// By slot; only those present count.
    pub(crate) codes: [u8; SLOTS],
}

/// The most bytes that a row with so many fields takes, if everything about it is a surprise (6 bits a flag).
pub(crate) fn most_bytes(fields: u32) -> usize {
    const GAP: usize = 17 * 6 + 16;
    const VERSION: usize = 6 + 8 + 32;
    let flags = if fields == 0 { 2 } else { 2 + 1 + SLOTS };
    (GAP + VERSION + flags * 6 + fields as usize * (6 + 8)).div_ceil(8)
}

/// Bytes of a section beside its rows: the version, the end, and what rounds up to whole bytes.
pub(crate) const FRAME_BYTES: usize = 5 + 1 + 4;

/// Slots told one by one; the others seldom change.
const USUAL: usize = 14;
/// Codes below 1 << this are short.
const SHORT: u32 = 4;
/// A version this many ticks later than the packet can be told in short.
const AHEAD: u32 = 64;

const fn chances<const N: usize>(percent: [u16; N]) -> [Chance; N] {
    let mut all = [Chance::percent(0); N];
    let mut i = 0;
    while i < N {
        all[i] = Chance::percent(percent[i]);
        i += 1;
    }
    all
}

/// What has been told so far, and what is expected next.
#[derive(Clone, Copy, Debug)]
struct Layout {
    base: Version,
    handle: i32,
    /// That the distance to the handle before has more than so many bits.
    gap: [Chance; 17],
    late: Chance,
    full: Chance,
    changed: Chance,
    /// By slot: that it is among the changed fields, or in a whole row; and that its code is short.
    moved: [Chance; SLOTS],
    held: [Chance; SLOTS],
    short: [Chance; SLOTS],
    /// That there are other fields than the usual ones.
    more: Chance,
}

/// What to expect at first, in per cent. Fields: what the simulator's example `row_size` prints last, of its mix of recorded loads.
/// Distances: what it sends among 100 to 500 nodes. Other loads cost some bits more until the chances have followed.
const AT_FIRST: Layout = Layout {
    base: Version::NONE,
    handle: -1,
    gap: chances([92, 93, 89, 79, 65, 48, 35, 30, 25, 20, 20, 20, 20, 20, 20, 20, 20]),
    late: Chance::percent(3),
    full: Chance::percent(2),
    changed: Chance::percent(60),
    moved: chances([58, 13, 17, 21, 21, 8, 2, 4, 8, 34, 2, 12, 7, 2, 10, 10, 10, 10, 10, 10, 10, 10, 10, 10, 10, 10, 10]),
    held: chances([98, 98, 98, 98, 98, 98, 98, 98, 98, 98, 98, 98, 98, 98, 10, 10, 10, 10, 98, 10, 10, 10, 10, 10, 10, 10, 10]),
    short: chances([43, 2, 74, 25, 23, 12, 95, 61, 35, 47, 97, 88, 98, 95, 50, 50, 50, 50, 50, 50, 50, 50, 50, 50, 50, 50, 50]),
    more: Chance::percent(2),
};

/// Whole numbers of up to as many bits as there are chances: first how many bits, then those below the highest.
fn number(coder: &mut impl Coder, longer: &mut [Chance], value: u32) -> u32 {
    let wanted = 32 - value.leading_zeros();
    let mut bits = 0;
    while let Some(chance) = longer.get_mut(bits as usize)
        && coder.flag(chance, bits < wanted)
    {
        bits += 1;
    }
    match bits {
        0 => 0,
        n => 1 << (n - 1) | coder.bits(n - 1, value & ((1 << (n - 1)) - 1)),
    }
}

/// A version at `latest` or up to four seconds before it takes a byte, any other five.
fn version(coder: &mut impl Coder, latest: Version, v: Version) -> Version {
    let ticks = latest.ticks_since(v);
    match coder.bits(8, if (0..255).contains(&ticks) { ticks as u32 } else { 255 }) {
        255 => Version(coder.bits(16, v.0 >> 16) << 16 | coder.bits(16, v.0 & 0xffff)),
        ticks => latest.earlier(ticks),
    }
}

/// As many of a mask's bits as there are chances.
fn set(coder: &mut impl Coder, chances: &mut [Chance], mask: u32) -> u32 {
    let bits = chances.iter_mut().enumerate();
    bits.fold(0, |told, (i, chance)| told | u32::from(coder.flag(chance, mask >> i & 1 == 1)) << i)
}

impl Layout {
    fn begin(coder: &mut impl Coder, sent: Version, base: Version) -> Layout {
        Layout { base: version(coder, sent.later(AHEAD), base), ..AT_FIRST }
    }

    /// All of a row but its handle. When writing, `row` stays as it is.
    fn row(&mut self, coder: &mut impl Coder, row: &mut Row) {
        row.version = match coder.flag(&mut self.late, row.version != self.base) {
            true => version(coder, self.base, row.version),
            false => self.base,
        };
        row.full = coder.flag(&mut self.full, row.full);
        if !row.full && !coder.flag(&mut self.changed, row.mask != 0) {
            row.mask = 0;
            return;
        }
        let there = if row.full { &mut self.held } else { &mut self.moved };
        let mut mask = set(coder, &mut there[..USUAL], row.mask);
        if coder.flag(&mut self.more, row.mask >> USUAL != 0) {
            mask |= set(coder, &mut there[USUAL..], row.mask >> USUAL) << USUAL;
        }
        row.mask = mask;
        while mask != 0 {
            let i = mask.trailing_zeros() as usize;
            let code = u32::from(row.codes[i]);
            let bits = if coder.flag(&mut self.short[i], code >> SHORT == 0) { SHORT } else { 8 };
            row.codes[i] = coder.bits(bits, code) as u8;
            mask &= mask - 1;
        }
    }
}

/// Writes rows one after another.
#[derive(Debug)]
pub(crate) struct RowWriter {
    coder: Writer,
    layout: Layout,
}

impl RowWriter {
    /// Clears `out` and begins a section there, of a packet sent at `sent`. Rows of version `base` are the shortest.
    pub(crate) fn new(out: Vec<u8>, sent: Version, base: Version) -> Self {
        let mut coder = Writer::new(out);
        let layout = Layout::begin(&mut coder, sent, base);
        RowWriter { coder, layout }
    }

    /// Appends a row; handles must grow. Call [`Self::finish`] at the end.
    pub(crate) fn push(&mut self, row: &Row) {
        let gap = i32::from(row.handle) - self.layout.handle;
        number(&mut self.coder, &mut self.layout.gap, gap as u32);
        self.layout.handle = i32::from(row.handle);
        self.layout.row(&mut self.coder, &mut { *row });
    }

    /// Bytes so far.
    pub(crate) fn len(&self) -> usize {
        self.coder.len()
    }

    /// Ends the section and returns it.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        number(&mut self.coder, &mut self.layout.gap, 0);
        self.coder.finish()
    }
}

/// Reads a ROWS section, one row at a time.
#[derive(Debug)]
pub(crate) struct RowReader<'a> {
    coder: Reader<'a>,
    layout: Layout,
    ended: bool,
}

impl<'a> RowReader<'a> {
    /// Of a packet sent at `sent`.
    pub(crate) fn new(input: &'a [u8], sent: Version) -> Self {
        let mut coder = Reader::new(input);
        let layout = Layout::begin(&mut coder, sent, Version::NONE);
        RowReader { coder, layout, ended: false }
    }
}

impl Iterator for RowReader<'_> {
    type Item = Result<Row, Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let gap = number(&mut self.coder, &mut self.layout.gap, 0);
        self.ended = gap == 0;
        if self.ended {
            return None;
        }
        let Ok(handle) = u16::try_from(self.layout.handle + gap as i32) else {
            self.ended = true;
            return Some(Err(Malformed("a handle is too large")));
        };
        self.layout.handle = i32::from(handle);
        let mut row = Row { handle, version: Version::NONE, mask: 0, full: false, codes: [0; SLOTS] };
        self.layout.row(&mut self.coder, &mut row);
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
            prop_oneof![Just(0u32), 0..1u32 << USUAL, 0..1u32 << SLOTS],
            any::<bool>(),
            any::<[u8; SLOTS]>(),
        )
    }

    proptest! {
        #[test]
        fn rows_come_back(rows in prop::collection::vec(row(), 0..40), before in any::<i16>()) {
            let base = Version(1_000_000);
            let sent = Version(1_000_000u32.wrapping_add_signed(before.into()));
            let mut writer = RowWriter::new(vec![1, 2], sent, base);
            prop_assert!(writer.len() < FRAME_BYTES);
            let mut handle = 0;
            let mut told = Vec::new();
            for (gap, late, mask, full, mut codes) in rows {
                handle += gap;
                for (i, c) in codes.iter_mut().enumerate() { if mask >> i & 1 == 0 { *c = 0 } }
                let row = Row { handle: handle - 1, version: base.earlier(late), mask, full, codes };
                let before = writer.len();
                writer.push(&row);
                prop_assert!(writer.len() - before <= most_bytes(mask.count_ones()));
                told.push(row);
            }
            let most = writer.len() + 1;
            let out = writer.finish();
            prop_assert!(out.len() <= most);
            let back: Result<Vec<_>, _> = RowReader::new(&out, sent).collect();
            prop_assert_eq!(back, Ok(told));
        }

        #[test]
        fn no_bytes_panic_or_run_away(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(RowReader::new(&bytes, Version(9)).count() <= u16::MAX as usize + 1);
        }
    }

    /// Bytes of so many rows, the handles `step` apart.
    fn length(rows: u16, step: u16, mask: u32, code: u8) -> usize {
        let mut writer = RowWriter::new(Vec::new(), Version(7), Version(7));
        for i in 0..rows {
            writer.push(&Row { handle: i * step, version: Version(7), mask, full: false, codes: [code; SLOTS] });
        }
        writer.finish().len()
    }

    #[test]
    fn idle_neighbours_cost_next_to_nothing() {
        let bytes = length(1_000, 1, 0, 0);
        assert!(bytes < 60, "{bytes} bytes for 1,000 idle nodes side by side");
    }

    #[test]
    fn an_idle_row_costs_less_than_a_byte_and_each_field_one() {
        let (idle, ten) = (length(100, 20, 0, 0), length(100, 20, 0x3ff, 200));
        assert!((50..70).contains(&idle) && (1_050..1_150).contains(&ten), "{idle} and {ten} bytes for 100 rows");
    }
}
