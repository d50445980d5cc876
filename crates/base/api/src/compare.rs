//! Comparisons of similar nodes.

use crate::history::{QUERY_TIMEOUT, UnansweredNode};
use crate::{Call, Route};
use peermon_model::{Timestamp, Unit};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Finds the nodes that differ from those with the same hardware.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Compare {
    /// Reports only on the node with this name or ID.
    pub node: Option<String>,
    /// The nodes to compare: a name, node set or group. Defaults to all.
    pub nodes: Option<String>,
    /// Compares the nodes of this job, and its work on each. The period defaults to the job's.
    pub job: Option<String>,
    /// PromQL for a value that should be the same on similar nodes, such as a throughput.
    pub query: Option<String>,
    /// The start in Unix seconds.
    pub from: Option<Timestamp>,
    /// The end in Unix seconds. Defaults to now.
    pub to: Option<Timestamp>,
    /// The length of the period in seconds, instead of `from`. Defaults to 10 minutes.
    pub last: Option<f64>,
    /// Seconds after which the nodes that have not been read are left out. At most 50, the default.
    pub timeout: Option<f64>,
}

impl Call for Compare {
    type Response = Comparison;
    const ROUTE: Route = Route::query("compare").timeout(QUERY_TIMEOUT);
}

/// The result of [`Compare`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Comparison {
    /// The answer in one or two sentences.
    pub summary: String,
    /// The start in Unix seconds. It is later than requested if most of the period has no data.
    pub from: Timestamp,
    /// The end in Unix seconds.
    pub to: Timestamp,
    /// The outliers, largest first, and then the differences. At most 100 of each are listed.
    pub findings: Vec<ComparisonFinding>,
    /// The groups of similar nodes, largest first.
    pub groups: Vec<SimilarNodes>,
    /// What could not be compared.
    pub omitted: Vec<Omission>,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
    /// Other reasons why the result may be incomplete.
    pub warnings: Vec<String>,
}

/// A way in which a few nodes differ from similar ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ComparisonFinding {
    /// The finding in one sentence.
    pub summary: String,
    /// The nodes that differ. An outlier has one.
    pub nodes: Vec<String>,
    /// What differs, such as `kernel`, `CPU clock` or `clock of GPU 3`.
    pub subject: String,
    /// Its value on these nodes, formatted.
    pub value: String,
    /// Its value on the others, formatted.
    pub usual: String,
    /// The number of nodes or GPUs that it was compared with.
    pub peers: usize,
    /// The measurements of an outlier. Null for a difference in software or hardware.
    pub outlier: Option<Outlier>,
}

/// The evidence that a measurement stayed apart from those of similar nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Outlier {
    /// The median relative distance from the usual value: -0.15 is 15% lower.
    pub deviation: f64,
    /// The robust standard deviation of that distance among the similar nodes.
    pub spread: f64,
    /// The start of the first step in which it stood out, in Unix seconds.
    pub since: Timestamp,
    /// The end of the last such step, in Unix seconds.
    pub until: Timestamp,
    /// PromQL for the measurement.
    pub query: String,
    /// The base unit of the points.
    pub unit: Unit,
    /// The steps that could be compared, oldest first.
    pub points: Vec<OutlierPoint>,
}

/// One step of an [`Outlier`].
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OutlierPoint {
    /// The end of the step, in Unix seconds.
    pub time: Timestamp,
    /// The measurement.
    pub value: f64,
    /// The median of the similar nodes under the same conditions.
    pub usual: f64,
}

/// Nodes with the same hardware.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SimilarNodes {
    /// The CPUs, memory and GPUs that most of them have.
    pub hardware: String,
    /// Their names.
    pub nodes: Vec<String>,
    /// The same as a node set, shortened if it is long.
    pub node_set: String,
    /// The measurements that were compared, such as `CPU clock of 18 nodes`.
    pub measured: Vec<String>,
    /// The ways in which too many of them differ for any to be odd.
    pub mixed: Vec<String>,
}

/// Something that could not be compared on some nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Omission {
    /// What is missing and why, such as `CPU clock (not reported)`.
    pub reason: String,
    /// The names of the nodes.
    pub nodes: Vec<String>,
    /// The same as a node set, shortened if it is long.
    pub node_set: String,
}

/// Finds where and when a job ran. A node sends this to itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocateJob {
    /// The job's ID.
    pub id: String,
}

impl Call for LocateJob {
    type Response = JobExtent;
    const ROUTE: Route = Route::peer("jobs/locate").costly().timeout(QUERY_TIMEOUT);
}

/// The result of [`LocateJob`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExtent {
    /// The names of the nodes on which it was sampled.
    pub nodes: Vec<String>,
    /// When it started.
    pub start: Timestamp,
    /// The time of its last sample.
    pub end: Timestamp,
}
