use peermon_model::Outcome;
use std::fmt;

/// Number of outcomes in a full history, as in CoDeeN.
pub const DEPTH: u32 = 32;

/// The last 32 outcomes of a probe.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct History {
    /// Bit 0 is the newest outcome. A success has its bit clear in both masks.
    late: u32,
    failed: u32,
    len: u32,
}

impl History {
    /// Appends an outcome, dropping the oldest if the history is full.
    pub fn push(&mut self, outcome: Outcome) {
        self.late = self.late << 1 | u32::from(outcome == Outcome::Late);
        self.failed = self.failed << 1 | u32::from(outcome == Outcome::Failed);
        self.len = (self.len + 1).min(DEPTH);
    }

    /// Replaces the newest outcome.
    pub fn amend(&mut self, outcome: Outcome) {
        if self.len > 0 {
            self.late = self.late & !1 | u32::from(outcome == Outcome::Late);
            self.failed = self.failed & !1 | u32::from(outcome == Outcome::Failed);
        }
    }

    /// Returns the number of outcomes, at most [`DEPTH`].
    pub fn len(&self) -> u32 {
        self.len
    }

    /// Returns whether no outcome has been recorded.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of failures.
    pub fn failed(&self) -> u32 {
        self.failed.count_ones()
    }

    /// Returns the number of late outcomes.
    pub fn late(&self) -> u32 {
        self.late.count_ones()
    }

    /// Returns the newest outcome.
    pub fn last(&self) -> Option<Outcome> {
        self.iter().next()
    }

    /// Returns how many of the newest `n` outcomes were late or failed.
    pub fn bad_in_last(&self, n: u32) -> u32 {
        let mask = if n >= DEPTH { u32::MAX } else { (1 << n) - 1 };
        ((self.late | self.failed) & mask).count_ones()
    }

    /// Returns the length of the current streak of successes.
    pub fn success_streak(&self) -> u32 {
        (self.late | self.failed).trailing_zeros().min(self.len)
    }

    /// Iterates over the outcomes, newest first.
    pub fn iter(&self) -> impl Iterator<Item = Outcome> + use<> {
        let history = *self;
        (0..history.len).map(
            move |i| match (history.failed >> i & 1, history.late >> i & 1) {
                (1, _) => Outcome::Failed,
                (_, 1) => Outcome::Late,
                _ => Outcome::Good,
            },
        )
    }
}

impl fmt::Display for History {
    /// Writes one character per outcome, oldest first: `.` succeeded, `l` late, `x` failed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut symbols: Vec<char> = self
            .iter()
            .map(|o| match o {
                Outcome::Good => '.',
                Outcome::Late => 'l',
                Outcome::Failed => 'x',
            })
            .collect();
        symbols.reverse();
        f.pad(&String::from_iter(symbols))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn outcome() -> impl Strategy<Value = Outcome> {
        prop_oneof![
            Just(Outcome::Good),
            Just(Outcome::Late),
            Just(Outcome::Failed)
        ]
    }

    proptest! {
        #[test]
        fn keeps_last_32_outcomes(outcomes in proptest::collection::vec(outcome(), 0..80)) {
            let mut history = History::default();
            outcomes.iter().for_each(|o| history.push(*o));
            let last: Vec<Outcome> = outcomes.iter().rev().take(32).copied().collect();
            prop_assert_eq!(history.iter().collect::<Vec<_>>(), last.clone());
            prop_assert_eq!(
                history.failed() as usize,
                last.iter().filter(|o| **o == Outcome::Failed).count()
            );
            prop_assert_eq!(
                history.late() as usize,
                last.iter().filter(|o| **o == Outcome::Late).count()
            );
            prop_assert_eq!(
                history.success_streak() as usize,
                last.iter().take_while(|o| **o == Outcome::Good).count()
            );
            prop_assert_eq!(
                history.bad_in_last(4) as usize,
                last.iter().take(4).filter(|o| **o != Outcome::Good).count()
            );
            prop_assert_eq!(
                (history.last(), history.is_empty()),
                (last.first().copied(), last.is_empty())
            );
        }
    }

    #[test]
    fn displays_oldest_first() {
        let mut history = History::default();
        [Outcome::Failed, Outcome::Late, Outcome::Good]
            .iter()
            .for_each(|o| history.push(*o));
        assert_eq!(history.to_string(), "xl.");
    }
}
