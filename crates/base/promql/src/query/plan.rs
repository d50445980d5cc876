//! Divides a query among the nodes that have its series.
//!
//! The series are partitioned by `instance`. A [`Part`] is an expression that gives the right result
//! if it is evaluated over any partition of the instances, and the results are combined. The plan
//! replaces the largest such expressions, as the promql-engine of Thanos does.

mod steps;

use crate::ast::{Aggregate, Aggregator, Binary, Expr, Grouping, Operator};
use crate::column::{Column, Columns};
use crate::eval::Evaluator;
use crate::functions::{ABSENT, Body, PRESENT_OVER_TIME, Special};
use crate::{Answer, Budget, Error, Grid, Notes, Query, Read, Storage, ValueType, reads};
use peermon_model::LabelSet;
use peermon_model::names::{INSTANCE, NAME_LABEL};
use serde::{Deserialize, Serialize};

/// A query, divided into [`Part`]s and the rest.
#[derive(Clone, Debug)]
pub struct Plan {
    root: Expr,
    grid: Grid,
    parts: Vec<Part>,
}

impl Plan {
    pub(crate) fn new(mut root: Expr, grid: Grid) -> Result<Plan, Error> {
        let mut parts = Vec::new();
        divide(&mut root, grid, &mut parts)?;
        Ok(Plan { root, grid, parts })
    }

    /// Returns the parts.
    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// Returns the rest as text, in which `$1` stands for the first part.
    pub fn rest(&self) -> String {
        self.root.to_string()
    }

    /// Returns whether anything remains to be evaluated once the parts are combined.
    pub fn has_rest(&self) -> bool {
        !matches!(self.root, Expr::Part(..))
    }

    /// Lists the samples that the rest reads itself. It does so only for a range selector that is the
    /// whole query, or whose function has an argument that depends on other series.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Limit`] if a subquery has too many steps.
    pub fn reads(&self) -> Result<Vec<Read>, Error> {
        reads::all(&self.root, self.grid)
    }

    /// Evaluates the rest, given a [`Combiner`] for each part in order, and a storage with the series
    /// of all instances. The combiners' memory must have come from `budget`, and is released.
    ///
    /// # Errors
    ///
    /// The same as [`Query::evaluate`].
    ///
    /// # Panics
    ///
    /// Panics if the number of combiners is not the number of parts.
    pub fn finish(
        &self,
        combiners: Vec<Combiner>,
        storage: &dyn Storage,
        budget: &dyn Budget,
    ) -> Result<Answer, Error> {
        assert_eq!(combiners.len(), self.parts.len(), "one for each part");
        let mut evaluator = Evaluator::new(storage, budget);
        for combiner in combiners {
            let Partial { columns, notes } = combiner.finish();
            evaluator.add_part(columns, notes);
        }
        evaluator.answer(&self.root, self.grid)
    }
}

/// An expression that each node evaluates over the series of its instances.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Part {
    /// The expression, which is an instant vector.
    pub query: Query,
    /// Its steps, which are those of a subquery if it is inside one.
    pub grid: Grid,
    /// How the results are combined.
    pub combine: Combine,
    /// Whether it is inside a subquery.
    #[serde(default)]
    pub is_in_subquery: bool,
}

/// How the results of a [`Part`] are combined. Any order and any nesting give the same result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Combine {
    /// Each series has the `instance` that it came from, so none is in two results.
    Union,
    /// Values with the same labels are added.
    Sum,
    /// The lowest of the values with the same labels is kept.
    Min,
    /// The highest of the values with the same labels is kept.
    Max,
}

impl Part {
    /// Evaluates the part over the series of some instances. The memory of the result stays reserved.
    ///
    /// # Errors
    ///
    /// The same as [`Query::evaluate`].
    pub fn evaluate(&self, storage: &dyn Storage, budget: &dyn Budget) -> Result<Partial, Error> {
        let evaluator = Evaluator::new(storage, budget);
        evaluator.is_in_subquery.set(self.is_in_subquery);
        let mut columns = Vec::new();
        evaluator.vector(&self.query.expr, self.grid, &mut |column| {
            budget.reserve(column.memory_bytes())?;
            columns.push(column);
            Ok(())
        })?;
        let notes = evaluator.into_notes();
        Ok(Partial { columns, notes })
    }

