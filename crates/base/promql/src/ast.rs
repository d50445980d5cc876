//! The checked form of a query.

use crate::formula::Formulas;
use crate::functions::{self, Function};
pub(crate) use crate::operator::{OPERATORS, Operator, POWER, SUM};
use crate::{Error, Grid, Millis, ValueType};
use peermon_model::names::NAME_LABEL;
use peermon_model::{LabelSet, Selector};
use std::ops::Range;
use std::slice;

#[derive(Clone, Debug)]
pub(crate) enum Expr {
    Number(f64),
    Text(String),
    Instant(Selection),
    Range(Selection, Millis),
    Subquery(Box<Subquery>),
    Negate(Box<Expr>),
    Binary(Box<Binary>),
    Aggregate(Box<Aggregate>),
    Call(&'static Function, Vec<Expr>),
    /// The combined results of the part with this number, and the expression that it replaces.
    Part(usize, Box<Expr>),
}

#[derive(Clone, Debug)]
pub(crate) struct Selection {
    /// The position among the selectors of the query.
    pub(crate) index: usize,
    /// The bytes of the query's text.
    pub(crate) span: Range<usize>,
    pub(crate) selector: Selector,
    pub(crate) timing: Timing,
    pub(crate) formulas: Formulas,
}

/// The modifiers of a selector or subquery.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Timing {
    pub(crate) at: Option<At>,
    pub(crate) offset: Millis,
    /// Only a selector can have them.
    pub(crate) edges: Option<Edges>,
}

/// How a selector finds values for the exact start and end of its window, from the samples around them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Edges {
    /// It takes the latest sample.
    Anchored,
    /// It interpolates between the samples on both sides.
    Smoothed,
}

