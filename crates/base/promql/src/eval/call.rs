//! Calls of functions that return a vector.

use super::select::Field;
use super::{Evaluator, Name, Sink, seconds};
use crate::ast::Expr;
use crate::budget::Held;
use crate::column::{ABSENT, Column, Table, describe, is_present};
use crate::functions::histogram::{self, Bucket};
use crate::functions::{Body, Function, PRESENT_OVER_TIME, Special, statistics};
use crate::groups::Groups;
use crate::per_step::PerStep;
use crate::{Error, Grid, labels};
use jiff::civil::DateTime;
use peermon_model::names::NAME_LABEL;
use peermon_model::{LabelSet, Timestamp, Unit};

/// The label that holds the upper bound of a bucket.
const BOUND_LABEL: &str = "le";

/// The series of one histogram, with their bounds.
type Buckets = Vec<(f64, Column)>;

impl Evaluator<'_> {
    pub(super) fn call(
        &self,
        function: &Function,
        arguments: &[Expr],
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        match function.body {
            Body::Map(apply, unit) => {
                self.stream(&arguments[0], grid, Name::MayBeHidden, &mut |mut column| {
                    column.update(|_, value| Some(apply(value)));
                    let unit = unit(column.unit);
                    sink(derived(column, unit))
                })
            }
            Body::Bounded(apply) => self.bounded(apply, arguments, grid, sink),
            Body::Date(part) => self.date(part, arguments.first(), grid, sink),
            Body::Window(_) => self.windows(function, arguments, grid, sink),
            Body::Special(special) => self.special(special, arguments, grid, sink),
        }
    }

    fn special(
        &self,
        special: Special,
        arguments: &[Expr],
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        match special {
            Special::Absent | Special::AbsentOverTime => {
                self.absent(special, arguments, grid, sink)
            }
            Special::HistogramFraction | Special::HistogramQuantile => {
                self.histograms(arguments, grid, sink)
            }
            Special::LabelJoin => {
                let value = |labels: &LabelSet| labels::join(arguments, labels).map(Some);
                self.relabel(arguments, &value, grid, sink)
            }
            Special::LabelReplace => {
                let replace = labels::Replace::new(arguments)?;
                let mut held = Held::new(self.budget);
                held.grow(replace.memory_bytes())?;
                let value = |labels: &LabelSet| {
                    self.budget.spend(replace.work(labels))?;
                    Ok(replace.value(labels))
                };
                self.relabel(arguments, &value, grid, sink)
            }
            Special::Sort => self.sort(&arguments[0], false, grid, sink),
            Special::SortDescending => self.sort(&arguments[0], true, grid, sink),
            Special::Timestamp => self.timestamp(&arguments[0], grid, sink),
            Special::Vector => {
                let values = self.scalar(&arguments[0], grid)?.values;
                sink(Column::new(LabelSet::new(), values))
            }
            Special::Pi | Special::Scalar | Special::Time => {
                Err(Error::Evaluation("expected a vector, not a scalar".into()))
            }
        }
    }

    fn bounded(
        &self,
        apply: fn(f64, &[f64]) -> Option<f64>,
        arguments: &[Expr],
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let scalars = arguments[1..].iter().map(|expr| self.scalar(expr, grid));
        let scalars = scalars.collect::<Result<Vec<_>, _>>()?;
        let mut bounds = Vec::new();
        self.stream(&arguments[0], grid, Name::MayBeHidden, &mut |mut column| {
            column.update(|step, value| {
                bounds.clear();
                bounds.extend(scalars.iter().map(|scalar| scalar.values[step]));
                apply(value, &bounds)
            });
            column.drops_name = true;
            sink(column)
        })
    }

    fn date(
        &self,
        part: fn(DateTime) -> f64,
        argument: Option<&Expr>,
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let mut convert = |mut column: Column| {
            column.update(|_, seconds| {
                let date = Timestamp((seconds as i64).saturating_mul(1_000_000)).to_utc();
                Some(date.map_or(f64::NAN, part))
            });
            sink(derived(column, Unit::None))
        };
        match argument {
            Some(expr) => self.vector(expr, grid, &mut convert),
            None => convert(Column::new(LabelSet::new(), seconds(grid))),
        }
    }

    fn timestamp(&self, expr: &Expr, grid: Grid, sink: &mut Sink<'_>) -> Result<(), Error> {
        if let Expr::Instant(selection) = expr {
            let sink = &mut |column| sink(derived(column, Unit::None));
            return self.instant(selection, grid, Field::Time, sink);
        }
        let times = seconds(grid);
        self.vector(expr, grid, &mut |mut column| {
            column.update(|step, _| Some(times[step]));
            sink(derived(column, Unit::None))
        })
    }

    fn absent(
        &self,
        special: Special,
        arguments: &[Expr],
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let mut values = PerStep::filled(1.0, grid.steps());
        let mark = &mut |column: Column| {
            column.present().for_each(|(step, _)| values[step] = ABSENT);
            Ok(())
        };
        if special == Special::Absent {
            self.vector(&arguments[0], grid, mark)?;
        } else {
            self.windows(&PRESENT_OVER_TIME, arguments, grid, mark)?;
        }
        sink(Column::new(required_labels(&arguments[0]), values))
    }

    /// Sets the label that the second argument names, for the series that `value` has one for.
    fn relabel(
        &self,
        arguments: &[Expr],
        value: &dyn Fn(&LabelSet) -> Result<Option<String>, Error>,
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let name = arguments[1].text();
        let mut table = Table::new(self.budget);
        self.vector(&arguments[0], grid, &mut |mut column| {
            self.budget.spend(column.labels.memory_bytes())?;
            if let Some(value) = value(&column.labels)? {
                labels::set(&mut column.labels, name, &value);
                column.drops_name &= name != NAME_LABEL;
            }
            table.add(column)
        })?;
        table.drain(sink)
    }

    fn sort(
        &self,
        expr: &Expr,
        is_descending: bool,
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        if grid.step().is_some() {
            return self.vector(expr, grid, sink);
        }
        let mut table = Table::new(self.budget);
        self.vector(expr, grid, &mut |column| table.add(column))?;
        table.columns_mut().sort_unstable_by(|a, b| {
            let by_value = statistics::order(a.values[0], b.values[0], is_descending);
            by_value.then_with(|| a.labels.cmp(&b.labels))
        });
        table.drain(sink)
    }

    /// Evaluates `histogram_quantile`, which has one scalar, or `histogram_fraction`, with two.
    fn histograms(&self, arguments: &[Expr], grid: Grid, sink: &mut Sink<'_>) -> Result<(), Error> {
        let (input, scalars) = arguments.split_last().expect("the parser checks the count");
        let scalars = scalars.iter().map(|expr| self.scalar(expr, grid));
        let scalars = scalars.collect::<Result<Vec<_>, _>>()?;
        if let [quantiles] = scalars.as_slice() {
            self.check_quantiles(&quantiles.values);
        }

        let mut buckets = Vec::new();
        for (labels, mut columns) in self.group_buckets(input, grid)?.list.drain(..) {
            columns.sort_by(|(a, _), (b, _)| a.total_cmp(b));
            self.budget.spend(columns.len() * grid.steps())?;

            let mut has_repaired = false;
            let values = (0..grid.steps()).map(|step| {
                buckets.clear();
                for (bound, column) in &columns {
                    let bound = *bound;
                    let count = column.values[step];
                    buckets.extend(is_present(count).then_some(Bucket { bound, count }));
                }
                histogram::coalesce(&mut buckets);
                match scalars.as_slice() {
                    _ if buckets.is_empty() => ABSENT,
                    [from, to] => histogram::fraction(from.values[step], to.values[step], &buckets),
                    _ => {
                        has_repaired |= histogram::make_monotonic(&mut buckets);
                        histogram::quantile(scalars[0].values[step], &buckets)
                    }
                }
            });
            let column = Column::new(labels, values.collect());

            if has_repaired {
                let labels = describe(&column.labels);
                let message = format!("the buckets of {labels} decrease, and were corrected");
                self.notes.borrow_mut().inform(message);
            }
            let unit = match scalars.len() {
                1 => observed_unit(&column.labels),
                _ => Unit::Ratio,
            };
            sink(derived(column, unit))?;
        }
        Ok(())
    }

    /// Collects the buckets of each histogram, with their bounds.
    fn group_buckets(
        &self,
        expr: &Expr,
        grid: Grid,
    ) -> Result<Groups<'_, (LabelSet, Buckets)>, Error> {
        let mut groups = Groups::new(None, self.budget);
        self.vector(expr, grid, &mut |column| {
            let mut labels = column.labels.clone();
            let bound = labels.remove(BOUND_LABEL).and_then(|le| le.parse().ok());
            let Some(bound) = bound else {
                let labels = describe(&column.labels);
                let message = format!("{labels} is not a bucket: it has no number in `le`");
                self.notes.borrow_mut().warn(message);
                return Ok(());
            };
            groups.held.grow(column.memory_bytes())?;
            groups.entry(&labels, 0, Vec::new)?.push((bound, column));
            Ok(())
        })?;
        Ok(groups)
    }
}

/// Marks a column as no longer being the metric that it is named after.
fn derived(column: Column, unit: Unit) -> Column {
    Column {
        drops_name: true,
        unit,
        ..column
    }
}

/// Returns the unit of a histogram's observations, which only its name shows.
fn observed_unit(labels: &LabelSet) -> Unit {
    match labels.get(NAME_LABEL) {
        Some(name) if name.ends_with("_seconds_bucket") => Unit::Seconds,
        Some(name) if name.ends_with("_bytes_bucket") => Unit::Bytes,
        _ => Unit::None,
    }
}

/// Returns the labels that every series of a selector would have.
fn required_labels(expr: &Expr) -> LabelSet {
    let selector = match expr {
        Expr::Instant(selection) | Expr::Range(selection, _) => &selection.selector,
        Expr::Part(_, original) => return required_labels(original),
        _ => return LabelSet::new(),
    };
    let matchers = selector.matchers();
    let is_only = |name: &str| matchers.iter().filter(|m| m.label() == name).count() == 1;
    let pairs = matchers.iter();
    pairs
        .filter_map(|matcher| Some((matcher.label(), matcher.required_value()?)))
        .filter(|(name, value)| *name != NAME_LABEL && !value.is_empty() && is_only(name))
        .collect()
}
