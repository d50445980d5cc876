//! An adaptive binary range coder.
//!
//! Based on G. N. N. Martin, "Range encoding: an algorithm for removing redundancy from a digitised
//! message" (1979), with LZMA's bit models. [`Encoder`] and [`Decoder`] both implement [`Coder`],
//! so one function defines a format in both directions.

/// The adaptive probability that a bit is set, in units of 1/4096.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BitModel(u16);

impl BitModel {
    const ONE: u16 = 1 << 12;
    /// Minimum distance from probabilities 0 and 1, which limits the cost of a flag to 6 bits.
    const MARGIN: u16 = 1 << 6;
    /// Each update moves the probability `2^-ADAPT_SHIFT` of the way to its limit.
    const ADAPT_SHIFT: u16 = 3;

    /// Creates a model from a percentage, clamped to `2..=98`.
    pub(crate) const fn percent(p: u16) -> BitModel {
        let p = if p < 2 {
            2
        } else if p > 98 {
            98
        } else {
            p
        };
        BitModel((p as u32 * Self::ONE as u32 / 100) as u16)
    }

    fn split(self, range: u32) -> u32 {
        (range >> 12) * u32::from(self.0)
    }

    fn update(&mut self, bit: bool) {
        if bit {
            self.0 += (Self::ONE - Self::MARGIN - self.0) >> Self::ADAPT_SHIFT;
        } else {
            self.0 -= (self.0 - Self::MARGIN) >> Self::ADAPT_SHIFT;
        }
    }
}

/// A symmetric coding interface. An encoder writes and returns the given value. A decoder ignores
/// it and returns the decoded value.
pub(crate) trait Coder {
    /// Codes one bit and updates its model.
    fn flag(&mut self, model: &mut BitModel, bit: bool) -> bool;
    /// Codes a uniformly distributed value of `n` bits, where `n` is at most 16.
    fn bits(&mut self, n: u32, value: u32) -> u32;
}

/// A byte is shifted out whenever the range falls below this value.
const RANGE_MIN: u32 = 1 << 24;

/// A range encoder. Its output is a binary fraction within `low..low + range`.
#[derive(Debug)]
pub(crate) struct Encoder {
    pub(crate) out: Vec<u8>,
    low: u32,
    range: u32,
}

impl Encoder {
    /// Creates an encoder that clears and reuses `out`.
    pub(crate) fn new(mut out: Vec<u8>) -> Self {
        out.clear();
        Encoder {
            out,
            low: 0,
            range: u32::MAX,
        }
    }

    fn add_to_low(&mut self, amount: u32) {
        let carry;
        (self.low, carry) = self.low.overflowing_add(amount);
        if carry {
            // The carry stops within `out`, because the fraction is less than one.
            for byte in self.out.iter_mut().rev() {
                *byte = byte.wrapping_add(1);
                if *byte != 0 {
                    break;
                }
            }
        }
    }

    fn normalise(&mut self) {
        while self.range < RANGE_MIN {
            self.out.push((self.low >> 24) as u8);
            (self.low, self.range) = (self.low << 8, self.range << 8);
        }
    }

    /// Returns an upper bound on the finished size in bytes.
    pub(crate) fn len(&self) -> usize {
        self.out.len() + 4
    }

    /// Flushes as few bytes as possible and returns the output. The decoder pads it with zeros.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        for bytes in 1..=4 {
            let mask = u32::MAX.checked_shr(8 * bytes).unwrap_or(0);
            let round_up = self.low.wrapping_neg() & mask;
            if round_up < self.range {
                self.add_to_low(round_up);
                self.out
                    .extend_from_slice(&self.low.to_be_bytes()[..bytes as usize]);
                break;
            }
        }
        self.out
    }
}

impl Coder for Encoder {
    fn flag(&mut self, model: &mut BitModel, bit: bool) -> bool {
        let split = model.split(self.range);
        if bit {
            self.range = split;
        } else {
            self.add_to_low(split);
            self.range -= split;
        }
        model.update(bit);
        self.normalise();
        bit
    }

