//! A lossless encoding that is cheap to append to.
//!
//! Each entry starts with one byte. `1nnnnnnn` repeats the previous interval and value `n` times.
//! `0isssbbb` is one sample: the change of the interval follows if `i` is set, and then `b + 1`
//! bytes of the XOR with the previous value, shifted right by `s` bytes.

const REPEAT: u8 = 0x80;
const NEW_INTERVAL: u8 = 0x40;

/// The recent samples of one series, in order of arrival.
#[derive(Clone, Debug, Default)]
pub struct Buffer {
    bytes: Vec<u8>,
    end: Position,
    samples: u32,
    /// Whether the last byte is a repeat count.
    repeating: bool,
}

/// The state of a decoder between two entries.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    offset: usize,
    time: i64,
    interval: i64,
    bits: u64,
}

impl Buffer {
    /// Appends a sample and returns the number of bytes added.
    pub fn push(&mut self, time: i64, value: f64) -> usize {
        let before = self.bytes.len();
        let interval = time.wrapping_sub(self.end.time);
        let difference = value.to_bits() ^ self.end.bits;
        let same_interval = interval == self.end.interval;

        let repeats = same_interval && difference == 0;
        if repeats {
            match self.bytes.last_mut() {
                Some(count) if self.repeating && *count < u8::MAX => *count += 1,
                _ => self.bytes.push(REPEAT | 1),
            }
        } else {
            let shift = difference.trailing_zeros() / 8 % 8;
            let shifted = difference >> (shift * 8);
            let last_byte = shifted.max(1).ilog2() / 8;
            self.bytes.push((shift << 3 | last_byte) as u8);
            if !same_interval {
                self.bytes[before] |= NEW_INTERVAL;
                let change = interval.wrapping_sub(self.end.interval);
                postcard::to_extend(&change, &mut self.bytes).expect("a vector accepts all writes");
            }
            self.bytes
                .extend(&shifted.to_le_bytes()[..=last_byte as usize]);
        }

        self.repeating = repeats;
        self.samples = self.samples.saturating_add(1);
        self.end = Position {
            offset: self.bytes.len(),
            time,
            interval,
            bits: value.to_bits(),
        };
        self.bytes.len() - before
    }

    /// Returns the time and value of the sample that was appended last.
    pub fn last(&self) -> Option<(i64, f64)> {
        (!self.bytes.is_empty()).then_some((self.end.time, f64::from_bits(self.end.bits)))
    }

    /// Returns the memory of the encoded samples, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Frees the space that is reserved for further samples.
    pub fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
    }

    /// Counts the samples.
    pub fn len(&self) -> usize {
        self.samples as usize
    }

    /// Returns whether there is no sample.
    pub fn is_empty(&self) -> bool {
        self.samples == 0
    }

    /// Visits the time and value of each sample.
    pub fn scan(&self, mut visit: impl FnMut(i64, f64)) {
        let mut position = Position::default();
        while let Some((next, count)) = self.read_entry(position) {
            position = next;
            for _ in 0..count {
                position.time = position.time.wrapping_add(position.interval);
                visit(position.time, f64::from_bits(position.bits));
            }
        }
    }

    /// Returns the state after the next entry, except for the time, and its number of samples.
    fn read_entry(&self, mut position: Position) -> Option<(Position, u8)> {
        let (&header, mut rest) = self.bytes[position.offset..].split_first()?;
        if header & REPEAT != 0 {
            position.offset += 1;
            return Some((position, header & !REPEAT));
        }

        if header & NEW_INTERVAL != 0 {
            let (change, after) = postcard::take_from_bytes(rest).ok()?;
            position.interval = position.interval.wrapping_add(change);
            rest = after;
        }
        let (value, rest) = rest.split_at_checked(usize::from(header & 7) + 1)?;
        let shifted = value
            .iter()
            .rfold(0, |bits, byte| bits << 8 | u64::from(*byte));
        position.bits ^= shifted << ((header >> 3 & 7) * 8);
        position.offset = self.bytes.len() - rest.len();
        Some((position, 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn samples_keep_their_bits_and_order(
            runs in prop::collection::vec((-2..4i64, any::<f64>(), 1..200), 1..9),
        ) {
            let mut buffer = Buffer::default();
            let mut time = 0;
            let mut expected = Vec::new();
            for (interval, value, count) in runs {
                for _ in 0..count {
                    time += interval;
                    buffer.push(time, value);
                    expected.push((time, value));
                }
            }

            let mut found = Vec::new();
            buffer.scan(|time, value| found.push((time, value)));
            prop_assert_eq!(buffer.len(), expected.len());
            prop_assert_eq!(found, expected);
        }
    }
}
