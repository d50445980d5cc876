//! Series and their timestamped, full-precision samples.

use crate::Principal;
use crate::labels::ALLOCATION_BYTES;
use crate::names::{
    self, INSTANCE, JOB, NAME_LABEL, NO_INSTANCE, NO_JOB, NODE_JOB, Quoted, RESERVED_LABELS,
};
use crate::{Kind, LabelSet, Labels, Timestamp, Unit, float};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// Exporters that copy the labels of a container or cloud resource reach several dozen.
const LABELS_MAX: usize = 128;
/// The names and values of one series' labels. A value can be an SQL statement or a command line.
const LABEL_BYTES_MAX: usize = 16 << 10;
/// The length of a target's name, which can be a URL.
const TARGET_BYTES_MAX: usize = 1024;

/// The identity of a series: a Prometheus name and labels.
///
/// The labels `__name__` and `instance` have their own fields. `job` is in `labels` unless it is
/// [`NODE_JOB`], which most series have. The result of a rule can have [`NO_INSTANCE`] and [`NO_JOB`].
/// [`SeriesKey::label`] hides these details.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SeriesKey {
    /// The `instance` label: the name of the node, or of a device or host that a node polls.
    pub target: String,
    /// The metric name, exactly as its producer gave it.
    pub metric: String,
    /// The other labels. No value is empty.
    pub labels: LabelSet,
}

/// Why a producer may not have a series.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidKey {
    /// A name is empty or too long.
    #[error(
        "the name of a metric or label must have 1 to {} bytes",
        names::NAME_BYTES_MAX
    )]
    Name,
    /// The labels are too many or too long.
    #[error("the limit is {LABELS_MAX} labels with {LABEL_BYTES_MAX} bytes in total")]
    Labels,
    /// The instance is too long, or cannot be printed.
    #[error(
        "the name of a host or instance must have at most {TARGET_BYTES_MAX} bytes and no \
         control characters"
    )]
    Target,
}

impl SeriesKey {
    /// Creates the key of a series without labels.
    pub fn new(target: impl Into<String>, metric: impl Into<String>) -> SeriesKey {
        SeriesKey {
            target: target.into(),
            metric: metric.into(),
            labels: LabelSet::new(),
        }
    }

    /// Creates the key of a series whose name and labels came from outside the daemon.
    ///
    /// As in a Prometheus scrape, labels with empty values are omitted, and those that only the
    /// daemon may set get the prefix `exported_`.
    pub fn received(target: &str, job: &str, metric: String, mut labels: Labels) -> SeriesKey {
        labels.retain(|_, value| !value.is_empty());
        for reserved in RESERVED_LABELS {
            if let Some((mut name, value)) = labels.remove_entry(reserved) {
                name.insert_str(0, "exported_");
                while labels.contains_key(&name) {
                    name.insert_str(0, "exported_");
                }
                labels.insert(name, value);
            }
        }
        if job != NODE_JOB {
            labels.insert(JOB.into(), job.into());
        }
        SeriesKey {
            target: target.into(),
            metric,
            labels: labels.into(),
        }
    }

    /// Creates the key whose [`SeriesKey::all_labels`] are `labels`, for a producer that may set any.
    pub fn from_labels(mut labels: Labels) -> SeriesKey {
        labels.retain(|_, value| !value.is_empty());
        let metric = labels.remove(NAME_LABEL).unwrap_or_default();
        let target = labels
            .remove(INSTANCE)
            .unwrap_or_else(|| NO_INSTANCE.into());
        let job = labels.remove(JOB).unwrap_or_else(|| NO_JOB.into());
        if job != NODE_JOB {
            labels.insert(JOB.into(), job);
        }
        SeriesKey {
            target,
            metric,
            labels: labels.into(),
        }
    }

    /// Checks the key of a series that a target or a sender has chosen.
    ///
    /// # Errors
    ///
    /// Returns the first limit that it exceeds.
    pub fn check(&self) -> Result<(), InvalidKey> {
        if !names::is_valid(&self.metric) || !self.labels.keys().all(names::is_valid) {
            return Err(InvalidKey::Name);
        }
        let bytes: usize = self.labels.iter().map(|(k, v)| k.len() + v.len()).sum();
        if self.labels.len() > LABELS_MAX || bytes > LABEL_BYTES_MAX {
            return Err(InvalidKey::Labels);
        }
        if self.target.len() > TARGET_BYTES_MAX || self.target.contains(char::is_control) {
            return Err(InvalidKey::Target);
        }
        Ok(())
    }

