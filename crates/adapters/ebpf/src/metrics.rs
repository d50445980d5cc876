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
        "peermon_kernel_runq_p50_seconds",
        Seconds,
        "Median time that runnable tasks waited for a CPU in the last period.",
    );
    RUNQ_P99 = Metric::gauge(
        "peermon_kernel_runq_p99_seconds",
        Seconds,
        "99th percentile of the time that runnable tasks waited for a CPU in the last period.",
    );
    RUNQ_MAX = Metric::gauge(
        "peermon_kernel_runq_max_seconds",
        Seconds,
        "Longest time that a runnable task waited for a CPU in the last period.",
    );
    RUNQ_BUCKET = Metric::counter(
        "peermon_kernel_runq_seconds_bucket",
        Count,
        "Cumulative histogram of run queue latency, with bounds in seconds.",
    )
    .with_labels(&["le"]);
    RUNQ_SUM = Metric::counter(
        "peermon_kernel_runq_seconds_sum",
        Seconds,
        "Total time that runnable tasks waited for a CPU.",
    );
    RUNQ_COUNT = Metric::counter(
        "peermon_kernel_runq_seconds_count",
        Count,
        "Number of run queue waits.",
    );
    BLOCK_P50 = Metric::gauge(
        "peermon_kernel_block_p50_seconds",
        Seconds,
        "Median block I/O latency in the last period.",
    );
    BLOCK_P99 = Metric::gauge(
        "peermon_kernel_block_p99_seconds",
        Seconds,
        "99th percentile of block I/O latency in the last period.",
    );
    BLOCK_MAX = Metric::gauge(
        "peermon_kernel_block_max_seconds",
        Seconds,
        "Highest block I/O latency in the last period.",
    );
    BLOCK_BUCKET = Metric::counter(
        "peermon_kernel_block_seconds_bucket",
        Count,
        "Cumulative histogram of block I/O latency, with bounds in seconds.",
    )
    .with_labels(&["le"]);
    BLOCK_SUM = Metric::counter(
        "peermon_kernel_block_seconds_sum",
        Seconds,
        "Total latency of completed block I/O requests.",
    );
    BLOCK_COUNT = Metric::counter(
        "peermon_kernel_block_seconds_count",
        Count,
        "Number of completed block I/O requests.",
    );
    RTT_P50 = Metric::gauge(
        "peermon_kernel_tcp_rtt_p50_seconds",
        Seconds,
        "Median smoothed RTT of remote TCP connections, over the segments received in the last \
         period.",
    );
    RTT_P99 = Metric::gauge(
        "peermon_kernel_tcp_rtt_p99_seconds",
        Seconds,
        "99th percentile of the smoothed RTT of remote TCP connections, over the segments \
         received in the last period.",
    );
    RTT_BUCKET = Metric::counter(
        "peermon_kernel_tcp_rtt_seconds_bucket",
        Count,
        "Cumulative histogram of the smoothed RTT per TCP segment received from other hosts, with \
         bounds in seconds.",
    )
    .with_labels(&["le"]);
    RTT_SUM = Metric::counter(
        "peermon_kernel_tcp_rtt_seconds_sum",
        Seconds,
        "Sum of the smoothed RTT over all TCP segments received from other hosts.",
    );
    RTT_COUNT = Metric::counter(
        "peermon_kernel_tcp_rtt_seconds_count",
        Count,
        "TCP segments received from other hosts.",
    );
    LOCAL_P50 = Metric::gauge(
        "peermon_kernel_tcp_local_rtt_p50_seconds",
        Seconds,
        "Median smoothed RTT of local TCP connections, over the segments received in the last \
         period.",
    );
    LOCAL_P99 = Metric::gauge(
        "peermon_kernel_tcp_local_rtt_p99_seconds",
        Seconds,
        "99th percentile of the smoothed RTT of local TCP connections, over the segments received \
         in the last period.",
    );
    RETRANSMITS = Metric::gauge(
        "peermon_kernel_tcp_retransmits_per_second",
        PerSecond,
        "TCP segments retransmitted per second.",
    );
    DROPPED = Metric::counter(
        "peermon_kernel_dropped_total",
        Count,
        "Events not measured because the eBPF map of in-flight events was full.",
    )
    .with_labels(&["part"]);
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
