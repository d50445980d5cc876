//! Describes the series of the test files to a store or a buffer.

use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NO_INSTANCE, NO_JOB};
use peermon_model::{Kind, LabelSet, Series, SeriesId, SeriesKey, Unit};
use std::sync::Arc;

/// Returns a series for which queries see exactly these labels.
pub(crate) fn series(labels: &LabelSet) -> Arc<Series> {
    let target = labels.get(INSTANCE).unwrap_or(NO_INSTANCE);
    let mut key = SeriesKey::new(target, labels.get(NAME_LABEL).unwrap_or_default());
    key.labels = labels.clone();
    key.labels.remove(NAME_LABEL);
    key.labels.remove(INSTANCE);
    key.labels.insert(JOB, labels.get(JOB).unwrap_or(NO_JOB));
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
        has_own_time: false,
        producer: None,
    })
}
