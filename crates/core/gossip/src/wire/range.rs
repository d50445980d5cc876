//! A range coder: what is likely takes less than a bit. After G. N. N. Martin, "Range encoding: an algorithm for removing redundancy
//! from a digitised message" (1979), with the adaptive yes-or-no chances of LZMA.
//!
//! [`Writer`] and [`Reader`] are both a [`Coder`], so that a layout is told once and goes both ways.

/// How likely a yes is, in 4,096ths. It follows what comes, yet never becomes sure, so that a surprise costs 6 bits at most.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Chance(u16);

impl Chance {
    const ONE: u16 = 1 << 12;
    /// The farthest that a chance gets from either end.
    const DOUBT: u16 = 1 << 6;
    /// It moves by one part in so many, as a power of two.
    const SPEED: u16 = 3;

    /// A chance in per cent; what is beyond 2 and 98 counts as that.
    pub(crate) const fn percent(p: u16) -> Chance {
        let p = if p < 2 {
            2
        } else if p > 98 {
            98
        } else {
            p
        };
        Chance((p as u32 * Self::ONE as u32 / 100) as u16)
    }

    fn part_of(self, range: u32) -> u32 {
        (range >> 12) * u32::from(self.0)
    }

    fn learn(&mut self, yes: bool) {
        if yes {
            self.0 += (Self::ONE - Self::DOUBT - self.0) >> Self::SPEED;
        } else {
            self.0 -= (self.0 - Self::DOUBT) >> Self::SPEED;
        }
    }
}

/// Writes or reads: each call takes what is to be written, and returns what was written or read.
pub(crate) trait Coder {
    fn flag(&mut self, chance: &mut Chance, yes: bool) -> bool;
    /// A number of `n` bits, 16 at most, all of them equally likely.
    fn bits(&mut self, n: u32, value: u32) -> u32;
}

/// A range below this gives up its highest byte.
const LEAST: u32 = 1 << 24;

/// Appends to bytes. What was written is a number in `low..low + range`, as a fraction of one.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) out: Vec<u8>,
    low: u32,
    range: u32,
}

impl Writer {
    /// Clears `out` and writes there.
    pub(crate) fn new(mut out: Vec<u8>) -> Self {
        out.clear();
        Writer { out, low: 0, range: u32::MAX }
    }

    fn raise(&mut self, by: u32) {
        let carry;
        (self.low, carry) = self.low.overflowing_add(by);
        if carry {
            // it ends within `out`: the whole stays below one
            for byte in self.out.iter_mut().rev() {
                *byte = byte.wrapping_add(1);
                if *byte != 0 {
                    break;
                }
            }
        }
    }

    fn settle(&mut self) {
        while self.range < LEAST {
            self.out.push((self.low >> 24) as u8);
            (self.low, self.range) = (self.low << 8, self.range << 8);
        }
    }

    /// Bytes at most, if it were finished now.
    pub(crate) fn len(&self) -> usize {
        self.out.len() + 4
    }

    /// Ends with as few bytes as tell it: a reader takes what is beyond them for zeros.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        for bytes in 1..=4 {
            let below = u32::MAX.checked_shr(8 * bytes).unwrap_or(0);
            let up = self.low.wrapping_neg() & below;
            if up < self.range {
                self.raise(up);
                self.out.extend_from_slice(&self.low.to_be_bytes()[..bytes as usize]);
                break;
            }
        }
        self.out
    }
}

impl Coder for Writer {
    fn flag(&mut self, chance: &mut Chance, yes: bool) -> bool {
        let part = chance.part_of(self.range);
        if yes {
            self.range = part;
        } else {
            self.raise(part);
            self.range -= part;
        }
        chance.learn(yes);
        self.settle();
        yes
    }

    fn bits(&mut self, n: u32, value: u32) -> u32 {
        self.range >>= n;
        self.raise(value * self.range);
        self.settle();
        value
    }
}

/// Reads what a [`Writer`] wrote. Of other bytes it makes something, whatever they are: who reads must know when to stop.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    input: &'a [u8],
    /// Where in the range the number lies.
    at: u32,
    range: u32,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(input: &'a [u8]) -> Self {
        let mut r = Reader { input, at: 0, range: u32::MAX };
        for _ in 0..4 {
            r.shift();
        }
        r
    }

    fn shift(&mut self) {
        let next = self.input.split_off_first().copied().unwrap_or(0);
        self.at = self.at << 8 | u32::from(next);
    }

    fn settle(&mut self) {
        while self.range < LEAST {
            self.range <<= 8;
            self.shift();
        }
    }
}

impl Coder for Reader<'_> {
    fn flag(&mut self, chance: &mut Chance, _: bool) -> bool {
        let part = chance.part_of(self.range);
        let yes = self.at < part;
        if yes {
            self.range = part;
        } else {
            self.at -= part;
            self.range -= part;
        }
        chance.learn(yes);
        self.settle();
        yes
    }

    fn bits(&mut self, n: u32, _: u32) -> u32 {
        self.range >>= n;
        // no writer makes a number beyond the range
        let value = (self.at / self.range).min((1 << n) - 1);
        self.at -= value * self.range;
        self.settle();
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Flags with a chance each, and numbers of some bits.
    fn said() -> impl Strategy<Value = Vec<(u32, u32)>> {
        let one = prop_oneof![
            8 => (Just(0), prop_oneof![9 => Just(0u32), 1 => Just(1)]),
            2 => (1..=16u32, any::<u32>()).prop_map(|(n, v)| (n, v & ((1 << n) - 1))),
            1 => (1..=16u32).prop_map(|n| (n, (1 << n) - 1)),
        ];
        prop::collection::vec(one, 0..2_000)
    }

    fn say(coder: &mut impl Coder, all: &[(u32, u32)]) -> Vec<(u32, u32)> {
        let mut chance = Chance::percent(50);
        let said = all.iter().map(|&(n, v)| match n {
            0 => (0, u32::from(coder.flag(&mut chance, v == 1))),
            n => (n, coder.bits(n, v)),
        });
        said.collect()
    }

    proptest! {
        #[test]
        fn what_was_written_is_read(all in said()) {
            let mut writer = Writer::new(vec![7; 3]);
            say(&mut writer, &all);
            let most = writer.len();
            let out = writer.finish();
            prop_assert!(out.len() <= most);
            let asked: Vec<_> = all.iter().map(|(n, _)| (*n, 0)).collect();
            prop_assert_eq!(say(&mut Reader::new(&out), &asked), all);
        }

        #[test]
        fn any_bytes_can_be_read(bytes in prop::collection::vec(any::<u8>(), 0..50), asked in said()) {
            say(&mut Reader::new(&bytes), &asked);
        }
    }

    #[test]
    fn what_is_likely_takes_less_than_a_bit() {
        let mut writer = Writer::new(Vec::new());
        let mut chance = Chance::percent(50);
        for _ in 0..800 {
            writer.flag(&mut chance, true);
        }
        let long = writer.finish().len();
        assert!((2..6).contains(&long), "{long} bytes for 800 times yes");
    }

    #[test]
    fn a_surprise_costs_six_bits_at_most() {
        let mut chance = Chance::percent(100);
        for _ in 0..1_000 {
            chance.learn(true);
        }
        assert!(Chance::ONE - chance.0 >= Chance::DOUBT);
    }
}
