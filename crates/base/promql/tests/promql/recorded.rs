//! Describes the series of the test files to a store or a buffer.

use peermon_model::names::NAME_LABEL;
use peermon_model::{Kind, LabelSet, Series, SeriesId, SeriesKey, Unit};
use peermon_promql::NO_INSTANCE;
use std::sync::Arc;

/// Returns a series for which queries see exactly these labels.
pub(crate) fn series(labels: &LabelSet) -> Arc<Series> {
    let mut key = SeriesKey::new(NO_INSTANCE, labels.get(NAME_LABEL).unwrap_or_default());
    key.labels = labels.clone();
    key.labels.remove(NAME_LABEL);
    let is_counter = key.metric.ends_with("_total");
    Arc::new(Series {
        id: SeriesId(0),
        key,
        unit: Unit::None,
        kind: if is_counter {
            Kind::Counter
        } else {
            Kind::Gauge
        },
        producer: None,
    })
}