    /// Estimates the heap memory of the key, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.target.len() + self.metric.len() + 2 * ALLOCATION_BYTES + self.labels.memory_bytes()
    }

    /// Adds a label that the daemon has chosen. An empty value adds nothing.
    #[must_use]
    pub fn with_label(mut self, name: &str, value: &str) -> SeriesKey {
        if !value.is_empty() {
            self.labels.insert(name, value);
        }
        self
    }

    /// Returns the value of any label, including `__name__`, `instance` and `job`. It is empty if
    /// the series does not have the label.
    #[inline]
    pub fn label(&self, name: &str) -> &str {
        match name {
            NAME_LABEL => &self.metric,
            INSTANCE if self.target == NO_INSTANCE => "",
            INSTANCE => &self.target,
            JOB => match self.labels.get(JOB) {
                Some(NO_JOB) => "",
                job => job.unwrap_or(NODE_JOB),
            },
            _ => self.labels.get(name).unwrap_or_default(),
        }
    }

    /// Returns all labels, including `__name__`, `instance` and `job`.
    pub fn all_labels(&self) -> Labels {
        let mut labels = self.labels.to_map();
        labels
            .extend([NAME_LABEL, INSTANCE, JOB].map(|name| (name.into(), self.label(name).into())));
        labels.retain(|_, value| !value.is_empty());
        labels
    }
}

/// Formats the metric and labels, without the target, as the selector `name{key="value"}`.
impl fmt::Display for SeriesKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = '{';
        if self.metric.is_empty() || names::is_bare_in_query(&self.metric) {
            f.write_str(&self.metric)?;
        } else {
            write!(f, "{{{}", Quoted(&self.metric))?;
            separator = ',';
        }

        for (name, value) in &self.labels {
            if name.chars().all(names::is_bare_label_char) {
                write!(f, "{separator}{name}={}", Quoted(value))?;
            } else {
                write!(f, "{separator}{}={}", Quoted(name), Quoted(value))?;
            }
            separator = ',';
        }
        f.write_str(if separator == ',' { "}" } else { "" })
    }
}

/// Identifies a series within one run of one daemon. IDs are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SeriesId(pub u64);

/// A registered series.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
// What is read for each sample comes first, in the CPU cache line of the `Arc`'s count.
#[repr(C)]
pub struct Series {
    /// A cheap key for per-series state.
    pub id: SeriesId,
    /// Whether the samples have a target's own timestamps, instead of the times of its polls. As in
    /// Prometheus, such a series does not end with its target, but lasts for the lookback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_own_time: bool,
    /// The base unit of the values.
    pub unit: Unit,
    /// Gauge or counter.
    pub kind: Kind,
    /// The target, metric and labels.
    pub key: SeriesKey,
    /// The owner, or `None` if it is not known, as for a series that was received from a peer.
    #[serde(skip)]
    pub producer: Option<Principal>,
}

impl Series {
    /// Returns whether the host's collectors produce the series.
    pub fn is_from_host(&self) -> bool {
        self.producer == Some(Principal::Host)
    }

    /// Returns whether the host or the daemon produces the series.
    pub fn is_built_in(&self) -> bool {
        self.producer.as_ref().is_some_and(Principal::is_built_in)
    }

    /// Returns whether anyone who can reach a port may have chosen its samples.
    pub fn is_untrusted(&self) -> bool {
        self.producer.as_ref().is_some_and(Principal::is_untrusted)
    }

    /// Estimates the memory of one copy of the series, in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Series>() + ALLOCATION_BYTES + self.key.memory_bytes()
    }
}

/// A sample of a registered series.
#[derive(Clone, PartialEq, Debug)]
pub struct Point {
    /// The series.
    pub series: Arc<Series>,
    /// The millisecond at which its poll began, on the clock of the node that measured it.
    pub time: Timestamp,
    /// The value in base units. It can be NaN or infinite, or [`float::STALE`].
    pub value: f64,
}

impl Point {
    /// Creates the marker that ends a series.
    pub fn end(series: Arc<Series>, time: Timestamp) -> Point {
        Point {
            series,
            time,
            value: float::STALE,
        }
    }

    /// Returns whether this is the marker that ends the series, and not a measurement.
    #[inline]
    pub fn is_end(&self) -> bool {
        float::is_stale(self.value)
    }

    /// Creates the marker that ends a series on this node, because another node continues it.
    /// History omits it, so that the series has no gap.
    pub fn moved(series: Arc<Series>, time: Timestamp) -> Point {
        Point {
            series,
            time,
            value: float::MOVED,
        }
    }

    /// Returns whether this is the marker of [`Point::moved`].
    #[inline]
    pub fn is_moved(&self) -> bool {
        self.value.to_bits() == float::MOVED.to_bits()
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_cannot_set_the_labels_of_the_daemon() {
        let labels = [
            ("instance", "n2"),
            ("job", "a"),
            ("exported_job", "b"),
            ("pushed_by", "root"),
            ("empty", ""),
        ];
        let labels = labels.map(|(name, value)| (name.into(), value.into()));
        let key = SeriesKey::received("n1", "app", "x".into(), labels.into());

        assert_eq!(key.label(INSTANCE), "n1");
        assert_eq!(
            key.to_string(),
            r#"x{exported_exported_job="a",exported_instance="n2",exported_job="b",exported_pushed_by="root",job="app"}"#
        );
    }
}
