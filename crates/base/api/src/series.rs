//! Queries over the recent history of every node's vitals.

use crate::{Call, Route};
use peermon_model::Aggregation;
use serde::{Deserialize, Serialize};

/// Returns the recent history of vitals.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SeriesQuery {
    /// Node name or ID. Repeatable. Defaults to all nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node: Vec<String>,
    /// Name of a vital, such as `cpu.busy`. Repeatable. At least one is required.
    pub metric: Vec<String>,
    /// Length of the time range in seconds, ending now.
    pub seconds: f64,
    /// Number of evenly spaced points per series. Defaults to one per publishing period, up to 300.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub points: Option<usize>,
    /// Function that combines the samples within each step.
    pub aggregate: Aggregation,
}

impl Call for SeriesQuery {
    type Response = SeriesResponse;
    const ROUTE: Route = Route::query("series");
}

impl SeriesQuery {
    /// Maximum number of points per series.
    pub const POINTS_MAX: usize = 10_000;
    /// Maximum number of values per response. Enough for one minute of six vitals on 2,200 nodes.
    pub const VALUES_MAX: usize = 1_000_000;
    /// Maximum number of points when the query does not specify `points`.
    pub const DEFAULT_POINTS: usize = 300;
}

impl Default for SeriesQuery {
    fn default() -> Self {
        SeriesQuery {
            node: Vec::new(),
            metric: Vec::new(),
            seconds: 300.0,
            points: None,
            aggregate: Aggregation::Mean,
        }
    }
}

/// The result of a history query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SeriesResponse {
    /// Seconds between consecutive points.
    pub step_seconds: f64,
    /// Seconds since the end of the last step.
    pub end_seconds_ago: f64,
    /// The node's history retention in seconds.
    pub retention_seconds: f64,
    /// Sorted by node, then by the order of the metrics in the query.
    pub series: Vec<Series>,
}

/// The history of one vital on one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Series {
    /// Node name.
    pub node: String,
    /// Node ID.
    pub id: String,
    /// Metric name.
    pub metric: String,
    /// Values in base units with four significant digits, oldest first. Gaps are null.
    pub values: Vec<Option<f64>>,
    /// Statistics of the raw samples in the range, or null if there are none. They do not depend on
    /// `points` or `aggregate`.
    pub summary: Option<SeriesSummary>,
}

/// Statistics of a series, in base units.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SeriesSummary {
    /// The lowest sample.
    pub min: f64,
    /// The mean of the samples.
    pub mean: f64,
    /// The highest sample.
    pub max: f64,
    /// The most recent sample.
    pub last: f64,
}

impl SeriesSummary {
    /// Summarises samples given oldest first. Returns `None` if there are none.
    pub fn new(samples: &[f64]) -> Option<Self> {
        Some(SeriesSummary {
            min: samples.iter().copied().reduce(f64::min)?,
            mean: samples.iter().sum::<f64>() / samples.len() as f64,
            max: samples.iter().copied().reduce(f64::max)?,
            last: *samples.last()?,
        })
    }
}
