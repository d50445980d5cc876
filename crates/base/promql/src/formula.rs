//! Duration expressions, such as `2 * step()`, whose value can depend on the steps of the query.

use crate::operator::{OPERATORS, Operator};
use crate::{Error, Grid, Millis};
use std::fmt;

/// A century.
pub(crate) const DURATION_MAX: Millis = 100 * 365 * 86_400_000;

/// A duration in seconds.
#[derive(Clone, Debug)]
pub(crate) enum Formula {
    Seconds(f64),
    /// The step of the whole query, which is zero for an instant query.
    Step,
    /// The time from its start to its end.
    Range,
    Pair(Join, Box<[Formula; 2]>),
}

/// How two durations are combined.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Join {
    Operator(Operator),
    Min,
    Max,
}

/// The durations of a selector or subquery that are not yet known. Each stands in for a number in the same node.
#[derive(Clone, Default, Debug)]
pub(crate) struct Formulas {
    pub(crate) range: Option<Box<Formula>>,
    pub(crate) step: Option<Box<Formula>>,
    pub(crate) offset: Option<Box<Formula>>,
}

impl Formula {
    /// Counts its joins.
    pub(crate) fn size(&self) -> usize {
        match self {
            Formula::Pair(_, sides) => 1 + sides[0].size() + sides[1].size(),
            _ => 0,
        }
    }

    /// Returns the value, or `None` if it divides by zero.
    fn seconds(&self, grid: Grid) -> Option<f64> {
        match self {
            Formula::Seconds(seconds) => Some(*seconds),
            Formula::Step => Some(grid.step().unwrap_or_default() as f64 / 1000.0),
            Formula::Range => Some((grid.end() - grid.start()) as f64 / 1000.0),
            Formula::Pair(join, sides) => {
                join.apply(sides[0].seconds(grid)?, sides[1].seconds(grid)?)
            }
        }
    }

    fn resolve(&self, grid: Grid, min: Millis) -> Result<Millis, Error> {
        let millis = self
            .seconds(grid)
            .and_then(|seconds| millis_from(seconds, min));
        millis.ok_or_else(|| {
            Error::Range(format!(
                "the duration {self} is out of range; step() and range() are 0 in an instant query or a rule, \
                 so write a window like max_of(step(), 1m)"
            ))
        })
    }
}

impl Join {
    /// Returns `None` for a division by zero.
    pub(crate) fn apply(self, left: f64, right: f64) -> Option<f64> {
        match self {
            Join::Operator(Operator::Divide | Operator::Modulo) if right == 0.0 => None,
            Join::Operator(operator) => Some(operator.apply(left, right)),
            Join::Min => Some(left.min(right)),
            Join::Max => Some(left.max(right)),
        }
    }
}

impl Formulas {
    pub(crate) fn is_empty(&self) -> bool {
        self.range.is_none() && self.step.is_none() && self.offset.is_none()
    }

    /// Replaces each formula by its value, which it writes to the range, the step or the offset.
    pub(crate) fn resolve(
        &mut self,
        grid: Grid,
        [range, step, offset]: [&mut Millis; 3],
    ) -> Result<(), Error> {
        for (formula, value, min) in [
            (self.range.take(), range, 1),
            (self.step.take(), step, 1),
            (self.offset.take(), offset, -DURATION_MAX),
        ] {
            if let Some(formula) = formula {
                *value = formula.resolve(grid, min)?;
            }
        }
        Ok(())
    }
}

/// Rounds to milliseconds, unless the result is below `min` or above [`DURATION_MAX`].
pub(crate) fn millis_from(seconds: f64, min: Millis) -> Option<Millis> {
    let millis = (seconds * 1000.0).round();
    (min as f64..=DURATION_MAX as f64)
        .contains(&millis)
        .then_some(millis as Millis)
}

impl fmt::Display for Formula {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (join, [left, right]) = match self {
            Formula::Seconds(seconds) if seconds.is_sign_negative() => {
                return write!(f, "({seconds})");
            }
            Formula::Seconds(seconds) => return write!(f, "{seconds}"),
            Formula::Step => return f.write_str("step()"),
            Formula::Range => return f.write_str("range()"),
            Formula::Pair(join, sides) => (join, &**sides),
        };
        match join {
            Join::Min => write!(f, "min_of({left}, {right})"),
            Join::Max => write!(f, "max_of({left}, {right})"),
            Join::Operator(operator) => {
                let entry = OPERATORS.iter().find(|(one, ..)| one == operator);
                let (_, symbol, _) = entry.expect("every operator is listed");
                write!(f, "({left} {symbol} {right})")
            }
        }
    }
}
