//! Metrics about the runs of each collector.

use crate::metrics::metrics;
use peermon_model::Metric;
use peermon_model::Unit::{Count, None as NoUnit, Seconds};

metrics! {
    pub(crate) DURATION = &Metric::gauge("node_scrape_collector_duration_seconds", Seconds,
        "Duration of the collector's last run.")
        .with_labels(&["collector"]);
    pub(crate) SUCCESS = &Metric::gauge("node_scrape_collector_success", NoUnit,
        "1 if the collector's last run succeeded, otherwise 0.")
        .with_labels(&["collector"]);
    pub(crate) FAILURES = &Metric::counter("peermon_collector_failures_total", Count,
        "Number of failed collector runs.")
        .with_labels(&["collector"]);
    /// What limits leave out, by collector.
    pub OMITTED = &Metric::gauge("peermon_collector_omitted", Count,
        "Number of devices or processes that a limit leaves out. Absent if there are none.")
        .with_labels(&["collector"]);
}
