//! The definitions of the series that targets return.

use serde::{Deserialize, Serialize};

/// A metric of each target of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Series {
    /// The name. That of a histogram ends in `_bucket`.
    pub metric: String,
    /// Its value.
    pub function: Function,
    /// The times at which something is wrong, for the functions that depend on that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incidents: Vec<Incident>,
}

/// A period in which something is wrong with some targets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Incident {
    /// When it begins.
    pub at: u32,
    /// How long it lasts.
    pub seconds: u32,
    /// The numbers of the targets.
    pub targets: Vec<usize>,
}

/// A value as a function of time. The first three differ between targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Function {
    /// Two counters with a label `code`, which grow steadily.
    Counter,
    /// Moves between 100 and 200, by 1 per second.
    Gauge,
    /// The buckets of a histogram that gets observations steadily.
    Histogram,
    /// Is 1, with a label `version` that each upgrade raises.
    Info,
    /// Is 0. In an incident it is 100, and grows by 1 every four seconds.
    Level,
    /// A counter that grows only in an incident, by 10 per second.
    Errors,
    /// Is 1 in an incident, and does not exist otherwise.
    Appears,
    /// Is 1, but does not exist in an incident.
    Vanishes,
    /// Is 1, but 0 in an incident.
    Healthy,
    /// A counter that starts at 0, and grows by 10 per second except in an incident.
    Progress,
}
