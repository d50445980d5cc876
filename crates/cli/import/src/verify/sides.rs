//! Sends the same query to Prometheus and to peermon.

use super::super::prometheus::Prometheus;
use peermon_api::history::HistorySource;
use peermon_api::query::Evaluate;
use peermon_api::{Call, Connection, ConnectionExt};
use peermon_model::names::{NAME_LABEL, Quoted};
use peermon_model::{Labels, Timestamp};
use peermon_terminal::Failure;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The values of each series in a result, oldest first.
pub(super) type Values = BTreeMap<Labels, Vec<f64>>;

/// When a query is evaluated, in Unix seconds.
#[derive(Clone, Copy)]
pub(super) enum When {
    /// At the present time of each side.
    Now,
    At(f64),
    Range {
        from: f64,
        to: f64,
        step: f64,
    },
}

/// The two sides of the comparison.
pub(super) struct Sides<'a> {
    pub(super) prometheus: &'a Prometheus,
    /// The Alertmanager to compare with, in place of those that Prometheus sends to.
    pub(super) alertmanager: Option<&'a str>,
    daemon: &'a dyn Connection,
    /// Why answers were partial.
    gaps: RefCell<BTreeSet<String>>,
}

impl<'a> Sides<'a> {
    pub(super) fn new(
        prometheus: &'a Prometheus,
        alertmanager: Option<&'a str>,
        daemon: &'a dyn Connection,
    ) -> Sides<'a> {
        Sides {
            prometheus,
            alertmanager,
            daemon,
            gaps: RefCell::default(),
        }
    }

    /// Returns the `data` of an endpoint of Prometheus, such as `targets`.
    pub(super) fn get<T: DeserializeOwned>(
        &self,
        endpoint: &str,
        parameters: &[(&str, &str)],
    ) -> Result<T, Failure> {
        Ok(self.prometheus.get(endpoint, parameters)?)
    }

    /// Calls an endpoint of peermon.
    pub(super) fn call<R: Call>(&self, request: &R) -> Result<R::Response, Failure> {
        Ok(self.daemon.call(request)?)
    }

    /// Records why an answer of peermon was partial.
    pub(super) fn add_gaps(&self, reasons: impl IntoIterator<Item = String>) {
        self.gaps.borrow_mut().extend(reasons);
    }

    /// Returns the reasons that were recorded since the last call.
    pub(super) fn take_gaps(&self) -> BTreeSet<String> {
        self.gaps.take()
    }

    /// Evaluates a query in Prometheus.
    pub(super) fn theirs(&self, query: &str, when: When) -> Result<Values, Failure> {
        let (endpoint, times) = match when {
            When::Now => ("query", Vec::new()),
            When::At(time) => ("query", vec![("time", time)]),
            When::Range { from, to, step } => (
                "query_range",
                vec![("start", from), ("end", to), ("step", step)],
            ),
        };
        let times = Vec::from_iter(
            times
                .iter()
                .map(|(name, time)| (*name, format!("{time:.3}"))),
        );
        let mut parameters = vec![("query", query)];
        parameters.extend(times.iter().map(|(name, time)| (*name, time.as_str())));

        let parse = |(_, text): &Sample| text.parse().unwrap_or(f64::NAN);
        Ok(match self.get(endpoint, &parameters)? {
            Data::Scalar(sample) => [(Labels::new(), vec![parse(&sample)])].into(),
            Data::Vector(series) | Data::Matrix(series) => {
                Values::from_iter(series.into_iter().map(|one| {
                    let values = one.values.iter().chain(&one.value).map(parse).collect();
                    (one.metric, values)
                }))
            }
        })
    }

    /// Evaluates a query over what peermon has collected itself.
    pub(super) fn ours(&self, query: &str, when: When) -> Result<Values, Failure> {
        self.ours_from(HistorySource::Collected, query, when)
    }

    /// Evaluates a query in peermon. Each warning makes the answer count as partial.
    pub(super) fn ours_from(
        &self,
        source: HistorySource,
        query: &str,
        when: When,
    ) -> Result<Values, Failure> {
        let (from, to, step) = match when {
            When::Now => (None, None, None),
            When::At(time) => (None, Some(time), None),
            When::Range { from, to, step } => (Some(from), Some(to), Some(step)),
        };
        let evaluation = self.call(&Evaluate {
            query: query.into(),
            from: from.map(Timestamp::from_seconds),
            to: to.map(Timestamp::from_seconds),
            step,
            source,
            ..Evaluate::default()
        })?;
        self.add_gaps(evaluation.warnings);

        let series = evaluation.series.into_iter().map(|one| {
            let values = one.points.iter().map(|(_, value)| *value).collect();
            (one.labels, values)
        });
        Ok(series.collect())
    }
}

/// Returns the value of a label, which is empty if it is absent.
pub(super) fn label<'a>(labels: &'a Labels, name: &str) -> &'a str {
    labels.get(name).map_or("", String::as_str)
}

/// Writes labels as in a query, such as `up{job="a"}`.
pub(super) fn describe(labels: &Labels) -> String {
    let others = labels.iter().filter(|(name, _)| *name != NAME_LABEL);
    let pairs = Vec::from_iter(others.map(|(name, value)| format!("{name}={}", Quoted(value))));
    format!("{}{{{}}}", label(labels, NAME_LABEL), pairs.join(", "))
}

type Sample = (f64, String);

#[derive(Deserialize)]
#[serde(tag = "resultType", content = "result", rename_all = "lowercase")]
enum Data {
    Scalar(Sample),
    Vector(Vec<Series>),
    Matrix(Vec<Series>),
}

#[derive(Deserialize)]
struct Series {
    metric: Labels,
    value: Option<Sample>,
    #[serde(default)]
    values: Vec<Sample>,
}
