//! The result of a query, as clients present it. No endpoint sends these types.

use crate::history::UnansweredNode;
use crate::query::{Evaluation, ResultSeries, bands};
use peermon_model::names::{INSTANCE, NAME_LABEL, NO_INSTANCE};
use peermon_model::{Kind, Labels, Timestamp, Unit};
use serde::Serialize;

/// Series on one time axis.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Chart {
    /// The start of the axis.
    pub from: Timestamp,
    /// The end of the axis.
    pub to: Timestamp,
    /// Seconds between points, or 0 for raw samples.
    pub step: f64,
    /// The series with points in the range.
    pub series: Vec<ChartSeries>,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
    /// Reasons why the result may be wrong.
    pub warnings: Vec<String>,
    /// Other remarks.
    pub infos: Vec<String>,
}

impl Chart {
    /// Converts the result of `query`, which also names the series that have no name.
    pub fn new(evaluation: Evaluation, query: &str) -> Chart {
        // An instant query such as `load.1[5m]` has samples, but neither a start nor a step.
        let starts = evaluation
            .series
            .iter()
            .filter_map(|one| one.points.first());
        let first = starts.map(|(time, _)| *time).min();
        let results = evaluation.series.into_iter();
        Chart {
            from: evaluation.from.or(first).unwrap_or(evaluation.time),
            to: evaluation.time,
            step: evaluation.step.unwrap_or_default(),
            series: results.map(|one| ChartSeries::new(one, query)).collect(),
            unanswered: evaluation.unanswered,
            warnings: evaluation.warnings,
            infos: evaluation.infos,
        }
    }
}

/// One line of a chart, in the form that `peermon history --json` prints.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ChartSeries {
    /// The node or target, or `*` if the result has no `instance` label.
    pub node: String,
    /// The metric name, or the query if it drops the name.
    pub metric: String,
    /// The other labels. Those that follow from `node` are omitted: its zone and labels, and `job` if
    /// it is `node`. PromQL other than a plain selector keeps those that it names.
    pub labels: Labels,
    /// The base unit of the values.
    pub unit: Unit,
    /// Gauge or counter. The values of a counter are rates per second unless they are raw.
    /// The result of PromQL other than a plain selector is a gauge.
    pub kind: Kind,
    /// `[time, value]` pairs, oldest first. The time is the start of the step, in Unix seconds.
    /// Steps without samples are omitted. A step is NaN or infinite only if all its samples are.
    #[serde(with = "peermon_model::float::points")]
    pub points: Vec<(Timestamp, f64)>,
    /// `[min, max]` for each point, if requested.
    #[serde(skip_serializing_if = "Vec::is_empty", with = "bands")]
    pub bands: Vec<(f64, f64)>,
    /// The linear prediction, if requested and there are enough points.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forecast: Option<Forecast>,
}

impl ChartSeries {
    fn new(result: ResultSeries, query: &str) -> ChartSeries {
        let mut labels = result.labels;
        ChartSeries {
            node: labels.remove(INSTANCE).unwrap_or(NO_INSTANCE.into()),
            metric: labels.remove(NAME_LABEL).unwrap_or_else(|| query.into()),
            labels,
            unit: result.unit,
            kind: result.kind.unwrap_or(Kind::Gauge),
            points: result.points,
            bands: result.bands,
            forecast: None,
        }
    }

    /// Returns what distinguishes the series from the others in a chart.
    pub fn identity(&self) -> (String, String, Labels) {
        (self.node.clone(), self.metric.clone(), self.labels.clone())
    }
}

/// A least-squares line through a series.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Forecast {
    /// The change per second.
    pub slope: f64,
    /// The share of the variance that the line explains, from 0 to 1.
    pub r_squared: f64,
    /// The time of the prediction, in Unix seconds.
    pub time: Timestamp,
    /// The predicted value.
    pub value: f64,
    /// The bound that the line approaches: 0 if it falls, or 1 for a rising ratio.
    pub limit: Option<f64>,
    /// When the line reaches `limit`, in Unix seconds.
    pub limit_time: Option<Timestamp>,
}

/// Returns the shortest round step that divides `span` into at most `points` steps. The span and the
/// step are in seconds.
pub fn automatic_step(span: u64, points: usize) -> u64 {
    const STEPS_BELOW_ONE_DAY: [u64; 17] = [
        1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200,
    ];
    let least = span.div_ceil(points.max(1) as u64);
    let step = STEPS_BELOW_ONE_DAY.into_iter().find(|step| *step >= least);
    step.unwrap_or(least.next_multiple_of(86_400))
}
