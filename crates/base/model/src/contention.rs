//! The vitals that show competition for CPU, memory and I/O.

use crate::quantity::ABSENT;
use crate::vitals::{SLOTS, VITALS};

/// Slots of the fields of [`Contention`], in declaration order.
const CONTENTION_SLOTS: [usize; 7] = [0, 12, 13, 6, 9, 10, 11];

/// The contention vitals of one row. Missing values are `None`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Contention {
    /// `cpu.busy`, from 0 to 1.
    pub cpu_busy: Option<f64>,
    /// `procs.running`.
    pub runnable: Option<f64>,
    /// `cpu.steal`, from 0 to 1.
    pub steal: Option<f64>,
    /// `cpu.iowait`, from 0 to 1.
    pub iowait: Option<f64>,
    /// `pressure.cpu`, from 0 to 1.
    pub cpu_pressure: Option<f64>,
    /// `pressure.memory`, from 0 to 1.
    pub memory_pressure: Option<f64>,
    /// `pressure.io`, from 0 to 1.
    pub io_pressure: Option<f64>,
}

/// A quantised [`Contention`], small enough to keep for every member. The default is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentionCodes([u8; CONTENTION_SLOTS.len()]);

impl Default for ContentionCodes {
    fn default() -> Self {
        ContentionCodes([ABSENT; CONTENTION_SLOTS.len()])
    }
}

impl ContentionCodes {
    /// Extracts the contention vitals from the codes of a row.
    #[inline]
    pub fn from_row(codes: &[u8; SLOTS]) -> Self {
        ContentionCodes(CONTENTION_SLOTS.map(|slot| codes[slot]))
    }

    /// Returns the values in base units.
    pub fn decode(self) -> Contention {
        let value = |i: usize| {
            VITALS[CONTENTION_SLOTS[i]]
                .quantiser
                .decode(self.0[i], None)
        };
        Contention {
            cpu_busy: value(0),
            runnable: value(1),
            steal: value(2),
            iowait: value(3),
            cpu_pressure: value(4),
            memory_pressure: value(5),
            io_pressure: value(6),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_the_fields() {
        assert_eq!(
            CONTENTION_SLOTS.map(|slot| VITALS[slot].name),
            [
                "cpu.busy",
                "procs.running",
                "cpu.steal",
                "cpu.iowait",
                "pressure.cpu",
                "pressure.memory",
                "pressure.io"
            ]
        );
    }
}
