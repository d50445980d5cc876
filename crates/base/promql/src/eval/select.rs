//! Selectors, subqueries and the functions of windows.

use super::rollups::{Clipped, check_subquery, confirm, needs_samples, outer_samples};
use super::{Evaluator, SERIES_WORK, Sink, edges, samples, wrong_type};
use crate::ast::{Edges, Expr, Selection, Timing};
use crate::budget::Held;
use crate::column::{ABSENT, Column, is_present};
use crate::functions::Function;
use crate::functions::window::{Estimate, Window, WindowFunction};
use crate::per_step::PerStep;
use crate::{Borrower, Error, Grid, Millis, Read, Rollup, Sample, Series, SeriesView, reads};

/// The work between two checks of the budget within one series.
const WORK_BATCH: usize = 1 << 18;

/// What an instant selector takes from each sample.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Field {
    Value,
    /// The time in seconds.
    Time,
}

impl Evaluator<'_> {
    pub(super) fn instant(
        &self,
        selection: &Selection,
        grid: Grid,
        field: Field,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let read = reads::instant(selection, grid);
        let is_smoothed = selection.timing.edges == Some(Edges::Smoothed) && field == Field::Value;
        let mut unmarked = Unmarked::default();
        self.select(&read, &mut |series| {
            let series = match is_smoothed {
                true => unmarked.of(series),
                false => series,
            };
            let mut position = Position::default();
            let values = grid.times().map(|time| {
                let time = selection.timing.apply(time);
                let next = position.advance(series.samples, time);
                if is_smoothed && series.rollup(next).is_none() {
                    return edges::smoothed(series.samples, time).unwrap_or(ABSENT);
                }
                latest(&series, next, time).map_or(ABSENT, |sample| match field {
                    Field::Value => sample.value,
                    Field::Time => sample.time as f64 / 1000.0,
                })
            });
            let values = values.collect();
            sink(Column {
                unit: series.unit,
                ..Column::new(series.labels.clone(), values)
            })
        })
    }

    /// Applies a function to the windows of a range selector or subquery.
    pub(super) fn windows(
        &self,
        function: &Function,
        arguments: &[Expr],
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let scalar = arguments.iter().find(|argument| argument.is_scalar());
        let scalar = scalar.map(|expr| self.scalar(expr, grid)).transpose()?;
        let parameters = scalar.as_ref().map_or(&[][..], |scalar| &*scalar.values);
        if function.name == "quantile_over_time" {
            self.check_quantiles(parameters);
        }

        let input = arguments.iter().find(|argument| !argument.is_scalar());
        let (input, body) = input
            .zip(function.window())
            .expect("the parser checks the types");
        let (range, timing) = match input {
            Expr::Range(selection, range) => (*range, selection.timing),
            Expr::Subquery(subquery) => (subquery.range, subquery.timing),
            _ => return Err(wrong_type(input)),
        };
        let slide = Slide {
            name: function.name,
            function: body,
            grid,
            range,
            timing,
            parameters,
        };
        let keeps_name = matches!(function.name, "first_over_time" | "last_over_time");
        let read = match function.name {
            "min_over_time" | "max_over_time" => reads::extremes,
            _ => reads::range,
        };
        self.ranges(input, grid, read, &mut |series, drops_name| {
            let values = self.slide(&slide, &series)?;
            sink(Column {
                drops_name: drops_name || !keeps_name,
                unit: (body.unit)(series.unit),
                ..Column::new(series.labels.clone(), values)
            })
        })
    }

    /// Evaluates a query that is a range selector or subquery.
    pub(super) fn matrix(&self, expr: &Expr, grid: Grid) -> Result<Vec<Series>, Error> {
        let Expr::Range(selection, range) = expr else {
            return match expr {
                Expr::Subquery(subquery) => self.results(&subquery.expr, subquery.grid(grid)?),
                _ => Err(wrong_type(expr)),
            };
        };

        let read = reads::range(selection, *range, grid);
        let mut results = Vec::new();
        self.ranges(expr, grid, reads::range, &mut |series, _| {
            let mut samples = if series.rollups.is_empty() {
                series.samples.to_vec()
            } else {
                let buckets = (0..).map_while(|index| series.bucket(index));
                buckets.flat_map(|b| outer_samples(&b)).collect()
            };
            samples.retain(|sample| (read.start..=read.end).contains(&sample.time));
            if let Some(modifier) = selection.timing.edges {
                let end = selection.timing.apply(grid.end());
                let extended = edges::extend(&samples, (end - range, end), modifier, false);
                samples = extended.unwrap_or_default();
            }
            if !samples.is_empty() {
                results.push(self.keep(Series {
                    labels: series.labels.clone(),
                    unit: series.unit,
                    samples,
                })?);
            }
            Ok(())
        })?;
        Ok(results)
    }

    /// Passes each series of a range vector to `visit`, without end markers, and says whether its
    /// name was dropped.
    fn ranges(
        &self,
        expr: &Expr,
        grid: Grid,
        read: fn(&Selection, Millis, Grid) -> Read,
        visit: &mut dyn FnMut(SeriesView<'_>, bool) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match expr {
            Expr::Range(selection, range) => {
                let mut unmarked = Unmarked::default();
                self.select(&read(selection, *range, grid), &mut |series| {
                    visit(unmarked.of(series), false)
                })
            }
            Expr::Subquery(subquery) => {
                let inner = subquery.grid(grid)?;
                let mut held = Held::new(self.budget);
                held.grow(size_of::<Sample>() * inner.steps())?;
                let was_in_subquery = self.is_in_subquery.replace(true);
                let result = self.vector(&subquery.expr, inner, &mut |column| {
                    let samples = samples(&column, inner);
                    let series = SeriesView {
                        unit: column.unit,
                        ..SeriesView::new(&column.labels, &samples)
                    };
                    visit(series, column.drops_name)
                });
                self.is_in_subquery.set(was_in_subquery);
                result
            }
            _ => Err(wrong_type(expr)),
        }
    }

    fn select(&self, read: &Read, visit: &mut Borrower<'_>) -> Result<(), Error> {
        if read.end < read.start {
            return Ok(());
        }
        self.storage.lend(read, &mut |series| {
            self.budget.spend(SERIES_WORK + series.samples.len())?;
            if self.is_in_subquery.get() {
                check_subquery(&series, read)?;
            }
            self.notes
                .borrow_mut()
                .warn_of_rollups(series.widest_rollup(read));
            visit(series)
        })
    }

    fn slide(&self, slide: &Slide<'_>, series: &SeriesView<'_>) -> Result<PerStep<f64>, Error> {
        let samples = series.samples;
        let function = slide.function;
        let mut resets = Vec::new();
        if function.estimate == Estimate::Counter {
            let pairs = samples.windows(2);
            let decreases = pairs.filter(|pair| pair[1].value < pair[0].value);
            resets.extend(decreases.map(|pair| pair[0]));
        }
        let reads_all = function.estimate != Estimate::Counter
            || !resets.is_empty()
            || slide.timing.edges.is_some();

        let mut clipped = Clipped::default();
        let mut values = PerStep::filled(ABSENT, slide.grid.steps());
        let mut first = Position::default();
        let mut after = Position::default();
        let mut work = 0;
        for (step, (value, time)) in values.iter_mut().zip(slide.grid.times()).enumerate() {
            let end = slide.timing.apply(time);
            let start = end - slide.range;
            let inside = first.advance(samples, start)..after.advance(samples, end);
            let inside = inside.start..inside.end.max(inside.start);

            let mut window = Window {
                samples: &samples[inside.clone()],
                rollups: &[],
                resets: &resets,
                start,
                end,
                time,
                slowest_interval: series.slowest_interval,
                parameter: slide.parameters.get(step).copied().unwrap_or_default(),
            };
            // The rollup that ends after the window can begin in it.
            let indices = inside.start..inside.end + 1;
            let mut candidates = indices.start..indices.end.min(series.rollups.len());
            let has_rollups = candidates.any(|index| series.rollup(index).is_some());
            if has_rollups {
                clipped.fill(series, indices, (start, end), function.estimate);
                window.samples = &clipped.samples;
                window.rollups = &clipped.buckets;
            }
            let result = match slide.timing.edges {
                Some(modifier) if !has_rollups => {
                    edges::reduce(function, &window, samples, modifier)
                }
                _ if window.samples.is_empty() => None,
                _ => (function.reduce)(&window),
            };
            if has_rollups && result.is_some_and(|value| !confirm(slide.name, &window, value)) {
                return Err(needs_samples(slide.name.into(), series));
            }
            *value = result.unwrap_or(ABSENT);

            work += if reads_all || has_rollups {
                inside.len()
            } else {
                0
            };
            if work >= WORK_BATCH {
                self.budget.spend(std::mem::take(&mut work))?;
            }
        }
        self.budget.spend(work)?;
        Ok(values)
    }
}

