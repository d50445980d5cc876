//! Binary operators and vector matching.

use super::{Evaluator, Name, Sink};
use crate::ast::{Binary, Expr, Grouping, Operator, Side};
use crate::column::{Column, Table, describe, is_present};
use crate::groups::Groups;
use crate::per_step::PerStep;
use crate::{Error, Grid};
use peermon_model::{LabelSet, Unit};
use std::iter::once;

/// The series of the "one" side of a join that have the same matching labels. They can differ in other labels, but no
/// two may have a value at the same step.
struct Partners {
    earlier: Vec<Column>,
    last: Column,
    /// The steps that already have a result, which a one-to-one join must not repeat.
    is_used: PerStep<bool>,
}

/// The steps at which each group has a value.
type Marks<'a> = Groups<'a, PerStep<bool>>;

impl Evaluator<'_> {
    pub(super) fn binary(
        &self,
        binary: &Binary,
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        match binary.operator {
            Operator::Or => self.union(binary, grid, sink),
            Operator::And | Operator::Unless => self.filter(binary, grid, sink),
            _ if binary.right.is_scalar() => self.with_scalar(binary, Side::Left, grid, sink),
            _ if binary.left.is_scalar() => self.with_scalar(binary, Side::Right, grid, sink),
            _ => self.join(binary, grid, sink),
        }
    }

    fn with_scalar(
        &self,
        binary: &Binary,
        vector_side: Side,
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let (vector, scalar) = binary.sides(vector_side);
        let scalars = self.scalar(scalar, grid)?;
        let scalars = &*scalars.values;
        self.stream(vector, grid, Name::MayBeHidden, &mut |mut column| {
            column.update(|step, value| {
                let result = binary.combine(vector_side, value, scalars[step])?;
                Some(if binary.filters() { value } else { result })
            });
            column.drops_name |= !binary.filters();
            column.unit = match binary.operator {
                Operator::Add | Operator::Subtract => column.unit,
                _ if binary.filters() => column.unit,
                // A factor often converts the unit, as in `* 100` and `/ 1024`.
                _ => Unit::None,
            };
            sink(column)
        })
    }

    fn join(&self, binary: &Binary, grid: Grid, sink: &mut Sink<'_>) -> Result<(), Error> {
        let steps = grid.steps();
        let many_side = binary.many.as_ref().map_or(Side::Left, |(side, _)| *side);
        let (many, one) = binary.sides(many_side);

        let name = Name::to_group(&binary.matching);
        let mut groups = Groups::<Partners>::new(Some(&binary.matching), self.budget);
        self.stream(one, grid, name, &mut |column| {
            groups.held.grow(column.memory_bytes())?;
            let position = groups.place(&column.labels, steps)?;
            match groups.list.get_mut(position) {
                Some(Partners { earlier, last, .. }) => {
                    earlier.push(std::mem::replace(last, column));
                }
                None => groups.list.push(Partners {
                    earlier: Vec::new(),
                    last: column,
                    is_used: PerStep::filled(false, steps),
                }),
            }
            Ok(())
        })?;

        // Each group then has at most one result, which keeps the labels of the group.
        let are_distinct = steps == 1 && binary.many.is_none() && name == Name::MayBeHidden;
        let mut results = Table::new(self.budget);
        self.stream(many, grid, name, &mut |column| {
            let Some(partners) = groups.get_mut(&column.labels) else {
                return Ok(());
            };
            self.budget.spend((partners.earlier.len() + 1) * steps)?;
            let clash =
                |side| several_matches(side, &binary.matching.select(&partners.last.labels));
            if partners.overlap_in(&column) {
                return Err(match many_side {
                    Side::Left => clash(Side::Right),
                    Side::Right => clash(Side::Left),
                });
            }

            let is_used = &mut *partners.is_used;
            let mut add = |column: Column, partner: &Column| {
                let Some(result) = binary.join(many_side, column, partner) else {
                    return Ok(());
                };
                let mut uses = result.present().map(|(step, _)| step);
                if binary.many.is_none()
                    && uses.any(|step| std::mem::replace(&mut is_used[step], true))
                {
                    return Err(clash(Side::Left));
                }
                drop(uses);
                match are_distinct {
                    true => sink(result),
                    false => results.add(result),
                }
            };
            for partner in &partners.earlier {
                add(column.clone(), partner)?;
            }
            add(column, &partners.last)
        })?;
        drop(groups);
        results.drain(sink)
    }

    /// Evaluates `and` or `unless`.
    fn filter(&self, binary: &Binary, grid: Grid, sink: &mut Sink<'_>) -> Result<(), Error> {
        let name = Name::to_group(&binary.matching);
        let mut right = Marks::new(Some(&binary.matching), self.budget);
        self.stream(&binary.right, grid, name, &mut |column| {
            mark(&mut right, &column)
        })?;
        self.stream(&binary.left, grid, name, &mut |mut column| {
            let is_wanted = binary.operator == Operator::And;
            mask(&mut right, &mut column, is_wanted);
            sink(column)
        })
    }

    fn union(&self, binary: &Binary, grid: Grid, sink: &mut Sink<'_>) -> Result<(), Error> {
        let name = Name::to_group(&binary.matching);
        let mut left = Marks::new(Some(&binary.matching), self.budget);
        let mut results = Table::new(self.budget);
        self.stream(&binary.left, grid, name, &mut |column| {
            mark(&mut left, &column)?;
            results.add(column)
        })?;
        self.stream(&binary.right, grid, name, &mut |mut column| {
            mask(&mut left, &mut column, false);
            results.add(column)
        })?;
        results.drain(sink)
    }
}

