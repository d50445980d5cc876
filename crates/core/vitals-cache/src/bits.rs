//! Bit streams, least significant bit first.

/// Buffers grow linearly because there is one per node and doubling would waste memory.
const GROWTH_WORDS: usize = 8;

/// An append-only bit buffer.
#[derive(Clone, Debug, Default)]
pub(crate) struct BitWriter {
    words: Vec<u64>,
    /// The partly filled word, stored inline so that most writes do not touch the heap.
    current: u64,
    filled: u32,
}

impl BitWriter {
    /// Appends an `n`-bit value. `n` must be at most 63.
    pub(crate) fn write(&mut self, n: u32, value: u64) {
        self.current |= value << self.filled;
        self.filled += n;
        if self.filled >= u64::BITS {
            if self.words.len() == self.words.capacity() {
                self.words.reserve_exact(GROWTH_WORDS);
            }
            self.words.push(self.current);
            self.filled -= u64::BITS;
            self.current = value >> (n - self.filled);
        }
    }

    /// Appends a positive integer in Elias gamma code (1975): k zeros, a one, and the k low bits,
    /// where k is `value.ilog2()`.
    pub(crate) fn write_gamma(&mut self, value: u64) {
        let digits = value.ilog2();
        self.write(digits + 1, 1 << digits);
        self.write(digits, value ^ 1 << digits);
    }

    /// Returns the size of the heap allocation.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.words.capacity() * size_of::<u64>()
    }

    /// Returns a copy of the contents.
    pub(crate) fn to_words(&self) -> Box<[u64]> {
        self.words.iter().copied().chain([self.current]).collect()
    }
}

/// Reads the output of a [`BitWriter`].
pub(crate) struct BitReader<'a> {
    words: &'a [u64],
    pos: usize,
}

impl<'a> BitReader<'a> {
    pub(crate) fn new(words: &'a [u64]) -> Self {
        BitReader { words, pos: 0 }
    }

    fn peek(&self) -> u64 {
        let word = |i: usize| u128::from(self.words.get(self.pos / 64 + i).copied().unwrap_or(0));
        ((word(0) | word(1) << 64) >> (self.pos % 64)) as u64
    }

    pub(crate) fn read(&mut self, n: u32) -> u64 {
        let value = self.peek() & ((1 << n) - 1);
        self.pos += n as usize;
        value
    }

    pub(crate) fn read_gamma(&mut self) -> u64 {
        let digits = self.peek().trailing_zeros();
        self.pos += digits as usize + 1;
        1 << digits | self.read(digits)
    }
}
