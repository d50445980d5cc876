//! Decodes Prometheus's XOR chunks, the compression of the Gorilla paper.
//!
//! Prometheus describes the format in `tsdb/docs/format/chunks.md`.

/// The bits of a difference between two intervals, by the number of ones that precede it.
const TIME_WIDTHS: [u32; 5] = [0, 14, 17, 20, 64];

/// A chunk ends early or has impossible lengths.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a chunk is not in Prometheus's XOR format")]
pub(super) struct Malformed;

/// Appends the Unix milliseconds and values of a chunk. Values keep their bits.
pub(super) fn decode(chunk: &[u8], samples: &mut Vec<(i64, f64)>) -> Result<(), Malformed> {
    let mut bits = Bits {
        rest: chunk,
        buffer: 0,
        available: 0,
    };
    let count = bits.read(16)?;
    if count == 0 {
        return Ok(());
    }

    let zigzag = bits.read_varint()?;
    let mut time = (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64);
    let mut value = Value {
        bits: bits.read(64)?,
        width: 64,
        trailing: 0,
    };
    samples.push((time, f64::from_bits(value.bits)));

    let mut interval = 0_i64;
    for index in 1..count {
        interval = match index {
            1 => bits.read_varint()? as i64,
            _ => interval.wrapping_add(bits.read_change_of_interval()?),
        };
        time = time.wrapping_add(interval);
        value.advance(&mut bits)?;
        samples.push((time, f64::from_bits(value.bits)));
    }
    Ok(())
}

/// The previous value, and the position of the bits that last changed.
struct Value {
    bits: u64,
    width: u32,
    trailing: u32,
}

impl Value {
    fn advance(&mut self, input: &mut Bits<'_>) -> Result<(), Malformed> {
        if input.read(1)? == 0 {
            return Ok(());
        }
        if input.read(1)? == 1 {
            let leading = input.read(5)? as u32;
            self.width = match input.read(6)? {
                0 => 64,
                width => width as u32,
            };
            self.trailing = (64 - leading).checked_sub(self.width).ok_or(Malformed)?;
        }
        self.bits ^= input.read(self.width)? << self.trailing;
        Ok(())
    }
}

/// Reads bits, the most significant first.
struct Bits<'a> {
    rest: &'a [u8],
    buffer: u128,
    /// The number of unread bits at the low end of `buffer`.
    available: u32,
}

impl Bits<'_> {
    /// Reads 1 to 64 bits.
    fn read(&mut self, count: u32) -> Result<u64, Malformed> {
        while self.available < count {
            let byte = self.rest.split_off_first().ok_or(Malformed)?;
            self.buffer = self.buffer << 8 | u128::from(*byte);
            self.available += 8;
        }
        self.available -= count;
        Ok((self.buffer >> self.available) as u64 & (u64::MAX >> (64 - count)))
    }

    fn read_varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.read(8)?;
            value |= (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Malformed)
    }

    fn read_change_of_interval(&mut self) -> Result<i64, Malformed> {
        let mut ones = 0;
        while ones < TIME_WIDTHS.len() - 1 && self.read(1)? == 1 {
            ones += 1;
        }
        Ok(match TIME_WIDTHS[ones] {
            0 => 0,
            64 => self.read(64)? as i64,
            // Unlike in two's complement, the range has one more positive number than negative ones.
            width => match self.read(width)? as i64 {
                bits if bits > 1 << (width - 1) => bits - (1 << width),
                bits => bits,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_bytes_give_at_most_four_samples_each(chunk: Vec<u8>) {
            let mut samples = Vec::new();
            decode(&chunk, &mut samples).ok();
            prop_assert!(samples.len() <= 4 * chunk.len());
        }
    }
}
