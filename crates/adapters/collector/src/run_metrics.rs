//! Metrics about the runs of each collector.

use crate::metrics::metrics;
use peermon_model::Metric;
use peermon_model::Unit::{Count, None as NoUnit, Seconds};

metrics! {
    pub(crate) DURATION = &Metric::gauge("collector.{}.seconds", Seconds, "Duration of the collector's last run.")
        .prom("node_scrape_collector_duration_seconds", "collector", &[]);
    pub(crate) SUCCESS = &Metric::gauge("collector.{}.success", NoUnit, "1 if the collector's last run succeeded, otherwise 0.")
        .prom("node_scrape_collector_success", "collector", &[]);
    pub(crate) FAILURES = &Metric::counter("collector.{}.failures", Count, "Number of failed collector runs.");
}