    fn bits(&mut self, n: u32, value: u32) -> u32 {
        self.range >>= n;
        self.add_to_low(value * self.range);
        self.normalise();
        value
    }
}

/// A range decoder. Any input decodes to something, so the caller must detect the end.
#[derive(Debug)]
pub(crate) struct Decoder<'a> {
    input: &'a [u8],
    /// Offset of the encoded value within the current range.
    code: u32,
    range: u32,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(input: &'a [u8]) -> Self {
        let mut decoder = Decoder {
            input,
            code: 0,
            range: u32::MAX,
        };
        for _ in 0..4 {
            decoder.shift();
        }
        decoder
    }

    fn shift(&mut self) {
        let next = self.input.split_off_first().copied().unwrap_or(0);
        self.code = self.code << 8 | u32::from(next);
    }

    fn normalise(&mut self) {
        while self.range < RANGE_MIN {
            self.range <<= 8;
            self.shift();
        }
    }
}

impl Coder for Decoder<'_> {
    fn flag(&mut self, model: &mut BitModel, _: bool) -> bool {
        let split = model.split(self.range);
        let bit = self.code < split;
        if bit {
            self.range = split;
        } else {
            self.code -= split;
            self.range -= split;
        }
        model.update(bit);
        self.normalise();
        bit
    }

    fn bits(&mut self, n: u32, _: u32) -> u32 {
        self.range >>= n;
        // Only invalid input needs clamping.
        let value = (self.code / self.range).min((1 << n) - 1);
        self.code -= value * self.range;
        self.normalise();
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Generates pairs of bit width and value. Width 0 denotes a modelled flag.
    fn symbols() -> impl Strategy<Value = Vec<(u32, u32)>> {
        let symbol = prop_oneof![
            8 => (Just(0), prop_oneof![9 => Just(0u32), 1 => Just(1)]),
            2 => (1..=16u32, any::<u32>()).prop_map(|(n, v)| (n, v & ((1 << n) - 1))),
            1 => (1..=16u32).prop_map(|n| (n, (1 << n) - 1)),
        ];
        prop::collection::vec(symbol, 0..2_000)
    }

    fn code_all(coder: &mut impl Coder, input: &[(u32, u32)]) -> Vec<(u32, u32)> {
        let mut model = BitModel::percent(50);
        let coded = input.iter().map(|&(n, v)| match n {
            0 => (0, u32::from(coder.flag(&mut model, v == 1))),
            n => (n, coder.bits(n, v)),
        });
        coded.collect()
    }

    proptest! {
        #[test]
        fn symbols_round_trip(input in symbols()) {
            let mut encoder = Encoder::new(vec![7; 3]);
            code_all(&mut encoder, &input);
            let max_len = encoder.len();
            let out = encoder.finish();
            prop_assert!(out.len() <= max_len);
            let widths: Vec<_> = input.iter().map(|(n, _)| (*n, 0)).collect();
            prop_assert_eq!(code_all(&mut Decoder::new(&out), &widths), input);
        }

        #[test]
        fn arbitrary_input_does_not_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..50),
            widths in symbols(),
        ) {
            code_all(&mut Decoder::new(&bytes), &widths);
        }
    }

    #[test]
    fn predictable_flags_take_less_than_a_bit() {
        let mut encoder = Encoder::new(Vec::new());
        let mut model = BitModel::percent(50);
        for _ in 0..800 {
            encoder.flag(&mut model, true);
        }
        let len = encoder.finish().len();
        assert!((2..6).contains(&len), "{len} bytes for 800 set flags");
    }

    #[test]
    fn unexpected_flag_costs_at_most_six_bits() {
        let mut model = BitModel::percent(100);
        for _ in 0..1_000 {
            model.update(true);
        }
        assert!(BitModel::ONE - model.0 >= BitModel::MARGIN);
    }
}
