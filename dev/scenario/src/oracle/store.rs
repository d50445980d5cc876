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
pub(crate) struct Store(BTreeMap<LabelSet, Stored>);

#[derive(Debug, Default)]
struct Stored {
    samples: Vec<Sample>,
    /// How long after its time each sample is stored. A sample has the time at which its scrape began.
    delay: i64,
}

/// The samples that a store has at `time`.
struct Past<'a> {
    store: &'a Store,
    time: i64,
}

impl Storage for Past<'_> {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), Error> {
        let all = self.store.0.iter();
        let mut selected = all.filter(|(labels, _)| read.selector.matches_labels(labels));
        selected.try_for_each(|(labels, Stored { samples, delay })| {
            let end = samples.partition_point(|sample| sample.time <= self.time - delay);
            let start = samples[..end].partition_point(|sample| sample.time < read.start);
            visit(StoredSeries::new(
                labels.clone(),
                samples[start..end].into(),
            ))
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
            let delay = super::milliseconds(job.scrape_duration);
            self.add_series(&labels.collect(), points, &times, delay);
        }
    }

    /// Stores the results of a recording rule that was evaluated at `times`.
    pub(crate) fn add_recorded(&mut self, name: &str, results: Matrix, times: &[i64]) {
        for (mut labels, points) in results {
            labels.insert("__name__".into(), name.into());
            let labels = labels
                .iter()
                .map(|(name, text)| (name.as_str(), text.as_str()));
            self.add_series(&labels.collect(), &points, times, 0);
        }
    }

    fn add_series(&mut self, labels: &LabelSet, points: &Points, times: &[i64], delay: i64) {
        let stored = self.0.entry(labels.clone()).or_default();
        stored.delay = delay;
        let mut exists = false;
        for &time in times {
            let value = points.get(&time).copied();
            if let Some(value) = value.or(exists.then_some(STALE)) {
                stored.samples.push(Sample { time, value });
            }
            exists = value.is_some();
        }
    }

    /// Answers `question` after all scrapes have ended.
    pub(crate) fn answer(&self, question: &Question) -> Result<Matrix, Error> {
        let grid = match question.range {
            Some((start, step)) => Grid::range(start, question.end, step)?,
            None => Grid::instant(question.end)?,
        };
        let mut matrix = Matrix::new();
        self.evaluate(&Query::parse(&question.expr)?, grid, i64::MAX, &mut matrix)?;
        Ok(matrix)
    }

    /// Answers each step of `question` at its own time, as a rule does. It lacks the scrapes that are then under way.
    pub(crate) fn answer_live(&self, question: &Question) -> Result<Matrix, Error> {
        let has_delay = self.0.values().any(|stored| stored.delay > 0);
        let Some((start, step)) = question.range.filter(|_| has_delay) else {
            return self.answer(question);
        };
        let query = Query::parse(&question.expr)?;
        let mut matrix = Matrix::new();
        for time in (start..=question.end).step_by(step as usize) {
            self.evaluate(&query, Grid::instant(time)?, time, &mut matrix)?;
        }
        Ok(matrix)
    }

    /// Adds the result of `query` to `matrix`, from the samples that are stored by `time`.
    fn evaluate(
        &self,
        query: &Query,
        grid: Grid,
        time: i64,
        matrix: &mut Matrix,
    ) -> Result<(), Error> {
        let past = Past { store: self, time };
        let answer = query.evaluate(grid, &past, &FixedBudget::default())?;
        for series in answer.value.into_series() {
            let labels = series
                .labels
                .iter()
                .map(|(name, text)| (name.to_string(), text.to_string()));
            let points = series
                .samples
                .iter()
                .map(|sample| (sample.time, sample.value));
            matrix.entry(labels.collect()).or_default().extend(points);
        }
        Ok(())
    }
}