    /// Returns an empty combination of the results of this part.
    pub fn combiner(&self) -> Combiner {
        Combiner {
            combine: self.combine,
            steps: self.grid.steps(),
            columns: Columns::default(),
            notes: Notes::default(),
        }
    }
}

/// The result of a [`Part`] for some instances. It needs a binary format that keeps NaN payloads.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Partial {
    columns: Vec<Column>,
    notes: Notes,
}

impl Partial {
    /// Lists the labels of its series.
    pub fn labels(&self) -> impl Iterator<Item = &LabelSet> {
        self.columns.iter().map(|column| &column.labels)
    }

    /// Estimates its memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.columns.iter().map(Column::memory_bytes).sum()
    }

    /// Divides it into at least one piece, each of at most about `bytes` or of a single series.
    /// Combining the pieces gives the whole.
    pub fn into_pieces(self, bytes: usize) -> Vec<Partial> {
        let mut piece = Partial {
            columns: Vec::new(),
            notes: self.notes,
        };
        let mut pieces = Vec::new();
        let mut used = 0;
        for column in self.columns {
            if used > 0 && used + column.memory_bytes() > bytes {
                pieces.push(std::mem::take(&mut piece));
                used = 0;
            }
            used += column.memory_bytes();
            piece.columns.push(column);
        }
        pieces.push(piece);
        pieces
    }
}

/// Combines the results of a [`Part`] as they arrive.
#[derive(Debug)]
pub struct Combiner {
    combine: Combine,
    steps: usize,
    columns: Columns,
    notes: Notes,
}

impl Combiner {
    /// Checks that a result from a peer has the shape of this part, so that it can be left out.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Storage`] if it has the wrong number of steps.
    pub fn check(&self, partial: &Partial) -> Result<(), Error> {
        if partial
            .columns
            .iter()
            .any(|column| column.values.len() != self.steps)
        {
            let message = "the result has the wrong number of steps";
            return Err(Error::Storage(message.into()));
        }
        Ok(())
    }

    /// Adds the result for instances that no earlier result covered. Returns by how many bytes the
    /// combination grew, which the caller must reserve.
    ///
    /// # Errors
    ///
    /// Fails like [`Combiner::check`], or if a series of a union arrives twice.
    pub fn add(&mut self, partial: Partial) -> Result<usize, Error> {
        self.check(&partial)?;
        self.notes.merge(partial.notes);
        let both = |a: f64, b: f64| match self.combine {
            Combine::Union => None,
            Combine::Sum => Some(a + b),
            Combine::Min => Some(a.min(b)),
            Combine::Max => Some(a.max(b)),
        };
        let columns = partial.columns.into_iter();
        columns.map(|column| self.columns.merge(column, both)).sum()
    }

    /// Returns the combination, which can be added to another.
    pub fn finish(self) -> Partial {
        Partial {
            columns: self.columns.list,
            notes: self.notes,
        }
    }
}

/// Returns whether each result depends only on series with its own value of `label`.
pub(crate) fn is_per_label(expr: &Expr, label: &str) -> bool {
    let keeps_label = match expr {
        Expr::Instant(_) | Expr::Range(..) => return true,
        Expr::Number(_) | Expr::Text(_) | Expr::Part(..) => return false,
        Expr::Subquery(_) | Expr::Negate(_) => true,
        Expr::Binary(binary) => {
            binary.left.is_scalar() || binary.right.is_scalar() || binary.matching.keeps(label)
        }
        Expr::Aggregate(aggregate) => {
            aggregate.grouping.keeps(label) && !counts_into(aggregate, label)
        }
        Expr::Call(function, arguments) => match function.body {
            Body::Special(Special::LabelJoin | Special::LabelReplace) => {
                arguments[1].text() != label
            }
            Body::Special(Special::Absent | Special::AbsentOverTime | Special::Vector) => false,
            _ => !arguments.is_empty(),
        },
    };
    keeps_label && !expr.is_scalar() && has_inputs_per_label(expr, label)
}

/// Returns whether the series that `expr` uses are per value of `label`, and its other arguments constant.
fn has_inputs_per_label(expr: &Expr, label: &str) -> bool {
    expr.children().all(|child| match child.value_type() {
        ValueType::Scalar | ValueType::String => child.selections().is_empty(),
        ValueType::Vector | ValueType::Matrix => is_per_label(child, label),
    })
}

