//! Prometheus names and types of metrics.

use super::Type;
use peermon_model::{Kind, Metric};

pub use peermon_api::prometheus::metric_name;
pub(super) use peermon_api::prometheus::{in_base_unit, instance_label, sanitise};

/// Returns the Prometheus type of a metric.
pub(super) fn type_of(metric: &Metric) -> Type {
    match metric.kind {
        _ if metric.prometheus.is_some_and(|p| p.untyped) => Type::Untyped,
        Kind::Counter => Type::Counter,
        Kind::Gauge | Kind::Fact => Type::Gauge,
    }
}
