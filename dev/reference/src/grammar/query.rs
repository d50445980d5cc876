//! A query, with what is needed to compare its results.

use crate::compare::Tolerance;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A PromQL expression, with what is needed to compare its results.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Query {
    /// The expression.
    pub expr: String,
    /// By how much two correct results can differ because their samples were taken at other times.
    #[serde(default)]
    pub tolerance: Tolerance,
    /// The comparison at the top of the expression, if the tolerance can change its outcome.
    pub filter: Option<Filter>,
    /// The selectors.
    pub reads: Vec<Read>,
    /// What the expression uses, such as `join` or `subquery`. These become circumstances in the
    /// list of known differences.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub features: BTreeSet<String>,
}

/// A comparison with a constant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Filter {
    /// The expression that is compared.
    pub operand: String,
    /// The constant.
    pub threshold: f64,
}

/// The samples that one selector reads. Times are in seconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Read {
    /// The name of the metric.
    pub metric: String,
    /// The length of the range, or 0 for the latest sample.
    #[serde(skip_serializing_if = "is_default")]
    pub window: u32,
    /// The `offset` modifier.
    #[serde(skip_serializing_if = "is_default")]
    pub offset: u32,
    /// How much earlier the selector may have been evaluated, by a recording rule or a subquery.
    #[serde(skip_serializing_if = "is_default")]
    pub lag: u32,
    /// Whether the result changes when samples are missing in the middle of the window.
    #[serde(skip_serializing_if = "is_default")]
    pub every_sample: bool,
}

impl Query {
    /// Returns whether the expression uses `feature`.
    pub fn uses(&self, feature: &str) -> bool {
        self.features.contains(feature)
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
