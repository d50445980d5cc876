//! Label names and values, as a map and in the compact form that a series keeps.

use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::iter::zip;
use std::marker::PhantomData;
use std::sync::Arc;

/// The allocator's overhead for one short string.
pub(crate) const ALLOCATION_BYTES: usize = 24;
/// A node of a `BTreeMap` of strings, which holds at least five entries.
const MAP_NODE_BYTES: usize = 560;
/// A length is written in digits of this base, least significant first. The base is added to every
/// digit but the last, so that all digits are ASCII characters.
const LENGTH_BASE: usize = 64;
/// What a label counts besides its text, because it takes far more memory in a map.
const LABEL_BYTES: usize = 64;

/// Label names and values, as API types and alerts have them.
pub type Labels = BTreeMap<String, String>;

/// Estimates the heap memory of a map of labels, in bytes.
pub fn labels_bytes(labels: &Labels) -> usize {
    let text: usize = labels
        .iter()
        .map(|(name, value)| name.len() + value.len() + 2 * ALLOCATION_BYTES)
        .sum();
    text + labels.len().div_ceil(5) * MAP_NODE_BYTES
}

/// The labels of a series, sorted by name, in one allocation that clones share.
///
/// It is ordered and serialised like [`Labels`]. Every change copies the set, so collect many
/// labels at once. Of labels with the same name, the last one is kept.
///
/// Decoding and [`LabelSet::checked`] enforce [`LabelSet::BYTES_MAX`]. The constructors that cannot
/// fail are for labels that the daemon has chosen, or has taken from another set.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct LabelSet(
    /// Names and values in turn, each after its length.
    Arc<str>,
);

/// The names and values of a [`LabelSet`], sorted by name.
#[derive(Clone, Debug)]
pub struct LabelPairs<'a>(&'a str);

/// Labels exceed [`LabelSet::BYTES_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the labels exceed {} KiB; use fewer or shorter ones", LabelSet::BYTES_MAX >> 10)]
pub struct LabelsTooLarge;

impl LabelSet {
    /// The size of the names and values, with 64 bytes more for each label. It leaves queries and
    /// relabelling room to add to the [largest series](crate::SeriesKey::check).
    pub const BYTES_MAX: usize = 64 << 10;

    /// Collects labels from outside the daemon.
    ///
    /// # Errors
    ///
    /// Fails at the first label beyond [`LabelSet::BYTES_MAX`].
    pub fn checked<N: AsRef<str>, V: AsRef<str>>(
        pairs: impl IntoIterator<Item = (N, V)>,
    ) -> Result<LabelSet, LabelsTooLarge> {
        let mut size = 0;
        let counted = pairs
            .into_iter()
            .map(|pair| add_size(&mut size, &pair).map(|()| pair));
        counted.collect()
    }

    /// Like [`LabelSet::checked`], for labels that stay where they are.
    ///
    /// # Errors
    ///
    /// Fails if they exceed [`LabelSet::BYTES_MAX`].
    pub fn check<N: AsRef<str>, V: AsRef<str>>(
        pairs: impl IntoIterator<Item = (N, V)>,
    ) -> Result<(), LabelsTooLarge> {
        let mut size = 0;
        pairs
            .into_iter()
            .try_for_each(|pair| add_size(&mut size, &pair))
    }

    /// Decodes a map whose values have the type `V`. A value that is missing is empty.
    ///
    /// # Errors
    ///
    /// Fails like [`LabelSet::checked`], and if the input is no such map.
    pub fn decode<'de, V, D>(decoder: D) -> Result<LabelSet, D::Error>
    where
        V: Deserialize<'de> + Into<Option<String>>,
        D: Deserializer<'de>,
    {
        decoder.deserialize_map(MapOf::<V>(PhantomData))
    }

    /// Creates an empty set.
    pub fn new() -> LabelSet {
        LabelSet::default()
    }

