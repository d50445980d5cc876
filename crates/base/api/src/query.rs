//! PromQL queries over the series of the cluster, and the lists that help to write them.

use crate::history::{HistoryGap, HistorySource, QUERY_TIMEOUT, UnansweredNode};
use crate::{Call, Route, Subscribe};
use peermon_model::names::{INSTANCE, JOB, NODE_JOB};
use peermon_model::{Float, Kind, LabelSet, Labels, Selector, Series, Timestamp, Unit};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use utoipa::ToSchema;

/// Evaluates PromQL at one time, or at each step of a range.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Evaluate {
    /// The query, such as `sum by (zone) (mem.available)`.
    pub query: String,
    /// The first step of a range query, in Unix seconds. Without it, the query is an instant query.
    pub from: Option<Timestamp>,
    /// The time of an instant query, or the inclusive end of a range. Defaults to now.
    pub to: Option<Timestamp>,
    /// Seconds between the steps of a range query, which needs it.
    pub step: Option<f64>,
    /// Limits every selector to a node name, node set or group.
    pub nodes: Option<String>,
    /// Seconds after which to give up. Defaults to the limit of one minute.
    pub timeout: Option<f64>,
    /// The stores to read.
    pub source: HistorySource,
    /// Omits the labels that follow from `instance`, unless the query names them: the node's zone
    /// and labels, and `job` if it is `node`.
    pub brief: bool,
    /// Makes this a range query for a chart, and says what a plain selector gives. Other PromQL is
    /// evaluated at each step. The range starts at a multiple of the step, which is in whole
    /// seconds, and excludes `to`. `from` and `step` become optional, and `brief` is implied.
    pub chart: Option<ChartValues>,
    /// The length of a chart in seconds, instead of `from`. Defaults to one hour.
    pub last: Option<f64>,
    /// The most points per series of a chart without `step`. Defaults to 1,000.
    pub points: Option<u32>,
}

/// What a plain selector gives in a chart. A step without samples has no point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ChartValues {
    /// The mean of the step that starts at each point, or a counter's rate per second.
    Means,
    /// The same, with the lowest and highest value of each step.
    Bands,
    /// The samples as stored, and counters as totals. Other PromQL is refused.
    Raw,
}

impl Call for Evaluate {
    type Response = Evaluation;
    const ROUTE: Route = Route::query("query").timeout(QUERY_TIMEOUT);
}

/// The result of [`Evaluate`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Evaluation {
    /// The type of the result. A range query always gives a matrix.
    pub result_type: ResultType,
    /// The time of an instant query, or the end of a range, in Unix seconds.
    pub time: Timestamp,
    /// The start of a range, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Timestamp>,
    /// Seconds between the points of a range. Raw samples have no step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<f64>,
    /// The series. Those of a vector have one point, and a scalar is one series without labels.
    pub series: Vec<ResultSeries>,
    /// The value of a string.
    pub text: Option<String>,
    /// Reasons why the result may be wrong, including a sentence for each entry of `unanswered`.
    pub warnings: Vec<String>,
    /// Other remarks, such as the name that an empty query probably meant.
    pub infos: Vec<String>,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
    /// The period for which the history lacks samples, if the answer reaches into one. It also has a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<HistoryGap>,
    /// The selected metrics that a rule recorded while nodes did not answer. Each also has a warning.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incomplete: Vec<IncompleteRecord>,
}

/// A metric that a rule has recorded from an incomplete answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct IncompleteRecord {
    /// The name of the metric.
    pub metric: String,
    /// Some of the nodes that did not answer.
    pub nodes: Vec<String>,
}

/// The type of a result, as Prometheus names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ResultType {
    /// A number.
    Scalar,
    /// A string.
    String,
    /// One value for each series.
    Vector,
    /// Several values for each series.
    Matrix,
}

/// One series of an [`Evaluation`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ResultSeries {
    /// All labels, including `__name__`, `instance` and `job` if the query keeps them.
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub labels: Labels,
    /// The base unit, if it follows from the units of the selected series.
    pub unit: Unit,
    /// `[time, value]` pairs, oldest first.
    #[serde(with = "peermon_model::float::points")]
    #[schema(value_type = Vec<Vec<Float>>)]
    pub points: Vec<(Timestamp, f64)>,
    /// The kind of the stored series, for a plain selector in a chart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<Kind>,
    /// `[min, max]` for each point, for a plain selector in a chart with bands.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(with = "bands")]
    #[schema(value_type = Vec<Vec<Float>>)]
    pub bands: Vec<(f64, f64)>,
}

impl ResultSeries {
    /// Removes the labels that follow from `instance`, unless `query` names them. `node_labels` has
    /// the zone and labels of each node, by its name.
    pub fn omit_node_labels(&mut self, query: &str, node_labels: &BTreeMap<String, LabelSet>) {
        let Some(node) = self.labels.get(INSTANCE) else {
            return;
        };
        let of_node = node_labels.get(node);
        self.labels.retain(|name, value| {
            let is_implied = (name == JOB && value == NODE_JOB)
                || of_node.is_some_and(|labels| labels.get(name) == Some(value));
            let mut words = query.split(|c: char| !c.is_alphanumeric() && !"_.".contains(c));
            !is_implied || words.any(|word| word == name)
        });
    }
}

/// Shows how a query would be evaluated, without reading samples.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
pub struct Explain(pub Evaluate);

impl Call for Explain {
    type Response = Explanation;
    const ROUTE: Route = Route::query("query/explain");
}

/// The result of [`Explain`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// The query in plain PromQL.
    pub expansion: String,
    /// The expressions that the nodes evaluate over their own series.
    pub parts: Vec<ExplainedPart>,
    /// What `node` evaluates. `$1` stands for the combined results of the first part.
    pub rest: String,
    /// The node that was asked.
    pub node: String,
}

