//! Evaluates an expression for all steps at once, one series at a time.
//!
//! Each operation passes [`Column`]s with distinct labels to the next. Only joins, sorts and some
//! aggregations keep their input, so `sum(rate(x[5m]))` holds the samples of one series at a time.

mod aggregate;
mod binary;
mod call;
mod edges;
mod rollups;
mod select;

use crate::ast::{Aggregator, Expr, Grouping};
use crate::budget::Held;
use crate::column::{Column, Table};
use crate::functions::Special;
use crate::per_step::PerStep;
use crate::{
    Answer, Budget, Error, Grid, Notes, Reading, Sample, Series, Storage, Value, ValueType,
};
use peermon_model::LabelSet;
use peermon_model::names::NAME_LABEL;
use select::Field;
use std::cell::{Cell, RefCell};

/// The work that each series costs besides its samples, for its labels.
const SERIES_WORK: usize = 64;
/// Labels in this much memory are within their limit, even if each counts 64 bytes for one.
const UNCHECKED_LABEL_BYTES: usize = LabelSet::BYTES_MAX / 64;

/// Receives the series of a vector.
pub(crate) type Sink<'a> = dyn FnMut(Column) -> Result<(), Error> + 'a;

/// What a [`Sink`] needs of the `__name__` in the labels of its columns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Name {
    /// It is there only if the column has it.
    Exact,
    /// The sink ignores it, or allows for [`Column::hides_name`].
    MayBeHidden,
}

impl Name {
    /// Returns what is needed to find the group of a column.
    fn to_group(grouping: &Grouping) -> Name {
        match grouping.keeps(NAME_LABEL) {
            true => Name::Exact,
            false => Name::MayBeHidden,
        }
    }
}

pub(crate) struct Evaluator<'a> {
    storage: &'a dyn Storage,
    budget: &'a dyn Budget,
    /// The results of the parts that were evaluated elsewhere. Each is used once.
    parts: RefCell<Vec<Vec<Column>>>,
    notes: RefCell<Notes>,
    /// Whether a window function reads the values that are being evaluated.
    pub(crate) is_in_subquery: Cell<bool>,
}

