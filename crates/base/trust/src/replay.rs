/// A sliding anti-replay window over packet counters (RFC 4303, section 3.4.3).
#[derive(Clone, Debug)]
pub struct ReplayWindow {
    /// One more than the highest counter seen; 0 before the first.
    next: u64,
    bits: [u64; ReplayWindow::WORDS],
}

impl Default for ReplayWindow {
    fn default() -> Self {
        ReplayWindow {
            next: 0,
            bits: [0; Self::WORDS],
        }
    }
}

impl ReplayWindow {
    const WORDS: usize = 16;
    /// Window size, which bounds how far datagrams can be reordered.
    pub const SPAN: u64 = (Self::WORDS * 64) as u64;

    /// Creates a window that rejects all counters below `next`.
    pub fn starting_at(next: u64) -> Self {
        ReplayWindow {
            next,
            bits: [!0; Self::WORDS],
        }
    }

    /// Returns the highest accepted counter plus one.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Returns whether `counter` would be accepted.
    ///
    /// Check this before decrypting, and call [`Self::accept`] only after authentication.
    pub fn is_new(&self, counter: u64) -> bool {
        counter >= self.next
            || (self.next - counter <= Self::SPAN
                && self.bits[word_index(counter)] >> (counter % 64) & 1 == 0)
    }

    /// Marks a counter as seen. Returns `false` if it is a duplicate or too old.
    pub fn accept(&mut self, counter: u64) -> bool {
        if !self.is_new(counter) {
            return false;
        }

        if counter >= self.next {
            let advance = counter - self.next + 1;
            if advance >= Self::SPAN {
                self.bits = [0; Self::WORDS];
            } else {
                for c in self.next..=counter {
                    self.bits[word_index(c)] &= !(1 << (c % 64));
                }
            }
            self.next = counter + 1;
        }

        self.bits[word_index(counter)] |= 1 << (counter % 64);
        true
    }
}

fn word_index(counter: u64) -> usize {
    (counter / 64 % ReplayWindow::WORDS as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn matches_reference_model(
            steps in prop::collection::vec(prop_oneof![0..40u64, 0..3000u64], 1..300)
        ) {
            let mut window = ReplayWindow::default();
            let mut seen = BTreeSet::new();
            for c in steps {
                let too_old = seen.last().is_some_and(|max: &u64| max + 1 > c + ReplayWindow::SPAN);
                let expected = !too_old && !seen.contains(&c);
                prop_assert_eq!(window.accept(c), expected, "{}", c);
                if expected { seen.insert(c); }
            }
        }
    }

    #[test]
    fn restored_window_rejects_older_counters() {
        let mut window = ReplayWindow::starting_at(100);
        assert!(
            !window.accept(99) && window.accept(101) && window.accept(100) && !window.accept(100)
        );
        let mut end = ReplayWindow::starting_at(u64::MAX - 1);
        assert!(end.accept(u64::MAX - 1));
    }
}
