//! Series and their timestamped, full-precision samples.

use crate::{Kind, Unit};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Add, Sub};
use std::sync::Arc;
use std::time::Duration;

/// Label names and values.
pub type Labels = BTreeMap<String, String>;

/// The allocator's overhead for one short string.
const ALLOCATION_BYTES: usize = 24;
/// A node of a `BTreeMap` of strings, which holds at least five entries.
const MAP_NODE_BYTES: usize = 560;

/// Estimates the heap memory of a set of labels, in bytes.
pub fn labels_bytes(labels: &Labels) -> usize {
    let text: usize = labels
        .iter()
        .map(|(name, value)| name.len() + value.len() + 2 * ALLOCATION_BYTES)
        .sum();
    text + labels.len().div_ceil(5) * MAP_NODE_BYTES
}

/// The identity of a series.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SeriesKey {
    /// The name of the node, or of a device or host that a node polls.
    pub target: String,
    /// The full metric name, such as `net.eth0.rx.bytes`.
    pub metric: String,
    /// The labels. An instance in the metric name is also a label, such as `device="eth0"`.
    pub labels: Labels,
}

/// Formats the metric and labels, without the target, as `name{key="value"}`.
impl fmt::Display for SeriesKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.metric)?;
        for (i, (name, value)) in self.labels.iter().enumerate() {
            write!(f, "{}{name}={value:?}", if i == 0 { '{' } else { ',' })?;
        }
        f.write_str(if self.labels.is_empty() { "" } else { "}" })
    }
}

/// Identifies a series within one run of one daemon. IDs are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SeriesId(pub u64);

/// A registered series.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Series {
    /// A cheap key for per-series state.
    pub id: SeriesId,
    /// The target, metric and labels.
    pub key: SeriesKey,
    /// The base unit of the values.
    pub unit: Unit,
    /// Gauge or counter.
    pub kind: Kind,
}

impl Series {
    /// Estimates the memory of one copy of the series, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let names = self.key.target.len() + self.key.metric.len();
        size_of::<Series>() + names + 3 * ALLOCATION_BYTES + labels_bytes(&self.key.labels)
    }
}

/// A sample of a registered series.
#[derive(Clone, PartialEq, Debug)]
pub struct Point {
    /// The series.
    pub series: Arc<Series>,
    /// The time of measurement, on the clock of the node that measured it.
    pub time: Timestamp,
    /// The value in base units.
    pub value: f64,
}

/// Wall-clock time in microseconds since the Unix epoch. JSON represents it as seconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Converts from Unix seconds, saturating on overflow.
    pub fn from_seconds(seconds: f64) -> Self {
        Timestamp((seconds * 1e6).round() as i64)
    }

    /// Returns Unix seconds.
    pub fn as_seconds(self) -> f64 {
        self.0 as f64 / 1e6
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0).max(0) as u64)
    }
}

impl Add<Duration> for Timestamp {
    type Output = Timestamp;

    fn add(self, duration: Duration) -> Timestamp {
        Timestamp(self.0.saturating_add(micros(duration)))
    }
}

impl Sub<Duration> for Timestamp {
    type Output = Timestamp;

    fn sub(self, duration: Duration) -> Timestamp {
        Timestamp(self.0.saturating_sub(micros(duration)))
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.serialize_f64(self.as_seconds())
        } else {
            serializer.serialize_i64(self.0)
        }
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            f64::deserialize(deserializer).map(Timestamp::from_seconds)
        } else {
            i64::deserialize(deserializer).map(Timestamp)
        }
    }
}

impl utoipa::PartialSchema for Timestamp {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        f64::schema()
    }
}

impl utoipa::ToSchema for Timestamp {}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// A function that combines the samples within one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Aggregation {
    /// The arithmetic mean.
    #[default]
    Mean,
    /// The minimum.
    Min,
    /// The maximum.
    Max,
    /// The most recent sample.
    Last,
}

impl Aggregation {
    /// All aggregation functions.
    pub const ALL: [Aggregation; 4] = [
        Aggregation::Mean,
        Aggregation::Min,
        Aggregation::Max,
        Aggregation::Last,
    ];

    /// Returns the name used in queries.
    pub const fn name(self) -> &'static str {
        match self {
            Aggregation::Mean => "mean",
            Aggregation::Min => "min",
            Aggregation::Max => "max",
            Aggregation::Last => "last",
        }
    }
}