impl<'a> Evaluator<'a> {
    pub(crate) fn new(storage: &'a dyn Storage, budget: &'a dyn Budget) -> Evaluator<'a> {
        Evaluator {
            storage,
            budget,
            parts: RefCell::default(),
            notes: RefCell::default(),
            is_in_subquery: Cell::new(false),
        }
    }

    /// Adds the result of the next part.
    pub(crate) fn add_part(&mut self, columns: Vec<Column>, notes: Notes) {
        self.parts.get_mut().push(columns);
        self.notes.get_mut().merge(notes);
    }

    pub(crate) fn into_notes(self) -> Notes {
        self.notes.into_inner()
    }

    /// Evaluates a whole query.
    pub(crate) fn answer(self, expr: &Expr, grid: Grid) -> Result<Answer, Error> {
        let is_instant = grid.step().is_none();
        let value = match expr.value_type() {
            ValueType::String | ValueType::Matrix if !is_instant => {
                return Err(Error::Range(
                    "a range query needs a number or an instant vector; apply a function such as \
                     rate or avg_over_time to the window"
                        .into(),
                ));
            }
            ValueType::String => Value::String(expr.text().into()),
            ValueType::Matrix => Value::Matrix(sorted(self.matrix(expr, grid)?)),
            ValueType::Scalar if is_instant => Value::Scalar(Sample {
                time: grid.start(),
                value: self.scalar(expr, grid)?.values[0],
            }),
            ValueType::Scalar => {
                let column = Column::new(LabelSet::new(), self.scalar(expr, grid)?.values);
                Value::Matrix(vec![self.result(column, grid)?])
            }
            ValueType::Vector => match self.results(expr, grid)? {
                series if !is_instant => Value::Matrix(sorted(series)),
                series if expr.any(&orders_series) => Value::Vector(series),
                series => Value::Vector(sorted(series)),
            },
        };
        let notes = self.into_notes();
        Ok(Answer { value, notes })
    }

    /// Evaluates a whole instant query, and returns only its labels and values, in no particular order.
    pub(crate) fn readings(self, expr: &Expr, grid: Grid) -> Result<Vec<Reading>, Error> {
        let reading = |column: Column| {
            self.budget
                .reserve(size_of::<Reading>() + column.labels.memory_bytes())?;
            Ok(Reading {
                value: column.values[0],
                labels: column.labels,
                unit: column.unit,
            })
        };
        if expr.is_scalar() {
            let values = self.scalar(expr, grid)?.values;
            return Ok(vec![reading(Column::new(LabelSet::new(), values))?]);
        }
        self.collect(expr, grid, reading)
    }

    fn results(&self, expr: &Expr, grid: Grid) -> Result<Vec<Series>, Error> {
        self.collect(expr, grid, |column| self.result(column, grid))
    }

    /// Evaluates a vector, removes the names that its operations dropped, and converts each series.
    fn collect<T>(
        &self,
        expr: &Expr,
        grid: Grid,
        convert: impl Fn(Column) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let mut table = Table::new(self.budget);
        self.stream(expr, grid, Name::MayBeHidden, &mut |mut column| {
            column.apply_name_drop();
            table.add(column)
        })?;

        let mut results = Vec::with_capacity(table.columns_mut().len());
        table.drain(|mut column| {
            column.remove_hidden_name();
            results.push(convert(column)?);
            Ok(())
        })?;
        Ok(results)
    }

    fn result(&self, column: Column, grid: Grid) -> Result<Series, Error> {
        self.keep(Series {
            samples: samples(&column, grid),
            labels: column.labels,
            unit: column.unit,
        })
    }

    /// Reserves the memory of a series of the result.
    fn keep(&self, mut series: Series) -> Result<Series, Error> {
        series.samples.shrink_to_fit();
        let heap = series.labels.memory_bytes() + size_of_val(series.samples.as_slice());
        self.budget.reserve(size_of::<Series>() + heap)?;
        Ok(series)
    }

    /// Passes each series of a vector that has any value to `sink`.
    pub(crate) fn vector(&self, expr: &Expr, grid: Grid, sink: &mut Sink<'_>) -> Result<(), Error> {
        self.stream(expr, grid, Name::Exact, sink)
    }

    /// Like [`Evaluator::vector`], for a sink that may not need a hidden name to be removed.
    fn stream(
        &self,
        expr: &Expr,
        grid: Grid,
        name: Name,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let mut in_transit = Held::new(self.budget);
        in_transit.grow(8 * grid.steps())?;
        let sink = &mut |mut column: Column| {
            self.budget.spend(SERIES_WORK + column.values.len())?;
            if column.is_empty() {
                return Ok(());
            }
            // Every function, join and aggregation passes its results through here.
            if column.labels.memory_bytes() > UNCHECKED_LABEL_BYTES {
                LabelSet::check(column.pairs())?;
            }
            if name == Name::Exact {
                column.remove_hidden_name();
            }
            sink(column)
        };

        match expr {
            Expr::Instant(selection) => self.instant(selection, grid, Field::Value, sink),
            Expr::Negate(inner) => {
                self.stream(inner, grid, Name::MayBeHidden, &mut |mut column| {
                    column.update(|_, value| Some(-value));
                    column.drops_name = true;
                    sink(column)
                })
            }
            Expr::Binary(binary) => self.binary(binary, grid, sink),
            Expr::Aggregate(aggregate) => self.aggregate(aggregate, grid, sink),
            Expr::Call(function, arguments) => self.call(function, arguments, grid, sink),
            Expr::Part(number, _) => {
                let columns = std::mem::take(&mut self.parts.borrow_mut()[*number]);
                columns.into_iter().try_for_each(|column| {
                    self.budget.release(column.memory_bytes());
                    sink(column)
                })
            }
            _ => Err(wrong_type(expr)),
        }
    }

    /// Returns the value of a scalar at each step.
    fn scalar(&self, expr: &Expr, grid: Grid) -> Result<Scalar<'a>, Error> {
        let steps = grid.steps();
        let mut held = Held::new(self.budget);
        held.grow(8 * steps)?;
        self.budget.spend(steps)?;

        let values = match expr {
            Expr::Number(value) => PerStep::filled(*value, steps),
            Expr::Negate(inner) => {
                let values = self.scalar(inner, grid)?.values;
                values.iter().map(|value| -value).collect()
            }
            Expr::Binary(binary) => {
                let left = self.scalar(&binary.left, grid)?;
                let right = self.scalar(&binary.right, grid)?;
                let pairs = left.values.iter().zip(&*right.values);
                pairs.map(|(a, b)| binary.operator.apply(*a, *b)).collect()
            }
            Expr::Call(function, _) if function.is(Special::Pi) => {
                PerStep::filled(std::f64::consts::PI, steps)
            }
            Expr::Call(function, _) if function.is(Special::Time) => seconds(grid),
            Expr::Call(function, arguments) if function.is(Special::Scalar) => {
                self.only_value(&arguments[0], grid)?
            }
            _ => return Err(wrong_type(expr)),
        };
        Ok(Scalar {
            values,
            _held: held,
        })
    }

    /// Returns the value of a vector at each step where it has exactly one, and otherwise NaN.
    fn only_value(&self, expr: &Expr, grid: Grid) -> Result<PerStep<f64>, Error> {
        let mut values = PerStep::filled(f64::NAN, grid.steps());
        let mut is_taken = vec![false; grid.steps()];
        self.vector(expr, grid, &mut |column| {
            for (step, value) in column.present() {
                values[step] = if is_taken[step] { f64::NAN } else { value };
                is_taken[step] = true;
            }
            Ok(())
        })?;
        Ok(values)
    }

    fn check_quantiles(&self, quantiles: &[f64]) {
        if let Some(value) = quantiles.iter().find(|q| !(0.0..=1.0).contains(*q)) {
            let message = format!("a quantile must be between 0 and 1, not {value}");
            self.notes.borrow_mut().warn(message);
        }
    }
}

/// The value of a scalar at each step.
struct Scalar<'a> {
    values: PerStep<f64>,
    _held: Held<'a>,
}

fn samples(column: &Column, grid: Grid) -> Vec<Sample> {
    let step = grid.step().unwrap_or_default();
    let sample = |(index, value)| Sample {
        time: grid.start() + index as i64 * step,
        value,
    };
    let mut samples = Vec::with_capacity(column.present().count());
    samples.extend(column.present().map(sample));
    samples
}

/// Returns the time of each step in seconds.
fn seconds(grid: Grid) -> PerStep<f64> {
    grid.times().map(|time| time as f64 / 1000.0).collect()
}

fn sorted(mut series: Vec<Series>) -> Vec<Series> {
    series.sort_unstable_by(|a, b| a.labels.cmp(&b.labels));
    series
}

pub(crate) fn orders_series(expr: &Expr) -> bool {
    match expr {
        Expr::Call(f, _) => f.is(Special::Sort) || f.is(Special::SortDescending),
        Expr::Aggregate(a) => matches!(a.aggregator, Aggregator::Topk | Aggregator::Bottomk),
        _ => false,
    }
}

/// The parser checks types, so this is only for a part that a peer made up.
fn wrong_type(expr: &Expr) -> Error {
    Error::Evaluation(format!("{:.80} has the wrong type here", expr.to_string()))
}
