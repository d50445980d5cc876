//! Queries over stored samples and events.

use crate::{Call, JournalEvent, Route};
use peermon_model::{Float, Kind, Labels, Timestamp, Unit};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// Time limit of a query, which may ask a node, then its replicas, then an external store.
pub const QUERY_TIMEOUT: Duration = Duration::from_mins(1);
/// The `node` of a [`HistorySeries`] that has no `instance` label.
pub const NO_NODE: &str = "*";

/// Returns the stored values of metrics on any nodes, including nodes that are down.
///
/// A plain selector gives the mean of each step, and a counter's rate. Any other PromQL is evaluated
/// at the time of each point.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HistoryQuery {
    /// A selector such as `node_network_up{device!="lo"}`, or PromQL such as `sum(mem.available)`.
    /// Repeatable. At least one is required.
    pub selector: Vec<String>,
    /// A node name, node set or group. Defaults to the nodes that `instance` matchers allow.
    pub nodes: Option<String>,
    /// The start in Unix seconds, inclusive.
    pub from: Option<Timestamp>,
    /// The end in Unix seconds, exclusive. Defaults to now.
    pub to: Option<Timestamp>,
    /// The length of the range in seconds, instead of `from`. Defaults to one hour.
    pub last: Option<f64>,
    /// Seconds between points. By default, a step that gives at most `points` points.
    pub step: Option<f64>,
    /// The number of points per series to aim for if `step` is absent. Defaults to 1,000.
    pub points: Option<u32>,
    /// Returns samples as stored: not resampled, and counters as totals instead of rates. Only for
    /// plain selectors.
    pub raw: bool,
    /// Includes the lowest and highest sample of each step of a plain selector.
    pub bands: bool,
    /// Adds a linear prediction for this many seconds after the end of the range.
    pub forecast: Option<f64>,
    /// The stores to read.
    pub source: HistorySource,
}

impl Call for HistoryQuery {
    type Response = HistoryResponse;
    const ROUTE: Route = Route::query("history").timeout(QUERY_TIMEOUT);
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

/// The stores that a query reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum HistorySource {
    /// The embedded stores, and the external store for what they lack.
    #[default]
    Auto,
    /// Only the nodes' embedded stores and their replicas.
    Embedded,
    /// Only the external store.
    Archive,
    /// Like `embedded`, but without the history that was imported from Prometheus.
    Collected,
}

impl HistorySource {
    /// Returns whether the external store may be read.
    pub fn has_archive(self) -> bool {
        matches!(self, HistorySource::Auto | HistorySource::Archive)
    }
}

/// The result of a history query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HistoryResponse {
    /// The start of the range, in Unix seconds.
    pub from: Timestamp,
    /// The end of the range, in Unix seconds.
    pub to: Timestamp,
    /// Seconds between points, or 0 for raw samples.
    pub step: f64,
    /// The series with points in the range, sorted by node and metric.
    pub series: Vec<HistorySeries>,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
    /// Other reasons why the result may be wrong.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Remarks, such as the name that a query without results probably meant.
    #[serde(default)]
    pub infos: Vec<String>,
}

/// The history of one series.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HistorySeries {
    /// The node or target, or `*` if the result has no `instance` label.
    pub node: String,
    /// The metric name, or the query if it drops the name.
    pub metric: String,
    /// The other labels. Those that follow from `node` are omitted: its zone and labels, and `job` if
    /// it is `node`. PromQL other than a plain selector keeps those that it names.
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub labels: Labels,
    /// The base unit of the values.
    pub unit: Unit,
    /// Gauge or counter. The values of a counter are rates per second unless the query is `raw`.
    /// The result of PromQL other than a plain selector is a gauge.
    pub kind: Kind,
    /// `[time, value]` pairs, oldest first. The time is the start of the step, in Unix seconds.
    /// Steps without samples are omitted. A step is NaN or infinite only if all its samples are.
    #[serde(with = "peermon_model::float::points")]
    #[schema(value_type = Vec<Vec<Float>>)]
    pub points: Vec<(Timestamp, f64)>,
    /// `[min, max]` for each point, if requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "bands")]
    #[schema(value_type = Vec<Vec<Float>>)]
    pub bands: Vec<(f64, f64)>,
    /// The linear prediction, if requested and there are enough points.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forecast: Option<HistoryForecast>,
}

/// Serialises the bounds of bands as [`Float`]s.
mod bands {
    use peermon_model::Float;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        bands: &[(f64, f64)],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(bands.iter().map(|&(min, max)| (Float(min), Float(max))))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<(f64, f64)>, D::Error> {
        let bands = Vec::<(Float, Float)>::deserialize(deserializer)?;
        Ok(bands.into_iter().map(|(min, max)| (min.0, max.0)).collect())
    }
}

/// A least-squares line through a series.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HistoryForecast {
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

/// A node whose own store could not be read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnansweredNode {
    /// The node's name, or `archive` for the external store.
    pub node: String,
    /// The cause.
    pub error: String,
    /// The replicas (or `archive`) that supplied data instead.
    pub covered_by: Vec<String>,
    /// The start and end of each period of the query for which no running node knows what this one did, in Unix seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Vec<f64>>)]
    pub unknown: Vec<[Timestamp; 2]>,
}

/// Returns stored events. An event that several nodes observed is listed once.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StoredEventsQuery {
    /// A prefix of the kind, such as `member.`.
    pub kind: String,
    /// The nodes that the events concern: a name, node set or group. Defaults to all.
    pub nodes: Option<String>,
    /// The start in Unix seconds, inclusive.
    pub from: Option<Timestamp>,
    /// The end in Unix seconds, exclusive. Defaults to now.
    pub to: Option<Timestamp>,
    /// The length of the range in seconds, instead of `from`. Defaults to one hour.
    pub last: Option<f64>,
    /// Keeps only events whose message or JSON-encoded `data` contains this text.
    pub contains: String,
    /// Returns only the newest events. Defaults to 1,000.
    pub limit: Option<u32>,
    /// Omits `data`, except for its `summary` field.
    pub brief: bool,
    /// The stores to read.
    pub source: HistorySource,
}

impl Call for StoredEventsQuery {
    type Response = StoredEvents;
    const ROUTE: Route = Route::query("history/events").timeout(QUERY_TIMEOUT);
}

/// The result of an event query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StoredEvents {
    /// The events, oldest first.
    pub events: Vec<JournalEvent>,
    /// Whether older events were omitted because of a limit.
    pub truncated: bool,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
}

/// The prefix of the kinds of events that hold job summaries. There can be thousands in a day, so a
/// [`StoredEventsQuery`] returns them only if its `kind` asks for them.
pub const JOB_EVENTS: &str = "job.";

/// Reads about a megabyte of the events in a node's own store, newest first, including its copies
/// of other nodes' events. A node sends this to itself. It fails with `NotFound` if history is off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanEvents {
    /// A prefix of the kind.
    pub kind: String,
    /// The start, inclusive.
    pub from: Timestamp,
    /// The end, exclusive.
    pub to: Timestamp,
}

impl Call for ScanEvents {
    type Response = ScannedEvents;
    const ROUTE: Route = Route::peer("history/scan-events")
        .costly()
        .timeout(QUERY_TIMEOUT);
}

/// The result of [`ScanEvents`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ScannedEvents {
    /// The events. In each, `node` is the node that recorded it.
    pub events: Vec<JournalEvent>,
    /// The `to` of the next page, if there is one. That page can repeat the last events.
    pub next: Option<Timestamp>,
}
