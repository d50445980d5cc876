//! Estimates the work of one evaluation, which cannot be interrupted once it has started.

use peermon_api::Error;
use peermon_expr::series::{Environment, Evaluator, Instance};
use peermon_model::{Point, Selector, SeriesId};
use std::collections::BTreeSet;

/// Lookups of a series in one evaluation. Each takes up to a few microseconds.
const LOOKUPS_MAX: usize = 200_000;
/// The typical memory of a series in an evaluator.
const SERIES_BYTES: usize = 1024;
/// The nodes that an aggregate reads in the time of one lookup.
const NODES_PER_LOOKUP: usize = 32;

/// An evaluation looks up each term for each series, and may try each set of label names to do so.
#[derive(Debug)]
pub(crate) struct Complexity {
    terms: usize,
    /// The selectors of the expressions.
    operands: Vec<Selector>,
    /// Whether series are looked up by the labels of others.
    joins: bool,
    /// Whether an aggregate over the cluster table is evaluated again for each series.
    repeats_aggregates: bool,
    series: BTreeSet<SeriesId>,
    label_sets: BTreeSet<Vec<String>>,
    is_exceeded: bool,
}

impl Complexity {
    /// Describes the expressions of a plan, or returns `None` if it has none.
    pub(crate) fn new(plan: &crate::Plan) -> Option<Complexity> {
        let per_series = || plan.filter.iter().chain(&plan.clear);
        let evaluators = per_series().chain(&plan.expression);
        let mut operands: Vec<_> = evaluators.flat_map(Evaluator::selectors).collect();
        operands.sort();
        operands.dedup();
        (plan.terms > 0).then(|| Complexity {
            terms: plan.terms,
            joins: operands.len() > 1 || per_series().next().is_some(),
            operands,
            repeats_aggregates: per_series().any(Evaluator::has_aggregates),
            series: BTreeSet::new(),
            label_sets: BTreeSet::new(),
            is_exceeded: false,
        })
    }

    /// Records the series in `points`, and returns whether they may be evaluated.
    ///
    /// `filtered` selects further series for which a filter runs. `held_bytes` is the memory of the
    /// evaluators, which includes series that have expired but not left their windows.
    pub(crate) fn admit(
        &mut self,
        points: &[Point],
        filtered: &[Selector],
        held_bytes: usize,
        environment: Environment<'_>,
    ) -> bool {
        let table = environment.node.filter(|_| self.repeats_aggregates);
        let nodes = table.map_or(0, |row| row.snapshot.nodes.len());
        for point in points {
            if self.is_exceeded {
                break;
            }
            self.record(point, filtered);
            let series = self.series.len().max(held_bytes / SERIES_BYTES);
            let per_term = self.label_sets.len().max(1) + nodes / NODES_PER_LOOKUP;
            self.is_exceeded = (series * self.terms).saturating_mul(per_term) > LOOKUPS_MAX;
        }
        !self.is_exceeded
    }

    pub(crate) fn retain(&mut self, exists: impl Fn(SeriesId) -> bool) {
        self.series.retain(|id| exists(*id));
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if !self.is_exceeded {
            return Ok(());
        }
        Err(Error::TooMany(format!(
            "the expression is too expensive: its {} terms, times the series and their {} sets of \
             label names, exceed {LOOKUPS_MAX}; shorten it or select fewer series",
            self.terms,
            self.label_sets.len().max(1)
        )))
    }

    fn record(&mut self, point: &Point, filtered: &[Selector]) {
        let series = &point.series;
        if point.is_end() || self.series.contains(&series.id) {
            return;
        }
        let mut is_used = filtered.iter().any(|s| s.matches(&series.key));
        for operand in self.operands.iter().filter(|o| o.matches(&series.key)) {
            is_used = true;
            if self.joins {
                let labels = Instance::new(operand, &series.key).labels;
                self.label_sets.insert(labels.into_keys().collect());
            }
        }
        if is_used {
            self.series.insert(series.id);
        }
    }
}

/// Counts the names and numbers in an expression.
pub(crate) fn count_terms(expression: &str) -> usize {
    let words = expression.split(|c: char| !c.is_alphanumeric() && !"._".contains(c));
    words.filter(|word| !word.is_empty()).count().max(1)
}
