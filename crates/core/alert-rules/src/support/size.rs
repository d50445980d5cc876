//! Estimates the size of alerts, for the limits on memory and on messages.

use peermon_api::Alert;

/// The size of an alert as JSON without its texts.
const ALERT_BASE_BYTES: usize = 256;
/// The size of a number as JSON.
const NUMBER_BYTES: usize = 20;
/// An alert can have this many labels and annotations before [`LABEL_BYTES`] is added to its size for each further one.
const USUAL_LABELS: usize = 16;
/// The extra size of each label or annotation beyond [`USUAL_LABELS`].
const LABEL_BYTES: usize = 64;

/// Estimates the size of an alert as JSON, in bytes. Adds `LABEL_BYTES` for each label or annotation beyond
/// `USUAL_LABELS`, because the estimate also limits memory, where a short label takes far more than its text.
pub fn alert_size(alert: &Alert) -> usize {
    let pairs = alert
        .labels
        .iter()
        .chain(&alert.relabelled)
        .chain(&alert.annotations);
    let texts = [
        &alert.id,
        &alert.name,
        &alert.node,
        &alert.message,
        &alert.advice,
    ];
    let texts = pairs
        .flat_map(|(name, value)| [name, value])
        .chain(texts)
        .chain(&alert.evidence.processes)
        .chain(&alert.evidence.metric)
        .chain(&alert.link)
        .chain(&alert.suppressed);
    let producer = alert.producer.as_ref().map_or(0, encoded_size);
    let labels = alert.labels.len() + alert.relabelled.len() + alert.annotations.len();
    ALERT_BASE_BYTES
        + labels.saturating_sub(USUAL_LABELS) * LABEL_BYTES
        + text_size(texts)
        + producer
        + NUMBER_BYTES * alert.evidence.trend.len()
}

/// Estimates the size of `texts` in bytes. Adds 12 bytes per string, which is more than JSON's quotes and separators
/// need, because the estimate must also cover the overhead of a string in memory.
pub fn text_size(texts: impl Iterator<Item = impl AsRef<str>>) -> usize {
    texts.map(|text| text.as_ref().len() + 12).sum()
}

/// Returns the size of `value` in the postcard encoding, in bytes.
pub fn encoded_size(value: &impl serde::Serialize) -> usize {
    postcard::to_vec(value).map_or(usize::MAX, |bytes| bytes.len())
}
