//! Numbers in as few bits as they need, the lowest bit first.

/// Words by which a list grows: every node has one, so not to double.
const GROWTH: usize = 8;

/// Bits to which more can be added.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bits {
    words: Vec<u64>,
    /// The word being filled lies here, so that most writes touch no other memory.
    last: u64,
    filled: u32,
}

impl Bits {
    /// Adds a number of `n` bits, 63 at most.
    pub(crate) fn put(&mut self, n: u32, value: u64) {
        self.last |= value << self.filled;
        self.filled += n;
        if self.filled >= u64::BITS {
            if self.words.len() == self.words.capacity() {
                self.words.reserve_exact(GROWTH);
            }
            self.words.push(self.last);
            self.filled -= u64::BITS;
            self.last = value >> (n - self.filled);
        }
    }

    /// Adds a number of 1 or more in Elias's gamma code (1975): as many zeros as it has digits after the first, a one, those digits.
    pub(crate) fn put_gamma(&mut self, value: u64) {
        let digits = value.ilog2();
        self.put(digits + 1, 1 << digits);
        self.put(digits, value ^ 1 << digits);
    }

    /// What they take beside themselves.
    pub(crate) fn bytes(&self) -> usize {
        self.words.capacity() * size_of::<u64>()
    }

    /// All of them.
    pub(crate) fn words(&self) -> Box<[u64]> {
        self.words.iter().copied().chain([self.last]).collect()
    }
}

/// Reads what [`Bits`] were given.
pub(crate) struct Reader<'a> {
    words: &'a [u64],
    at: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(words: &'a [u64]) -> Self {
        Reader { words, at: 0 }
    }

    fn peek(&self) -> u64 {
        let word = |i: usize| u128::from(self.words.get(self.at / 64 + i).copied().unwrap_or(0));
        ((word(0) | word(1) << 64) >> (self.at % 64)) as u64
    }

    pub(crate) fn take(&mut self, n: u32) -> u64 {
        let value = self.peek() & ((1 << n) - 1);
        self.at += n as usize;
        value
    }

    pub(crate) fn take_gamma(&mut self) -> u64 {
        let digits = self.peek().trailing_zeros();
        self.at += digits as usize + 1;
        1 << digits | self.take(digits)
    }
}
