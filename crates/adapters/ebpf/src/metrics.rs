//! Metric definitions, grouped by histogram.

use peermon_model::Metric;
use peermon_model::Unit::{Count, PerSecond, Seconds};

macro_rules! metrics {
    ($($name:ident = $metric:expr;)*) => {
        $(pub(crate) static $name: &Metric = &$metric;)*
        /// All metrics of this crate, for `peermon_model::Registry::new`.
        pub static METRICS: &[&Metric] = &[$($name),*];
    };
}

metrics! {
    RUNQ_P50 = Metric::gauge(
        "kernel.runq.p50",
        Seconds,
        "Median time that runnable tasks waited for a CPU in the last period.",
    );
    RUNQ_P99 = Metric::gauge(
        "kernel.runq.p99",
        Seconds,
        "99th percentile of the time that runnable tasks waited for a CPU in the last period.",
    );
    RUNQ_MAX = Metric::gauge(
        "kernel.runq.max",
        Seconds,
        "Longest time that a runnable task waited for a CPU in the last period.",
    );
    RUNQ_BUCKET = Metric::counter(
        "kernel.runq.bucket.{}",
        Count,
        "Cumulative histogram of run queue latency, with bounds in seconds.",
    )
    .prom("peermon_kernel_runq_seconds_bucket", "le", &[]);
    RUNQ_SUM = Metric::counter(
        "kernel.runq.seconds",
        Seconds,
        "Total time that runnable tasks waited for a CPU.",
    )
    .prom("peermon_kernel_runq_seconds_sum", "", &[]);
    RUNQ_COUNT = Metric::counter(
        "kernel.runq.count",
        Count,
        "Number of run queue waits.",
    )
    .prom("peermon_kernel_runq_seconds_count", "", &[]);
    BLOCK_P50 = Metric::gauge(
        "kernel.block.p50",
        Seconds,
        "Median block I/O latency in the last period.",
    );
    BLOCK_P99 = Metric::gauge(
        "kernel.block.p99",
        Seconds,
        "99th percentile of block I/O latency in the last period.",
    );
    BLOCK_MAX = Metric::gauge(
        "kernel.block.max",
        Seconds,
        "Highest block I/O latency in the last period.",
    );
    BLOCK_BUCKET = Metric::counter(
        "kernel.block.bucket.{}",
        Count,
        "Cumulative histogram of block I/O latency, with bounds in seconds.",
    )
    .prom("peermon_kernel_block_seconds_bucket", "le", &[]);
    BLOCK_SUM = Metric::counter(
        "kernel.block.seconds",
        Seconds,
        "Total latency of completed block I/O requests.",
    )
    .prom("peermon_kernel_block_seconds_sum", "", &[]);
    BLOCK_COUNT = Metric::counter(
        "kernel.block.count",
        Count,
        "Number of completed block I/O requests.",
    )
    .prom("peermon_kernel_block_seconds_count", "", &[]);
    RTT_P50 = Metric::gauge(
        "kernel.tcp.rtt.p50",
        Seconds,
        "Median smoothed RTT of remote TCP connections, over the segments received in the last \
         period.",
    );
    RTT_P99 = Metric::gauge(
        "kernel.tcp.rtt.p99",
        Seconds,
        "99th percentile of the smoothed RTT of remote TCP connections, over the segments \
         received in the last period.",
    );
    RTT_BUCKET = Metric::counter(
        "kernel.tcp.rtt.bucket.{}",
        Count,
        "Cumulative histogram of the smoothed RTT per TCP segment received from other hosts, with \
         bounds in seconds.",
    )
    .prom("peermon_kernel_tcp_rtt_seconds_bucket", "le", &[]);
    RTT_SUM = Metric::counter(
        "kernel.tcp.rtt.seconds",
        Seconds,
        "Sum of the smoothed RTT over all TCP segments received from other hosts.",
    )
    .prom("peermon_kernel_tcp_rtt_seconds_sum", "", &[]);
    RTT_COUNT = Metric::counter(
        "kernel.tcp.rtt.count",
        Count,
        "TCP segments received from other hosts.",
    )
    .prom("peermon_kernel_tcp_rtt_seconds_count", "", &[]);
    LOCAL_P50 = Metric::gauge(
        "kernel.tcp.local.rtt.p50",
        Seconds,
        "Median smoothed RTT of local TCP connections, over the segments received in the last \
         period.",
    );
    LOCAL_P99 = Metric::gauge(
        "kernel.tcp.local.rtt.p99",
        Seconds,
        "99th percentile of the smoothed RTT of local TCP connections, over the segments received \
         in the last period.",
    );
    RETRANSMITS = Metric::gauge(
        "kernel.tcp.retransmits",
        PerSecond,
        "TCP segments retransmitted per second.",
    );
    DROPPED = Metric::counter(
        "kernel.{}.dropped",
        Count,
        "Events not measured because the eBPF map of in-flight events was full.",
    )
    .prom("peermon_kernel_dropped_total", "part", &[]);
}

/// The metrics derived from one histogram.
pub(crate) struct HistogramMetrics {
    pub(crate) p50: &'static Metric,
    pub(crate) p99: &'static Metric,
    pub(crate) max: Option<&'static Metric>,
    pub(crate) cumulative: Option<CumulativeMetrics>,
}

/// The series of a Prometheus histogram, counted since the programs were loaded.
pub(crate) struct CumulativeMetrics {
    pub(crate) bucket: &'static Metric,
    pub(crate) sum: &'static Metric,
    pub(crate) count: &'static Metric,
}

/// Returns the metrics for each index of the `histograms` map in `bpf/capture.bpf.c`.
pub(crate) fn histogram_metrics() -> [HistogramMetrics; 4] {
    let cumulative = |bucket, sum, count| Some(CumulativeMetrics { bucket, sum, count });
    [
        HistogramMetrics {
            p50: RUNQ_P50,
            p99: RUNQ_P99,
            max: Some(RUNQ_MAX),
            cumulative: cumulative(RUNQ_BUCKET, RUNQ_SUM, RUNQ_COUNT),
        },
        HistogramMetrics {
            p50: BLOCK_P50,
            p99: BLOCK_P99,
            max: Some(BLOCK_MAX),
            cumulative: cumulative(BLOCK_BUCKET, BLOCK_SUM, BLOCK_COUNT),
        },
        HistogramMetrics {
            p50: RTT_P50,
            p99: RTT_P99,
            max: None,
            cumulative: cumulative(RTT_BUCKET, RTT_SUM, RTT_COUNT),
        },
        HistogramMetrics {
            p50: LOCAL_P50,
            p99: LOCAL_P99,
            max: None,
            cumulative: None,
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::limits::METRIC_NAME_BYTES_MAX;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_valid_and_unique() {
        let mut seen = BTreeSet::new();
        for metric in METRICS {
            assert!(
                metric.name.len() <= METRIC_NAME_BYTES_MAX && metric.help.ends_with('.'),
                "{}: {}",
                metric.name,
                metric.help
            );
            assert!(
                metric.name.starts_with("kernel.") && seen.insert(&*metric.name),
                "{}",
                metric.name
            );
            if let Some(p) = metric.prometheus {
                assert!(
                    p.name.starts_with("peermon_kernel_") && seen.insert(p.name),
                    "{}",
                    p.name
                );
                assert_eq!(
                    p.instance_label.is_empty(),
                    !metric.name.contains("{}"),
                    "{}",
                    metric.name
                );
            }
        }
    }
}
