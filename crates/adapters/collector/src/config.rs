//! Which collectors run, and how often.

use crate::collect::COLLECTORS;
use crate::collect::custom::{CustomMetric, check_count};
use crate::collect::workloads::LocalJobs;
use crate::error::ConfigError;
use peermon_faults::Faults;
use peermon_model::{ProcessPrivacy, Selector};
use std::collections::BTreeMap;
use std::time::Duration;

/// Configuration of a [`Runner`](crate::Runner).
#[derive(Clone, Default, Debug)]
pub struct Config {
    /// Custom metrics, at most [`crate::limits::CUSTOM_VALUES_MAX`].
    pub custom: Vec<CustomMetric>,
    /// Names of disabled collectors. Their metrics, including vitals, are not reported.
    pub disabled: Vec<String>,
    /// Interval between rounds. Defaults to one second.
    pub round: Option<Duration>,
    /// Interval overrides by collector name, each at most [`crate::interval_max`].
    pub intervals: BTreeMap<String, Duration>,
    /// The series behind custom vitals. Their collectors are never slowed down.
    pub published: Vec<Selector>,
    /// Window for peak system CPU usage. Defaults to [`crate::limits::SYSTEM_WINDOW_MAX`].
    pub system_window: Option<Duration>,
    /// Whether to open hardware performance counters.
    pub hardware_counters: bool,
    /// The jobs of `peermon run` to measure.
    pub jobs: LocalJobs,
    /// Where the collectors report hardware faults.
    pub faults: Faults,
    /// Level of detail reported for individual processes.
    pub processes: ProcessPrivacy,
    /// Called with a collector's name before each of its runs, so that tests can inject faults.
    pub before_run: Option<fn(&str)>,
}

impl Config {
    /// Checks the names of collectors and the number of custom metrics.
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let known: Vec<_> = COLLECTORS.iter().map(|entry| entry.name).collect();
        let mut names = self.disabled.iter().chain(self.intervals.keys());
        if let Some(given) = names.find(|name| !known.contains(&name.as_str())) {
            return Err(ConfigError::UnknownCollector {
                given: given.clone(),
                known: known.join(", "),
            });
        }
        check_count(&self.custom)
    }
}