impl Edges {
    pub(crate) fn keyword(self) -> &'static str {
        match self {
            Edges::Anchored => "anchored",
            Edges::Smoothed => "smoothed",
        }
    }

    /// Lists the functions that accept such a window.
    pub(crate) fn functions(self) -> &'static [&'static str] {
        match self {
            Edges::Anchored => &["changes", "delta", "increase", "rate", "resets"],
            Edges::Smoothed => &["delta", "increase", "rate"],
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum At {
    Start,
    End,
    Time(Millis),
}

impl Timing {
    /// Returns the time that is read for a step. [`Expr::pin`] must have been called.
    #[inline]
    pub(crate) fn apply(self, time: Millis) -> Millis {
        match self.at {
            Some(At::Time(at)) => at - self.offset,
            _ => time - self.offset,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Subquery {
    pub(crate) expr: Expr,
    pub(crate) range: Millis,
    pub(crate) step: Millis,
    pub(crate) timing: Timing,
    pub(crate) formulas: Formulas,
}

impl Subquery {
    /// Returns the steps that the windows of all steps of `outer` contain.
    pub(crate) fn grid(&self, outer: Grid) -> Result<Grid, Error> {
        let after = self.timing.apply(outer.start()) - self.range;
        Grid::aligned(after, self.timing.apply(outer.end()), self.step)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Binary {
    pub(crate) operator: Operator,
    pub(crate) left: Expr,
    pub(crate) right: Expr,
    pub(crate) returns_bool: bool,
    /// `on` or `ignoring`.
    pub(crate) matching: Grouping,
    /// `group_left` or `group_right`, and the labels to copy from the other side.
    pub(crate) many: Option<(Side, Vec<String>)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Side {
    Left,
    Right,
}

#[derive(Clone, Debug)]
pub(crate) struct Aggregate {
    pub(crate) aggregator: Aggregator,
    pub(crate) grouping: Grouping,
    pub(crate) parameter: Option<Expr>,
    pub(crate) expr: Expr,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Aggregator {
    Avg,
    Bottomk,
    Count,
    CountValues,
    Group,
    Max,
    Min,
    Quantile,
    Stddev,
    Stdvar,
    Sum,
    Topk,
}

pub(crate) const AGGREGATORS: [(Aggregator, &str); 12] = [
    (Aggregator::Avg, "avg"),
    (Aggregator::Bottomk, "bottomk"),
    (Aggregator::Count, "count"),
    (Aggregator::CountValues, "count_values"),
    (Aggregator::Group, "group"),
    (Aggregator::Max, "max"),
    (Aggregator::Min, "min"),
    (Aggregator::Quantile, "quantile"),
    (Aggregator::Stddev, "stddev"),
    (Aggregator::Stdvar, "stdvar"),
    (Aggregator::Sum, "sum"),
    (Aggregator::Topk, "topk"),
];

/// Lists the names of all functions and aggregation operators.
pub fn function_names() -> impl Iterator<Item = &'static str> {
    let aggregators = AGGREGATORS.iter().map(|(_, name)| *name);
    aggregators.chain(functions::all().map(|function| function.name))
}

/// The labels that identify a group of series.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Grouping {
    /// `by` or `on`.
    Only(Vec<String>),
    /// `without` or `ignoring`. The metric name is also left out.
    Except(Vec<String>),
}

impl Grouping {
    /// Returns the labels of the group of a series.
    pub(crate) fn select(&self, labels: &LabelSet) -> LabelSet {
        let mut kept = labels.clone();
        kept.retain(|name, _| self.keeps(name));
        kept
    }

    #[inline]
    pub(crate) fn keeps(&self, label: &str) -> bool {
        match self {
            Grouping::Only(names) => names.iter().any(|name| name == label),
            Grouping::Except(names) => {
                label != NAME_LABEL && names.iter().all(|name| name != label)
            }
        }
    }
}

impl Expr {
    pub(crate) fn value_type(&self) -> ValueType {
        match self {
            Expr::Number(_) => ValueType::Scalar,
            Expr::Text(_) => ValueType::String,
            Expr::Instant(_) | Expr::Aggregate(_) | Expr::Part(..) => ValueType::Vector,
            Expr::Range(..) | Expr::Subquery(_) => ValueType::Matrix,
            Expr::Negate(expr) => expr.value_type(),
            Expr::Binary(binary) if binary.left.is_scalar() => binary.right.value_type(),
            Expr::Binary(_) => ValueType::Vector,
            Expr::Call(function, _) => function.value_type(),
        }
    }

    pub(crate) fn is_scalar(&self) -> bool {
        self.value_type() == ValueType::Scalar
    }

    /// Returns the text of a string literal, and an empty string for anything else.
    pub(crate) fn text(&self) -> &str {
        match self {
            Expr::Text(text) => text,
            _ => "",
        }
    }

    pub(crate) fn children(&self) -> impl Iterator<Item = &Expr> {
        let (first, rest): (Option<&Expr>, &[Expr]) = match self {
            Expr::Subquery(subquery) => (Some(&subquery.expr), &[]),
            Expr::Negate(expr) => (Some(expr), &[]),
            Expr::Binary(binary) => (Some(&binary.left), slice::from_ref(&binary.right)),
            Expr::Aggregate(a) => (a.parameter.as_ref(), slice::from_ref(&a.expr)),
            Expr::Call(_, arguments) => (None, arguments),
            _ => (None, &[]),
        };
        first.into_iter().chain(rest)
    }

    pub(crate) fn children_mut(&mut self) -> Vec<&mut Expr> {
        match self {
            Expr::Subquery(subquery) => vec![&mut subquery.expr],
            Expr::Negate(expr) => vec![expr],
            Expr::Binary(binary) => vec![&mut binary.left, &mut binary.right],
            Expr::Aggregate(a) => a.parameter.iter_mut().chain([&mut a.expr]).collect(),
            Expr::Call(_, arguments) => arguments.iter_mut().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns whether `test` holds for this expression or any inside it.
    pub(crate) fn any(&self, test: &impl Fn(&Expr) -> bool) -> bool {
        test(self) || self.children().any(|child| child.any(test))
    }

    /// Lists the selectors from left to right.
    pub(crate) fn selections(&self) -> Vec<&Selection> {
        match self {
            Expr::Instant(selection) | Expr::Range(selection, _) => vec![selection],
            _ => self.children().flat_map(Expr::selections).collect(),
        }
    }

    pub(crate) fn selections_mut(&mut self) -> Vec<&mut Selection> {
        match self {
            Expr::Instant(selection) | Expr::Range(selection, _) => vec![selection],
            _ => self
                .children_mut()
                .into_iter()
                .flat_map(Expr::selections_mut)
                .collect(),
        }
    }

    /// Returns the `@` modifier of this expression itself.
    pub(crate) fn at(&self) -> Option<At> {
        match self {
            Expr::Instant(selection) | Expr::Range(selection, _) => selection.timing.at,
            Expr::Subquery(subquery) => subquery.timing.at,
            _ => None,
        }
    }

    /// Returns the modifiers of this expression itself, if it can have any.
    pub(crate) fn modifiers_mut(&mut self) -> Option<(&mut Timing, &mut Formulas)> {
        match self {
            Expr::Instant(one) | Expr::Range(one, _) => Some((&mut one.timing, &mut one.formulas)),
            Expr::Subquery(one) => Some((&mut one.timing, &mut one.formulas)),
            _ => None,
        }
    }

    /// Returns whether a duration of this expression itself uses `step()` or `range()`.
    pub(crate) fn has_formula(&self) -> bool {
        match self {
            Expr::Instant(selection) | Expr::Range(selection, _) => !selection.formulas.is_empty(),
            Expr::Subquery(subquery) => !subquery.formulas.is_empty(),
            _ => false,
        }
    }

    /// Computes the durations that use `step()` or `range()`, given the steps of the whole query.
    pub(crate) fn resolve_durations(&mut self, grid: Grid) -> Result<(), Error> {
        match self {
            Expr::Instant(one) => {
                let values = [&mut 0, &mut 0, &mut one.timing.offset];
                one.formulas.resolve(grid, values)?;
            }
            Expr::Range(one, range) => {
                let values = [range, &mut 0, &mut one.timing.offset];
                one.formulas.resolve(grid, values)?;
            }
            Expr::Subquery(one) => {
                let values = [&mut one.range, &mut one.step, &mut one.timing.offset];
                one.formulas.resolve(grid, values)?;
            }
            _ => {}
        }
        let mut children = self.children_mut().into_iter();
        children.try_for_each(|child| child.resolve_durations(grid))
    }

    /// Replaces `@ start()` and `@ end()` with the times of the whole query.
    pub(crate) fn pin(&mut self, grid: Grid) {
        if let Some((timing, _)) = self.modifiers_mut() {
            match timing.at {
                Some(At::Start) => timing.at = Some(At::Time(grid.start())),
                Some(At::End) => timing.at = Some(At::Time(grid.end())),
                _ => {}
            }
        }
        for child in self.children_mut() {
            child.pin(grid);
        }
    }
}
