//! A lossless encoding that is cheap to append to.
//!
//! Each entry starts with one byte. `1nnnnnnn` repeats the previous interval and value `n` times.
//! `0isssbbb` is one sample: the change of the interval follows if `i` is set, and then `b + 1`
//! bytes of the XOR with the previous value, shifted right by `s` bytes.

const REPEAT: u8 = 0x80;
const NEW_INTERVAL: u8 = 0x40;
/// A buffer with fewer samples is quick to decode from its start, so it keeps no other positions.
const INDEXED_SAMPLES_MIN: u8 = 200;

/// The recent samples of one series, in order of arrival.
#[derive(Clone, Debug, Default)]
pub struct Buffer {
    bytes: Vec<u8>,
    end: Position,
    /// The ends at the last two saves, newest first. Reads of recent samples start there.
    saves: Option<Box<[Position; 2]>>,
    /// The number of bytes that have been saved. A store limits its buffers to far less than 4 GiB.
    saved: u32,
    /// The number of samples, up to 255.
    samples: u8,
    /// Whether the last byte is a repeat count that has not been saved.
    repeating: bool,
}

/// The state of a decoder between two entries.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    offset: usize,
    time: i64,
    /// The highest time so far, which differs from `time` after the clock steps back.
    time_max: i64,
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
                postcard::to_io(&change, &mut self.bytes).expect("a vector accepts all writes");
            }
            self.bytes
                .extend(&shifted.to_le_bytes()[..=last_byte as usize]);
        }

        self.repeating = repeats;
        self.samples = self.samples.saturating_add(1);
        self.end = Position {
            offset: self.bytes.len(),
            time,
            time_max: self.end.time_max.max(time),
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

    /// Returns the bytes added since [`Buffer::mark_saved`].
    pub fn unsaved(&self) -> &[u8] {
        &self.bytes[self.saved as usize..]
    }

    /// Records that all bytes have been saved.
    pub fn mark_saved(&mut self) {
        if self.samples >= INDEXED_SAMPLES_MIN {
            let saves = self.saves.get_or_insert_default();
            **saves = [self.end, saves[0]];
        }
        self.saved = self.bytes.len() as u32;
        self.repeating = false;
    }

    /// Appends bytes that [`Buffer::unsaved`] returned, and visits their samples. A malformed
    /// entry and everything after it is ignored.
    pub fn restore(&mut self, saved: &[u8], mut visit: impl FnMut(i64, f64)) {
        self.bytes.extend(saved);
        let mut samples = self.samples;
        self.end = self.decode(self.end, |time, value| {
            samples = samples.saturating_add(1);
            visit(time, value);
        });
        self.samples = samples;
        self.bytes.truncate(self.end.offset);
        self.mark_saved();
    }

    /// Visits all samples from the time `from` on, and possibly earlier ones.
    pub fn scan(&self, from: i64, visit: impl FnMut(i64, f64)) {
        let mut saves = self.saves.iter().flat_map(|saves| saves.iter());
        let start = saves.find(|save| save.time_max < from);
        self.decode(start.copied().unwrap_or_default(), visit);
    }

    fn decode(&self, mut position: Position, mut visit: impl FnMut(i64, f64)) -> Position {
        while let Some((next, count)) = self.read_entry(position) {
            position = next;
            for _ in 0..count {
                position.time = position.time.wrapping_add(position.interval);
                position.time_max = position.time_max.max(position.time);
                visit(position.time, f64::from_bits(position.bits));
            }
        }
        position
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
        fn samples_survive_saving_and_restoring(
            runs in prop::collection::vec((-2..4i64, any::<f64>(), 1..200, any::<bool>()), 1..9),
            from in 0..1000i64,
        ) {
            let mut buffer = Buffer::default();
            let mut restored = Buffer::default();
            let mut time = 0;
            let mut expected = Vec::new();
            for (interval, value, count, save) in runs {
                for index in 0..count {
                    time += interval;
                    buffer.push(time, value);
                    expected.push((time, value));
                    if save && index == count / 2 {
                        restored.restore(buffer.unsaved(), |_, _| {});
                        buffer.mark_saved();
                    }
                }
            }
            restored.restore(buffer.unsaved(), |_, _| {});

            expected.retain(|sample| sample.0 >= from);
            for buffer in [buffer, restored] {
                let mut found = Vec::new();
                buffer.scan(from, |time, value| found.push((time, value)));
                found.retain(|sample| sample.0 >= from);
                prop_assert_eq!(&found, &expected);
            }
        }

        #[test]
        fn buffer_is_usable_after_malformed_input(bytes: Vec<u8>) {
            let mut buffer = Buffer::default();
            buffer.restore(&bytes, |_, _| {});
            buffer.push(7, 1.5);

            let mut last = None;
            buffer.scan(0, |time, value| last = Some((time, value)));
            prop_assert_eq!(last, Some((7, 1.5)));
        }
    }
}