/// Records the steps at which the group of `column` has a value.
fn mark(groups: &mut Marks<'_>, column: &Column) -> Result<(), Error> {
    let steps = column.values.len();
    let position = groups.place(&column.labels, steps)?;
    if position == groups.list.len() {
        groups.list.push(PerStep::filled(false, steps));
    }
    let marks = &mut *groups.list[position];
    column.present().for_each(|(step, _)| marks[step] = true);
    Ok(())
}

/// Keeps the values at the steps that [`mark`] recorded for the group, or at the other steps.
fn mask(groups: &mut Marks<'_>, column: &mut Column, keeps_marked: bool) {
    let marks = groups.get_mut(&column.labels).map(|marks| &**marks);
    let is_marked = |step: usize| marks.is_some_and(|marks| marks[step]);
    column.update(|step, value| (is_marked(step) == keeps_marked).then_some(value));
}

impl Partners {
    /// Returns whether `column` has more than one partner at any step.
    fn overlap_in(&self, column: &Column) -> bool {
        let count = |step: usize| {
            let all = self.earlier.iter().chain(once(&self.last));
            all.filter(|one| is_present(one.values[step])).count()
        };
        !self.earlier.is_empty() && column.present().any(|(step, _)| count(step) > 1)
    }
}

fn several_matches(side: Side, signature: &LabelSet) -> Error {
    let side = if side == Side::Left { "left" } else { "right" };
    Error::Evaluation(format!(
        "several series on the {side} of an operator match {}; match on more labels, aggregate \
         them, or use group_{side} if the other side has only one",
        describe(signature)
    ))
}

impl Binary {
    /// Returns whether this is a comparison that keeps or removes values.
    pub(crate) fn filters(&self) -> bool {
        self.operator.is_comparison() && !self.returns_bool
    }

    /// Returns the operand on `side`, and then the other.
    fn sides(&self, side: Side) -> (&Expr, &Expr) {
        match side {
            Side::Left => (&self.left, &self.right),
            Side::Right => (&self.right, &self.left),
        }
    }

    /// Applies the operator to `value`, which is on `side`, and `other`. A filter gives the left one.
    #[inline]
    fn combine(&self, side: Side, value: f64, other: f64) -> Option<f64> {
        let (left, right) = match side {
            Side::Left => (value, other),
            Side::Right => (other, value),
        };
        let result = self.operator.apply(left, right);
        if self.filters() {
            (result == 1.0).then_some(left)
        } else {
            Some(result)
        }
    }

