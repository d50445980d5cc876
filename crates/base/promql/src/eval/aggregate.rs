//! Aggregation operators.

use super::{Evaluator, Name, Sink, wrong_type};
use crate::ast::{Aggregate, Aggregator, Expr, Grouping};
use crate::column::{ABSENT, Column, is_present};
use crate::functions::statistics::{self, Count, Max, Mean, Min, Statistic, Sum, Variance};
use crate::groups::Groups;
use crate::per_step::PerStep;
use crate::print::format_number;
use crate::{Error, Grid};
use peermon_model::{LabelSet, Unit};

/// The state of one group of a statistic.
struct Folded<S> {
    drops_name: bool,
    unit: Unit,
    steps: PerStep<Option<S>>,
}

impl Evaluator<'_> {
    pub(super) fn aggregate(
        &self,
        aggregate: &Aggregate,
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let aggregator = aggregate.aggregator;
        let sink = &mut |mut column: Column| {
            match aggregator {
                Aggregator::Count | Aggregator::CountValues => column.unit = Unit::Count,
                Aggregator::Group | Aggregator::Stdvar => column.unit = Unit::None,
                _ => {}
            }
            match aggregator {
                Aggregator::Group => column.update(|_, _| Some(1.0)),
                Aggregator::Stddev => column.update(|_, variance| Some(variance.sqrt())),
                _ => {}
            }
            sink(column)
        };

        match (aggregator, &aggregate.parameter) {
            (Aggregator::Sum, _) => self.fold::<Sum>(aggregate, grid, sink),
            (Aggregator::Avg, _) => self.fold::<Mean>(aggregate, grid, sink),
            (Aggregator::Min, _) => self.fold::<Min>(aggregate, grid, sink),
            (Aggregator::Max, _) => self.fold::<Max>(aggregate, grid, sink),
            (Aggregator::Count | Aggregator::Group, _) => self.fold::<Count>(aggregate, grid, sink),
            (Aggregator::Stddev | Aggregator::Stdvar, _) => {
                self.fold::<Variance>(aggregate, grid, sink)
            }
            (Aggregator::CountValues, Some(label)) => {
                self.count_values(aggregate, label.text(), grid, sink)
            }
            (Aggregator::Quantile, Some(quantile)) => {
                self.quantile(aggregate, quantile, grid, sink)
            }
            (Aggregator::Topk | Aggregator::Bottomk, Some(k)) => {
                self.rank(aggregate, k, grid, sink)
            }
            (_, None) => Err(wrong_type(&aggregate.expr)),
        }
    }

    fn fold<S: Statistic>(
        &self,
        aggregate: &Aggregate,
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let bytes = size_of::<Option<S>>() * grid.steps();
        let mut groups = Groups::new(Some(&aggregate.grouping), self.budget);
        let name = Name::to_group(&aggregate.grouping);
        self.stream(&aggregate.expr, grid, name, &mut |column| {
            let group = groups.entry(&column.labels, bytes, || Folded {
                drops_name: false,
                unit: column.unit,
                steps: PerStep::filled(None::<S>, grid.steps()),
            })?;
            group.drops_name |= column.drops_name;
            if group.unit != column.unit {
                group.unit = Unit::None;
            }
            let steps = &mut *group.steps;
            for (step, value) in column.present() {
                steps[step].get_or_insert_default().add(value);
            }
            Ok(())
        })?;

        for (labels, group) in groups.list.drain(..) {
            let steps = group.steps.iter();
            let values = steps.map(|statistic| statistic.map_or(ABSENT, |s| s.value()));
            let values = values.collect();
            groups.held.shrink(bytes);
            sink(Column {
                drops_name: group.drops_name,
                unit: group.unit,
                ..Column::new(labels, values)
            })?;
        }
        Ok(())
    }

    fn count_values(
        &self,
        aggregate: &Aggregate,
        label: &str,
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let mut grouping = aggregate.grouping.clone();
        if let Grouping::Only(names) = &mut grouping {
            names.push(label.into());
        }

        let steps = grid.steps();
        let mut groups = Groups::new(Some(&grouping), self.budget);
        self.vector(&aggregate.expr, grid, &mut |column| {
            for (step, value) in column.present() {
                self.budget.spend(super::SERIES_WORK)?;
                let mut labels = column.labels.clone();
                labels.insert(label, &format_number(value));
                let count =
                    &mut groups.entry(&labels, 8 * steps, || PerStep::filled(ABSENT, steps))?[step];
                *count = if is_present(*count) {
                    *count + 1.0
                } else {
                    1.0
                };
            }
            Ok(())
        })?;
        let mut counts = groups.list.drain(..);
        counts.try_for_each(|(labels, values)| sink(Column::new(labels, values)))
    }

    fn quantile(
        &self,
        aggregate: &Aggregate,
        quantile: &Expr,
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let quantiles = self.scalar(quantile, grid)?;
        self.check_quantiles(&quantiles.values);

        let mut values = Vec::new();
        for (labels, columns) in self.members(aggregate, grid)?.list.drain(..) {
            let mut results = Vec::with_capacity(grid.steps());
            for (step, quantile) in quantiles.values.iter().enumerate() {
                self.budget.spend(columns.len())?;
                values.clear();
                values.extend(columns.iter().map(|column| column.values[step]));
                values.retain(|value| is_present(*value));
                results.push(match values.as_mut_slice() {
                    [] => ABSENT,
                    values => statistics::quantile(*quantile, values),
                });
            }
            sink(Column {
                drops_name: columns.iter().any(|column| column.drops_name),
                unit: columns[0].unit,
                ..Column::new(labels, PerStep::Any(results))
            })?;
        }
        Ok(())
    }

    /// Evaluates `topk` or `bottomk`. Of equal values, that of the series with lower labels wins.
    fn rank(
        &self,
        aggregate: &Aggregate,
        count: &Expr,
        grid: Grid,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let counts = self.scalar(count, grid)?;
        if counts.values.iter().any(|count| count.is_nan()) {
            let message = "the number of series for topk or bottomk is NaN";
            return Err(Error::Evaluation(message.into()));
        }
        let is_descending = aggregate.aggregator == Aggregator::Topk;
        let order = |a: f64, b: f64| statistics::order(a, b, is_descending);

        let mut groups = self.members(aggregate, grid)?;
        groups.list.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let mut ranking: Vec<(f64, usize)> = Vec::new();
        for (_, mut columns) in groups.list.drain(..) {
            columns.sort_unstable_by(|a, b| a.labels.cmp(&b.labels));
            for (step, count) in counts.values.iter().enumerate() {
                self.budget.spend(columns.len())?;
                ranking.clear();
                ranking.extend(columns.iter().map(|column| column.values[step]).zip(0..));
                ranking.retain(|(value, _)| is_present(*value));

                let count = *count as usize;
                if count < ranking.len() {
                    ranking
                        .select_nth_unstable_by(count, |a, b| order(a.0, b.0).then(a.1.cmp(&b.1)));
                    for (_, index) in &ranking[count..] {
                        columns[*index].values[step] = ABSENT;
                    }
                }
            }

            if grid.step().is_none() {
                columns.sort_by(|a, b| order(a.values[0], b.values[0]));
            }
            for column in columns {
                groups.held.shrink(column.memory_bytes());
                sink(column)?;
            }
        }
        Ok(())
    }

    /// Collects the series of each group.
    fn members<'s>(
        &'s self,
        aggregate: &'s Aggregate,
        grid: Grid,
    ) -> Result<Groups<'s, (LabelSet, Vec<Column>)>, Error> {
        let mut groups = Groups::new(Some(&aggregate.grouping), self.budget);
        self.vector(&aggregate.expr, grid, &mut |column| {
            groups.held.grow(column.memory_bytes())?;
            groups.entry(&column.labels, 0, Vec::new)?.push(column);
            Ok(())
        })?;
        Ok(groups)
    }
}
