//! The key of a series as bytes, in whose order pages list their series.
//!
//! After a first byte, it has the metric, the target and the labels, each ended by a byte that UTF-8
//! never uses. The series of one metric and target are thus adjacent. The author's own name is left
//! out, so that its series follow a rename.

use crate::error::{Error, Result};
use peermon_model::{LabelSet, SeriesKey};
use roaring::RoaringBitmap;

pub(crate) const SEPARATOR: u8 = 0xff;
/// The first byte of a key whose target is the author, and of one that names its target.
pub(crate) const OWN: u8 = 0;
pub(crate) const NAMED: u8 = 1;

/// Says which groups of consecutive keys may have a label. It has a 16-bit hash of each.
#[derive(Debug, Default)]
pub(crate) struct LabelIndex(pub(super) RoaringBitmap);

impl LabelIndex {
    pub(crate) fn hash(name: &[u8], value: &[u8]) -> u16 {
        let mut crc = flate2::Crc::new();
        crc.update(name);
        crc.update(value);
        crc.sum() as u16
    }

    pub(crate) fn insert(&mut self, group: u32, key: &[u8]) {
        for (name, value) in labels_of(key) {
            self.0
                .insert(group << 16 | u32::from(LabelIndex::hash(name, value)));
        }
    }

    pub(crate) fn may_have(&self, group: u32, hash: u16) -> bool {
        self.0.contains(group << 16 | u32::from(hash))
    }
}

pub(crate) fn encode_key(key: &SeriesKey, is_about_author: bool) -> Box<[u8]> {
    let (mut bytes, target) = match is_about_author {
        true => (vec![OWN], ""),
        false => (vec![NAMED], key.target.as_str()),
    };
    let labels = key.labels.iter().flat_map(|(name, value)| [name, value]);
    for text in [key.metric.as_str(), target].into_iter().chain(labels) {
        bytes.extend(text.as_bytes());
        bytes.push(SEPARATOR);
    }
    bytes.into()
}

/// Decodes a key. The target is empty if it is the author; see [`with_target`].
pub(crate) fn decode_key(key: &[u8]) -> Result<SeriesKey> {
    let text = |bytes| str::from_utf8(bytes).map_err(|_| Error::Malformed);
    let labels = labels_of(key).map(|(name, value)| Ok((text(name)?, text(value)?)));
    let labels: Vec<_> = labels.collect::<Result<_>>()?;
    Ok(SeriesKey {
        target: text(target_of(key))?.into(),
        metric: text(metric_of(key))?.into(),
        labels: LabelSet::checked(labels).map_err(|_| Error::Malformed)?,
    })
}

/// Returns the key that has the same metric and labels, and names `target`.
pub(crate) fn with_target(key: &[u8], target: &str) -> Vec<u8> {
    let labels = &key[stem_of(key).len()..];
    [
        &[NAMED],
        metric_of(key),
        &[SEPARATOR],
        target.as_bytes(),
        &[SEPARATOR],
        labels,
    ]
    .concat()
}

/// Returns the key without its labels. Stems sort like whole keys.
pub(crate) fn stem_of(key: &[u8]) -> &[u8] {
    let fields = key.split_inclusive(|byte| *byte == SEPARATOR);
    &key[..fields.take(2).map(<[u8]>::len).sum::<usize>()]
}

pub(crate) fn metric_of(key: &[u8]) -> &[u8] {
    fields(key).next().unwrap_or_default()
}

pub(crate) fn target_of(key: &[u8]) -> &[u8] {
    fields(key).nth(1).unwrap_or_default()
}

/// Lists the names and values of the other labels.
pub(crate) fn labels_of(key: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut fields = fields(key).skip(2);
    std::iter::from_fn(move || fields.next().zip(fields.next()))
}

/// Returns whether the target is the author.
pub(crate) fn is_own(key: &[u8]) -> bool {
    key.first() == Some(&OWN)
}

fn fields(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.get(1..)
        .unwrap_or_default()
        .split(|byte| *byte == SEPARATOR)
}
