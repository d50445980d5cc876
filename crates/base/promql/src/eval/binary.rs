//! Binary operators and vector matching.

use super::{Evaluator, Sink};
use crate::ast::{Binary, Expr, Grouping, Operator, Side};
use crate::column::{ABSENT, Column, Groups, Table, describe, is_present};
use crate::{Error, Grid, labels};
use peermon_model::names::NAME_LABEL;
use peermon_model::{LabelSet, Unit};

/// The series of the "one" side of a join that have the same matching labels.
struct Partners {
    /// They can differ in other labels, but no two may have a value at the same step.
    columns: Vec<Column>,
    /// The steps that already have a result, which a one-to-one join must not repeat.
    is_used: Vec<bool>,
}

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
        self.vector(vector, grid, &mut |mut column| {
            column.update(|step, value| {
                let result = binary.combine(vector_side, value, scalars.values[step])?;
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

        let mut groups = Groups::new(Some(&binary.matching), self.budget);
        self.vector(one, grid, &mut |column| {
            groups.held.grow(column.memory_bytes())?;
            let partners = groups.entry(&column.labels, steps, || {
                let columns = Vec::new();
                let is_used = vec![false; steps];
                Partners { columns, is_used }
            })?;
            partners.columns.push(column);
            Ok(())
        })?;

        let mut results = Table::new(self.budget);
        self.vector(many, grid, &mut |column| {
            let Some((signature, partners)) = groups.get_mut(&column.labels) else {
                return Ok(());
            };
            self.budget.spend(partners.columns.len() * steps)?;
            check_partners(&column, &partners.columns, signature, many_side)?;

            for partner in &partners.columns {
                let result = binary.join(many_side, &column, partner);
                for (step, _) in result.present().filter(|_| binary.many.is_none()) {
                    if std::mem::replace(&mut partners.is_used[step], true) {
                        return Err(several_matches(Side::Left, signature));
                    }
                }
                results.add(result)?;
            }
            Ok(())
        })?;
        drop(groups);
        results.drain(sink)
    }

    /// Evaluates `and` or `unless`.
    fn filter(&self, binary: &Binary, grid: Grid, sink: &mut Sink<'_>) -> Result<(), Error> {
        let mut right = Groups::new(Some(&binary.matching), self.budget);
        self.vector(&binary.right, grid, &mut |column| mark(&mut right, &column))?;
        self.vector(&binary.left, grid, &mut |mut column| {
            let is_wanted = binary.operator == Operator::And;
            mask(&mut right, &mut column, is_wanted);
            sink(column)
        })
    }

    fn union(&self, binary: &Binary, grid: Grid, sink: &mut Sink<'_>) -> Result<(), Error> {
        let mut left = Groups::new(Some(&binary.matching), self.budget);
        let mut results = Table::new(self.budget);
        self.vector(&binary.left, grid, &mut |column| {
            mark(&mut left, &column)?;
            results.add(column)
        })?;
        self.vector(&binary.right, grid, &mut |mut column| {
            mask(&mut left, &mut column, false);
            results.add(column)
        })?;
        results.drain(sink)
    }
}

/// Records the steps at which the group of `column` has a value.
fn mark(groups: &mut Groups<'_, Vec<bool>>, column: &Column) -> Result<(), Error> {
    let steps = column.values.len();
    let marks = groups.entry(&column.labels, steps, || vec![false; steps])?;
    column.present().for_each(|(step, _)| marks[step] = true);
    Ok(())
}

/// Keeps the values at the steps that [`mark`] recorded for the group, or at the other steps.
fn mask(groups: &mut Groups<'_, Vec<bool>>, column: &mut Column, keeps_marked: bool) {
    let marks = groups.get_mut(&column.labels);
    let is_marked = |step: usize| marks.as_ref().is_some_and(|(_, marks)| marks[step]);
    column.update(|step, value| (is_marked(step) == keeps_marked).then_some(value));
}

/// Fails if `column` has more than one partner at any step.
fn check_partners(
    column: &Column,
    partners: &[Column],
    signature: &LabelSet,
    many_side: Side,
) -> Result<(), Error> {
    let count = |step: usize| {
        partners
            .iter()
            .filter(|p| is_present(p.values[step]))
            .count()
    };
    if partners.len() == 1 || column.present().all(|(step, _)| count(step) <= 1) {
        return Ok(());
    }
    Err(match many_side {
        Side::Left => several_matches(Side::Right, signature),
        Side::Right => several_matches(Side::Left, signature),
    })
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

    /// Combines `column`, which is on `side`, with a matching series.
    fn join(&self, side: Side, column: &Column, partner: &Column) -> Column {
        let pairs = column.values.iter().zip(&partner.values);
        let values = pairs.map(|(&value, &other)| {
            let has_both = is_present(value) && is_present(other);
            let result = has_both.then(|| self.combine(side, value, other));
            result.flatten().unwrap_or(ABSENT)
        });

        let keeps = |name: &str| match (name, &self.many, &self.matching) {
            (NAME_LABEL, ..) if !self.operator.is_comparison() => false,
            (_, Some(_), _) => true,
            (_, None, Grouping::Only(_)) => self.matching.keeps(name),
            (_, None, Grouping::Except(names)) => names.iter().all(|ignored| ignored != name),
        };
        let mut labels = column.labels.clone();
        labels.retain(|name, _| keeps(name));
        for name in self.many.iter().flat_map(|(_, names)| names) {
            let value = partner.labels.get(name).unwrap_or_default();
            labels::set(&mut labels, name, value);
        }

        Column {
            labels,
            drops_name: column.drops_name || self.returns_bool,
            unit: match side {
                Side::Left => self.unit(column.unit, partner.unit),
                Side::Right => self.unit(partner.unit, column.unit),
            },
            values: values.collect(),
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
