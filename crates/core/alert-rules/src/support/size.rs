//! Estimates the size of alerts, for the limits on memory and on messages.

use peermon_api::Alert;

/// The size of an alert as JSON without its texts.
const ALERT_BASE_BYTES: usize = 256;
/// The size of a number as JSON.
const NUMBER_BYTES: usize = 20;
/// The number of labels and annotations up to which only their text counts towards an alert's size.
const USUAL_LABELS: usize = 16;
/// The extra size of each label or annotation beyond [`USUAL_LABELS`].
const LABEL_BYTES: usize = 64;

/// Returns about how many bytes an alert takes as JSON. Unusually many labels count more, because
/// short ones take far more memory than text.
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

/// Estimates the size of `texts` in bytes. The overhead per string exceeds JSON's quotes and separators, because short
/// strings take more room in memory.
pub fn text_size(texts: impl Iterator<Item = impl AsRef<str>>) -> usize {
    texts.map(|text| text.as_ref().len() + 12).sum()
}

/// Returns the size of `value` in the postcard encoding, in bytes.
pub fn encoded_size(value: &impl serde::Serialize) -> usize {
    postcard::to_stdvec(value).map_or(usize::MAX, |bytes| bytes.len())
}