    /// Combines `column`, which is on `side`, with a matching series. Returns `None` if no step has a result.
    fn join(&self, side: Side, mut column: Column, partner: &Column) -> Option<Column> {
        let others = &*partner.values;
        column.update(|step, value| {
            let other = Some(others[step]).filter(|other| is_present(*other))?;
            self.combine(side, value, other)
        });
        if column.is_empty() {
            return None;
        }

        self.join_labels(&mut column, partner);
        column.drops_name |= self.returns_bool;
        column.check_name_drop();
        column.unit = match side {
            Side::Left => self.unit(column.unit, partner.unit),
            Side::Right => self.unit(partner.unit, column.unit),
        };
        Some(column)
    }

    /// Gives `column` the labels of its result with `partner`.
    fn join_labels(&self, column: &mut Column, partner: &Column) {
        column.hides_name |= !self.operator.is_comparison();
        match (&self.many, &self.matching) {
            (Some((_, names)), _) | (None, Grouping::Except(names)) if names.is_empty() => {}
            (Some((_, copied)), _) => {
                let is_copied = |name: &str| copied.iter().any(|one| one == name);
                let own = column.pairs().filter(|(name, _)| !is_copied(name));
                let others = partner.pairs();
                let others = others.filter(|(name, value)| is_copied(name) && !value.is_empty());
                column.labels = own.chain(others).collect();
                column.hides_name = false;
            }
            (None, Grouping::Only(_)) => column.retain_labels(|name| self.matching.keeps(name)),
            (None, Grouping::Except(ignored)) => {
                column.retain_labels(|name| ignored.iter().all(|one| one != name));
            }
        }
    }

    fn unit(&self, left: Unit, right: Unit) -> Unit {
        let is_factor = |unit| matches!(unit, Unit::None | Unit::Count | Unit::Ratio);
        match (self.operator, left, right) {
            _ if self.filters() => left,
            (Operator::Add | Operator::Subtract, ..) if left == right => left,
            (Operator::Divide, Unit::Count | Unit::None, Unit::Count | Unit::None) => Unit::None,
            (Operator::Divide, ..) if left == right => Unit::Ratio,
            (Operator::Divide, Unit::Ratio, Unit::PerSecond) => Unit::Seconds,
            (Operator::Divide, Unit::BytesPerSecond, Unit::PerSecond) => Unit::Bytes,
            (Operator::Divide, Unit::Bytes, Unit::Seconds) => Unit::BytesPerSecond,
            (Operator::Multiply, ..) if is_factor(left) && !is_factor(right) => right,
            (Operator::Multiply | Operator::Divide, ..) if is_factor(right) => left,
            _ => Unit::None,
        }
    }
}

impl Operator {
    /// Applies an arithmetic operator. A comparison gives 1 or 0.
    #[inline]
    pub(crate) fn apply(self, left: f64, right: f64) -> f64 {
        match self {
            Operator::Add => left + right,
            Operator::Subtract => left - right,
            Operator::Multiply => left * right,
            Operator::Divide => left / right,
            Operator::Modulo => left % right,
            Operator::Power => left.powf(right),
            Operator::Atan2 => left.atan2(right),
            Operator::BitAnd => bitwise(left, right, |a, b| a & b),
            Operator::BitOr => bitwise(left, right, |a, b| a | b),
            Operator::BitXor => bitwise(left, right, |a, b| a ^ b),
            Operator::Equal => (left == right).into(),
            Operator::NotEqual => (left != right).into(),
            Operator::Less => (left < right).into(),
            Operator::LessOrEqual => (left <= right).into(),
            Operator::Greater => (left > right).into(),
            Operator::GreaterOrEqual => (left >= right).into(),
            Operator::And | Operator::Or | Operator::Unless => {
                unreachable!("set operators do not combine values")
            }
        }
    }
}

/// Gives NaN unless both operands are whole numbers from 0 to 2^53 - 1, as Prometheus does.
fn bitwise(left: f64, right: f64, apply: fn(u64, u64) -> u64) -> f64 {
    const END: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    let is_exact = |value: f64| (0.0..END).contains(&value) && value.fract() == 0.0;
    if !is_exact(left) || !is_exact(right) {
        return f64::NAN;
    }
    apply(left as u64, right as u64) as f64
}
