//! The samples of one Prometheus. Times are in milliseconds since the start of the scenario.

use crate::exposition::Reading;
use crate::record::{Labels, Points};
use crate::steps::Question;
use crate::{Job, NODE_JOB};
use peermon_model::LabelSet;
use peermon_model::float::STALE;
use peermon_promql::{
    Error, FixedBudget, Grid, Query, Read, Sample, Storage, StoredSeries, Visitor,
};
use std::collections::BTreeMap;

/// The result of a query.
pub(crate) type Matrix = BTreeMap<Labels, Points>;

#[derive(Debug, Default)]
pub(crate) struct Store(BTreeMap<LabelSet, Vec<Sample>>);

impl Storage for Store {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), Error> {
        let mut selected = self
            .0
            .iter()
            .filter(|(labels, _)| read.selector.matches_labels(labels));
        selected.try_for_each(|(labels, samples)| {
            visit(StoredSeries::new(labels.clone(), samples.clone()))
        })
    }
}

/// The outcome of one scrape.
pub(crate) enum Scrape<'a> {
    Succeeded(Vec<Reading<'a>>),
    Failed,
    /// The target is no longer scraped, so its `up` ends too.
    Removed,
}

impl Store {
    /// Stores all scrapes of a target. A series ends at the first scrape that lacks it.
    pub(crate) fn add_scrapes(
        &mut self,
        job: &Job,
        target: usize,
        node_label: Option<(&str, &str)>,
        scrapes: BTreeMap<i64, Scrape<'_>>,
    ) {
        let times = Vec::from_iter(scrapes.keys().copied());
        let mut series = BTreeMap::<_, Points>::new();
        for (time, scrape) in scrapes {
            let (mut readings, up) = match scrape {
                Scrape::Succeeded(readings) => (readings, 1.0),
                Scrape::Failed => (Vec::new(), 0.0),
                Scrape::Removed => continue,
            };
            if job.name != NODE_JOB {
                readings.push(Reading {
                    metric: "up",
                    label: None,
                    value: up,
                });
            }
            for Reading {
                metric,
                label,
                value,
            } in readings
            {
                series
                    .entry((metric, label))
                    .or_default()
                    .insert(time, value);
            }
        }

        let instance = job.instance(target);
        for ((metric, label), points) in &series {
            let own = label.iter().map(|(name, text)| (*name, text.as_str()));
            let labels = own.chain(node_label).chain([
                ("__name__", *metric),
                ("job", &job.name),
                ("instance", &instance),
            ]);
            self.add_series(&labels.collect(), points, &times);
        }
    }

    /// Stores the results of a recording rule that was evaluated at `times`.
    pub(crate) fn add_recorded(&mut self, name: &str, results: Matrix, times: &[i64]) {
        for (mut labels, points) in results {
            labels.insert("__name__".into(), name.into());
            let labels = labels
                .iter()
                .map(|(name, text)| (name.as_str(), text.as_str()));
            self.add_series(&labels.collect(), &points, times);
        }
    }

    fn add_series(&mut self, labels: &LabelSet, points: &Points, times: &[i64]) {
        let samples = self.0.entry(labels.clone()).or_default();
        let mut exists = false;
        for &time in times {
            let value = points.get(&time).copied();
            if let Some(value) = value.or(exists.then_some(STALE)) {
                samples.push(Sample { time, value });
            }
            exists = value.is_some();
        }
    }

    pub(crate) fn answer(&self, question: &Question) -> Result<Matrix, Error> {
        let grid = match question.range {
            Some((start, step)) => Grid::range(start, question.end, step)?,
            None => Grid::instant(question.end)?,
        };
        let answer = Query::parse(&question.expr)?.evaluate(grid, self, &FixedBudget::default())?;

        let mut matrix = Matrix::new();
        for series in answer.value.into_series() {
            let labels = series
                .labels
                .iter()
                .map(|(name, text)| (name.to_string(), text.to_string()));
            let points = series
                .samples
                .iter()
                .map(|sample| (sample.time, sample.value));
            matrix.insert(labels.collect(), points.collect());
        }
        Ok(matrix)
    }
}