/// A function and the windows that it is applied to.
struct Slide<'a> {
    name: &'a str,
    function: &'a WindowFunction,
    grid: Grid,
    range: Millis,
    timing: Timing,
    /// The scalar argument at each step, if there is one.
    parameters: &'a [f64],
}

/// A place among the samples of a series, which moves forward with the steps.
#[derive(Default)]
struct Position {
    index: usize,
    /// How far it moved last. Steps and samples are evenly spaced, so the next move is usually as far.
    stride: usize,
}

impl Position {
    /// Moves to the first sample after `time`, and returns its index.
    #[inline]
    fn advance(&mut self, samples: &[Sample], time: Millis) -> usize {
        let rest = &samples[self.index..];
        let is_passed = |index: usize| rest.get(index).is_some_and(|sample| sample.time <= time);
        if !is_passed(self.stride.wrapping_sub(1)) {
            self.stride = 0;
        }
        while is_passed(self.stride) {
            self.stride += 1;
        }
        self.index += self.stride;
        self.index
    }
}

/// Returns the sample that is the value of a series at `time`. `next` is the first sample after it.
///
/// Within a rollup, that is its first sample, however long ago it was.
fn latest(series: &SeriesView<'_>, next: usize, time: Millis) -> Option<Sample> {
    let sample = match series.rollup(next) {
        Some(rollup) if rollup.first_time <= time => outer_samples(rollup).next(),
        _ => series.samples[..next]
            .last()
            .copied()
            .filter(|s| time - s.time < series.lookback),
    };
    sample.filter(|sample| is_present(sample.value))
}

/// Holds the copy of a series from which the end markers were removed.
#[derive(Default)]
struct Unmarked {
    samples: Vec<Sample>,
    rollups: Vec<Rollup>,
}

impl Unmarked {
    /// Returns the series without end markers. Most have none, and are not copied.
    #[inline]
    fn of<'a>(&'a mut self, series: SeriesView<'a>) -> SeriesView<'a> {
        if series.samples.iter().all(|sample| is_present(sample.value)) {
            return series;
        }
        self.samples.clear();
        self.rollups.clear();
        for (index, sample) in series.samples.iter().enumerate() {
            if is_present(sample.value) {
                self.samples.push(*sample);
                self.rollups.extend(series.rollups.get(index));
            }
        }
        SeriesView {
            samples: &self.samples,
            rollups: &self.rollups,
            ..series
        }
    }
}
