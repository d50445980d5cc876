//! The key of a series as bytes, in whose order pages list their series.
//!
//! It has the metric, the labels and then the target, separated by bytes that UTF-8 never uses. The
//! author's own name is left out, so that its series follow a rename.

use crate::error::{Error, Result};
use peermon_model::{LabelSet, SeriesKey};

const SEPARATOR: u8 = 0xff;
/// Precedes the target.
const TARGET: u8 = 0xfe;
/// Stands for the author as the target. It sorts just before all others.
const AUTHOR: u8 = 0xfd;

pub(crate) fn encode_key(key: &SeriesKey, is_about_author: bool) -> Box<[u8]> {
    let labels = key.labels.iter().flat_map(|(name, value)| [name, value]);
    let mut bytes = Vec::new();
    for text in std::iter::once(key.metric.as_str()).chain(labels) {
        bytes.extend(text.as_bytes());
        bytes.push(SEPARATOR);
    }
    if is_about_author {
        bytes.push(AUTHOR);
    } else {
        bytes.push(TARGET);
        bytes.extend(key.target.as_bytes());
    }
    bytes.into()
}

pub(crate) fn decode_key(bytes: &[u8], author: &str) -> Result<SeriesKey> {
    let text = |bytes| str::from_utf8(bytes).map_err(|_| Error::Malformed);
    let (start, target) = bytes.split_at(without_target(bytes).len());
    let target = match target {
        [AUTHOR] => author,
        [TARGET, name @ ..] => text(name)?,
        _ => return Err(Error::Malformed),
    };

    let mut fields = start.split(|byte| *byte == SEPARATOR);
    let metric = text(fields.next().unwrap_or_default())?;
    let mut labels = Vec::new();
    while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
        labels.push((text(name)?, text(value)?));
    }
    Ok(SeriesKey {
        target: target.into(),
        metric: metric.into(),
        labels: LabelSet::checked(labels).map_err(|_| Error::Malformed)?,
    })
}

/// Returns the metric and the separator after it. These sort like whole keys.
pub(crate) fn metric_of(key: &[u8]) -> &[u8] {
    let end = key.iter().position(|byte| *byte == SEPARATOR);
    &key[..end.map_or(key.len(), |end| end + 1)]
}

pub(crate) fn without_target(key: &[u8]) -> &[u8] {
    let end = key.iter().rposition(|byte| *byte == SEPARATOR);
    &key[..end.map_or(0, |end| end + 1)]
}

/// Returns whether the target is the author.
pub(crate) fn is_own(key: &[u8]) -> bool {
    key.last() == Some(&AUTHOR)
}