/// One part of an [`Explanation`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExplainedPart {
    /// The expression in plain PromQL.
    pub query: String,
    /// How the nodes' results are combined: `union`, `sum`, `min` or `max`.
    pub combine: String,
    /// The names of the running nodes that evaluate it.
    pub nodes: Vec<String>,
    /// The names of the nodes that are down, for which replicas answer.
    pub replaced: Vec<String>,
    /// The zones whose results one of their nodes combines first.
    pub zones: Vec<String>,
}

/// Lists the series, label names or label values that have samples in a range.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ListLabels {
    /// What to list.
    pub list: LabelListing,
    /// The label whose values to list. `__name__` lists the metrics.
    pub label: String,
    /// Keeps the series that match any of these selectors. Repeatable. `series` needs one.
    pub selector: Vec<String>,
    /// The start in Unix seconds. Defaults to the oldest sample.
    pub from: Option<Timestamp>,
    /// The end in Unix seconds. Defaults to now.
    pub to: Option<Timestamp>,
    /// The most entries to return.
    pub limit: Option<u32>,
}

impl Call for ListLabels {
    type Response = LabelList;
    const ROUTE: Route = Route::query("query/labels").timeout(QUERY_TIMEOUT);
}

/// What [`ListLabels`] lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum LabelListing {
    /// The names of labels.
    #[default]
    Names,
    /// The values of one label.
    Values,
    /// The labels of each series.
    Series,
    /// The unit, kind and description of each metric.
    Metadata,
}

/// The result of [`ListLabels`]. Only the list that was asked for has entries, and it is sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LabelList {
    /// The names or values.
    pub values: Vec<String>,
    /// The labels of each series, as queries see them.
    #[schema(value_type = Vec<std::collections::BTreeMap<String, String>>)]
    pub series: Vec<Labels>,
    /// The metrics.
    pub metadata: Vec<MetricMetadata>,
    /// Reasons why the list is incomplete: nodes that did not answer, or the limit.
    pub warnings: Vec<String>,
}

/// The description of a metric.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MetricMetadata {
    /// The name.
    pub metric: String,
    /// The base unit.
    pub unit: Unit,
    /// Gauge or counter.
    pub kind: Kind,
    /// One sentence, which is empty if the metric is no longer collected.
    pub help: String,
}

/// Streams the series in a node's own store, to fill the windows of a rule or subscription. A node
/// sends this to itself. It fails with `NotFound` if history is off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadWindow {
    /// The series, without the labels of their node.
    pub selector: Selector,
    /// The first time in Unix milliseconds, inclusive.
    pub start: i64,
    /// The last time in Unix milliseconds, inclusive.
    pub end: i64,
    /// If set, the series of all other instances come without their samples.
    pub samples_only_of: Option<String>,
}

impl Subscribe for ReadWindow {
    type Item = WindowSeries;
    const ROUTE: Route = Route::peer_binary("history/window").costly();
}

/// Returns the period of a [`ReadWindow`] for which the store lacks samples, if there is one. A node sends this to itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindWindowGap(pub ReadWindow);

impl Call for FindWindowGap {
    type Response = Option<HistoryGap>;
    const ROUTE: Route = Route::peer_binary("history/window-gap");
}

/// Streams the samples that queries would read from the whole cluster, so that many rules can be evaluated over one
/// read. A node sends this to itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadInputs {
    /// A series must match one of these. Either all or none must [ignore daemons](Selector::ignores_daemons).
    #[serde(deserialize_with = "crate::select::deserialize_selectors")]
    pub selectors: Vec<Selector>,
    /// The first time in Unix milliseconds, inclusive. A series that is rarely measured also has a few earlier samples.
    pub start: i64,
    /// The last time in Unix milliseconds, inclusive.
    pub end: i64,
}

impl Subscribe for ReadInputs {
    type Item = InputPart;
    const ROUTE: Route = Route::peer_binary("history/inputs")
        .costly()
        .timeout(QUERY_TIMEOUT);
}

/// One message of the answer to [`ReadInputs`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum InputPart {
    /// The next samples of one series. If a node fails, its replicas repeat what it has sent.
    Samples {
        /// The series and its samples.
        data: WindowSeries,
        /// Whether it is on the bus of a node, and so has not ended however old its last sample is.
        is_live: bool,
    },
    /// The answer is complete.
    End {
        /// The names of the nodes that were needed and did not answer.
        unanswered: BTreeSet<String>,
        /// The names of those that have supplied only their latest samples.
        without_history: BTreeSet<String>,
        /// The period for which the history lacks samples.
        #[serde(default)]
        gap: Option<HistoryGap>,
    },
}

/// One series of a [`ReadWindow`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WindowSeries {
    /// The series.
    pub series: Arc<Series>,
    /// Who produced it, according to the store.
    pub producer: Option<peermon_model::Principal>,
    /// The width in milliseconds and the bucket of everything up to the last rollup, oldest first.
    /// A sample or an end marker has a width of zero.
    #[serde(with = "crate::packed")]
    pub rollups: Vec<(i64, peermon_model::Bucket)>,
    /// The Unix milliseconds and values of the samples and end markers after that.
    #[serde(with = "crate::packed")]
    pub samples: Vec<(i64, f64)>,
}

/// Serialises the bounds of bands as [`peermon_model::Float`]s.
pub(crate) mod bands {
    use peermon_model::Float;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        bands: &[(f64, f64)],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(bands.iter().map(|&(min, max)| (Float(min), Float(max))))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<(f64, f64)>, D::Error> {
        let bands = Vec::<(Float, Float)>::deserialize(deserializer)?;
        Ok(bands.into_iter().map(|(min, max)| (min.0, max.0)).collect())
    }
}