    /// Returns the names and values, sorted by name.
    #[inline]
    pub fn iter(&self) -> LabelPairs<'_> {
        LabelPairs(&self.0)
    }

    /// Returns the names in order.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|(name, _)| name)
    }

    /// Returns the values in the order of their names.
    pub fn values(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the value of a label.
    #[inline]
    pub fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.iter().find(|(own, _)| *own == name)?;
        Some(value)
    }

    /// Returns whether the set has a label with this name.
    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Counts the labels.
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Returns whether there are no labels.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sets a label, and returns its previous value.
    pub fn insert(&mut self, name: &str, value: &str) -> Option<String> {
        let previous = self.get(name).map(String::from);
        *self = self.iter().chain([(name, value)]).collect();
        previous
    }

    /// Removes a label, and returns its value.
    pub fn remove(&mut self, name: &str) -> Option<String> {
        let previous = self.get(name)?.into();
        self.retain(|own, _| own != name);
        Some(previous)
    }

    /// Keeps the labels whose name and value `keep` accepts.
    pub fn retain(&mut self, mut keep: impl FnMut(&str, &str) -> bool) {
        let mut encoded = String::with_capacity(self.0.len());
        for (name, value) in self.iter().filter(|(name, value)| keep(name, value)) {
            push_text(&mut encoded, name);
            push_text(&mut encoded, value);
        }
        if encoded.len() < self.0.len() {
            self.0 = encoded.into();
        }
    }

    /// Copies the labels into a map.
    pub fn to_map(&self) -> Labels {
        let pairs = self.iter().map(|(name, value)| (name.into(), value.into()));
        pairs.collect()
    }

    /// Estimates the heap memory of the set, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.0.len() + ALLOCATION_BYTES
    }
}

impl<'a> LabelPairs<'a> {
    #[inline]
    fn next_text(&mut self) -> Option<&'a str> {
        let (digits, length) = match usize::from(*self.0.as_bytes().first()?) {
            length @ ..LENGTH_BASE => (1, length),
            _ => long_length(self.0.as_bytes()),
        };
        let (text, rest) = self.0[digits..].split_at(length);
        self.0 = rest;
        Some(text)
    }
}

/// Returns the number of digits of the length at the start of `encoded`, and its value.
#[cold]
fn long_length(encoded: &[u8]) -> (usize, usize) {
    let count = 1 + encoded
        .iter()
        .take_while(|digit| usize::from(**digit) >= LENGTH_BASE)
        .count();
    // `take` instead of a slice would walk back from the end of the whole set.
    let length = encoded[..count].iter().rfold(0, |length, digit| {
        length * LENGTH_BASE + usize::from(*digit) % LENGTH_BASE
    });
    (count, length)
}

/// Returns the number of equal bytes at the start of two texts.
fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let words = zip(a.as_chunks::<8>().0, b.as_chunks::<8>().0);
    let start = 8 * words.take_while(|(a, b)| a == b).count();
    start
        + zip(&a[start..], &b[start..])
            .take_while(|(a, b)| a == b)
            .count()
}

fn add_size(
    size: &mut usize,
    (name, value): &(impl AsRef<str>, impl AsRef<str>),
) -> Result<(), LabelsTooLarge> {
    *size += name.as_ref().len() + value.as_ref().len() + LABEL_BYTES;
    (*size <= LabelSet::BYTES_MAX)
        .then_some(())
        .ok_or(LabelsTooLarge)
}

fn push_text(encoded: &mut String, text: &str) {
    let mut length = text.len();
    while length >= LENGTH_BASE {
        encoded.push(char::from((LENGTH_BASE + length % LENGTH_BASE) as u8));
        length /= LENGTH_BASE;
    }
    encoded.push(char::from(length as u8));
    encoded.push_str(text);
}

impl<'a> Iterator for LabelPairs<'a> {
    type Item = (&'a str, &'a str);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        Some((self.next_text()?, self.next_text()?))
    }
}

impl<'a> IntoIterator for &'a LabelSet {
    type Item = (&'a str, &'a str);
    type IntoIter = LabelPairs<'a>;

    fn into_iter(self) -> LabelPairs<'a> {
        self.iter()
    }
}

impl<N: AsRef<str>, V: AsRef<str>> FromIterator<(N, V)> for LabelSet {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> LabelSet {
        let mut pairs = Vec::from_iter(pairs);
        if pairs.is_empty() {
            return LabelSet::new();
        }
        pairs.sort_by(|a, b| a.0.as_ref().cmp(b.0.as_ref()));
        pairs.dedup_by(|later, kept| {
            let is_repeated = later.0.as_ref() == kept.0.as_ref();
            if is_repeated {
                std::mem::swap(later, kept);
            }
            is_repeated
        });

        let length = |(name, value): &(N, V)| name.as_ref().len() + value.as_ref().len() + 2;
        let mut encoded = String::with_capacity(pairs.iter().map(length).sum());
        for (name, value) in &pairs {
            push_text(&mut encoded, name.as_ref());
            push_text(&mut encoded, value.as_ref());
        }
        LabelSet(encoded.into())
    }
}