fn counts_into(aggregate: &Aggregate, label: &str) -> bool {
    aggregate
        .parameter
        .as_ref()
        .is_some_and(|name| name.text() == label)
}

/// Replaces the largest expressions that the nodes can evaluate with references to new parts.
fn divide(expr: &mut Expr, grid: Grid, parts: &mut Vec<Part>) -> Result<(), Error> {
    let mut add = |part: Expr, combine: Combine, original: &Expr| {
        parts.push(Part {
            query: Query::from_expr(part),
            grid,
            combine,
            is_in_subquery: false,
        });
        Expr::Part(parts.len() - 1, Box::new(original.clone()))
    };

    // The order of a union is that in which the nodes answer, so ordering stays with the rest.
    let is_ordered = grid.step().is_none() && expr.any(&crate::eval::orders_series);
    if expr.value_type() == ValueType::Vector && !is_ordered && is_per_label(expr, INSTANCE) {
        *expr = add(expr.clone(), Combine::Union, expr);
        return Ok(());
    }
    if has_inputs_per_label(expr, INSTANCE)
        && let Some(replacement) = divide_across_instances(expr, &mut add)
    {
        *expr = replacement;
        return Ok(());
    }

    let grid = match expr {
        Expr::Subquery(subquery) => subquery.grid(grid)?,
        _ => grid,
    };
    let first = parts.len();
    for child in expr.children_mut() {
        divide(child, grid, parts)?;
    }
    for part in &mut parts[first..] {
        part.is_in_subquery |= matches!(expr, Expr::Subquery(_));
    }
    Ok(())
}

/// Divides an aggregation or a test for absence, if partial results can be combined.
fn divide_across_instances(
    expr: &Expr,
    add: &mut impl FnMut(Expr, Combine, &Expr) -> Expr,
) -> Option<Expr> {
    let aggregate = match expr {
        Expr::Aggregate(aggregate) => aggregate,
        Expr::Call(function, arguments) => {
            let present = match function.body {
                Body::Special(Special::Absent) => arguments[0].clone(),
                Body::Special(Special::AbsentOverTime) => {
                    Expr::Call(&PRESENT_OVER_TIME, arguments.clone())
                }
                _ => return None,
            };
            let any = Expr::Aggregate(Box::new(Aggregate {
                aggregator: Aggregator::Group,
                grouping: Grouping::Only(Vec::new()),
                parameter: None,
                expr: present,
            }));
            let part = add(any, Combine::Max, &arguments[0]);
            return Some(Expr::Call(&ABSENT, vec![part]));
        }
        _ => return None,
    };

    let with = |aggregator| {
        let mut changed = aggregate.clone();
        changed.aggregator = aggregator;
        Expr::Aggregate(changed)
    };
    let combine = match aggregate.aggregator {
        Aggregator::Topk | Aggregator::Bottomk => {
            let mut again = aggregate.clone();
            again.expr = add(expr.clone(), Combine::Union, expr);
            return Some(Expr::Aggregate(again));
        }
        // Nodes could disagree on whether the name of a group is dropped.
        _ if aggregate.grouping.keeps(NAME_LABEL) && aggregate.expr.any(&is_union) => return None,
        Aggregator::Avg if !aggregate.grouping.keeps(NAME_LABEL) => {
            return Some(Expr::Binary(Box::new(Binary {
                operator: Operator::Divide,
                left: add(with(Aggregator::Sum), Combine::Sum, expr),
                right: add(with(Aggregator::Count), Combine::Sum, expr),
                returns_bool: false,
                matching: Grouping::Except(Vec::new()),
                many: None,
            })));
        }
        Aggregator::Sum | Aggregator::Count | Aggregator::CountValues => Combine::Sum,
        Aggregator::Min => Combine::Min,
        Aggregator::Max | Aggregator::Group => Combine::Max,
        _ => return None,
    };
    Some(add(expr.clone(), combine, expr))
}

fn is_union(expr: &Expr) -> bool {
    matches!(expr, Expr::Binary(binary) if binary.operator == Operator::Or)
}