impl<N: AsRef<str>, V: AsRef<str>> Extend<(N, V)> for LabelSet {
    fn extend<I: IntoIterator<Item = (N, V)>>(&mut self, pairs: I) {
        let added = LabelSet::from_iter(pairs);
        *self = self.iter().chain(&added).collect();
    }
}

impl<const N: usize> From<[(&str, &str); N]> for LabelSet {
    fn from(pairs: [(&str, &str); N]) -> LabelSet {
        pairs.into_iter().collect()
    }
}

impl From<Labels> for LabelSet {
    fn from(labels: Labels) -> LabelSet {
        LabelSet::from(&labels)
    }
}

impl From<&Labels> for LabelSet {
    fn from(labels: &Labels) -> LabelSet {
        labels.iter().collect()
    }
}

impl From<LabelSet> for Labels {
    fn from(labels: LabelSet) -> Labels {
        labels.to_map()
    }
}

impl Ord for LabelSet {
    fn cmp(&self, other: &Self) -> Ordering {
        if Arc::ptr_eq(&self.0, &other.0) {
            return Ordering::Equal;
        }
        // The text that has the first different byte decides.
        let common = common_prefix(self.0.as_bytes(), other.0.as_bytes());
        let mut rest = self.iter();
        loop {
            let start = self.0.len() - rest.0.len();
            let text = rest.next_text();
            if text.is_none() || self.0.len() - rest.0.len() > common {
                return text.cmp(&LabelPairs(&other.0[start..]).next_text());
            }
        }
    }
}

impl PartialOrd for LabelSet {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Debug for LabelSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl Serialize for LabelSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap;

        // Binary formats need the length first.
        let mut map = serializer.serialize_map(Some(self.len()))?;
        for (name, value) in self {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

impl<'de> Deserialize<'de> for LabelSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        LabelSet::decode::<String, D>(deserializer)
    }
}

struct MapOf<V>(PhantomData<V>);

impl<'de, V: Deserialize<'de> + Into<Option<String>>> Visitor<'de> for MapOf<V> {
    type Value = LabelSet;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<LabelSet, A::Error> {
        let mut pairs = Vec::new();
        let mut size = 0;
        while let Some((name, value)) = map.next_entry::<String, V>()? {
            let pair = (name, value.into().unwrap_or_default());
            add_size(&mut size, &pair).map_err(de::Error::custom)?;
            pairs.push(pair);
        }
        Ok(LabelSet::from_iter(pairs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_any_length_are_kept() {
        for length in [0, 1, 63, 64, 65, 4095, 4096, 30_000] {
            let map = Labels::from([
                ("a".repeat(length), "é\0@".into()),
                ("b".into(), "x".repeat(length)),
            ]);
            let set = LabelSet::from(&map);
            assert_eq!(set.to_map(), map);

            let json = serde_json::to_string(&set).expect("JSON");
            assert_eq!(json, serde_json::to_string(&map).expect("JSON"));
            assert_eq!(serde_json::from_str::<LabelSet>(&json).expect("JSON"), set);
        }
    }

    #[test]
    fn changes_keep_names_sorted_and_distinct() {
        let mut set = LabelSet::from([("c", "1"), ("a", "2"), ("c", "3")]);
        assert_eq!(set.insert("b", "4"), None);
        assert_eq!(set.insert("a", "5").as_deref(), Some("2"));
        assert_eq!(set.remove("b").as_deref(), Some("4"));
        set.extend([("d", "6")]);
        assert_eq!(Vec::from_iter(&set), [("a", "5"), ("c", "3"), ("d", "6")]);
    }

    #[test]
    fn order_is_that_of_the_texts() {
        let long = "a".repeat(64);
        let texts = ["", "a", "aa", "b", "é", "è", &long[1..], &long].map(String::from);
        let mut maps = vec![Labels::new()];
        for name in &texts {
            for value in &texts {
                let pair = (name.clone(), value.clone());
                maps.extend([
                    [pair.clone()].into(),
                    [("a".into(), "aa".into()), pair].into(),
                ]);
            }
        }
        for a in &maps {
            for b in &maps {
                assert_eq!(LabelSet::from(a).cmp(&b.into()), a.cmp(b), "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn long_and_many_labels_are_refused() {
        for (count, length) in [(1, LabelSet::BYTES_MAX), (1_000, 1)] {
            let map = Labels::from_iter((0..count).map(|n| (n.to_string(), "x".repeat(length))));
            assert_eq!(LabelSet::checked(&map), Err(LabelsTooLarge));
            assert!(serde_json::from_value::<LabelSet>(serde_json::json!(map)).is_err());
        }
    }
}
