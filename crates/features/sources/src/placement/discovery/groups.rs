//! A list of targets, which is limited by what it expands to.

use super::Group;
use crate::definition::scrape_config::{TARGETS_MAX, or_default};
use peermon_model::limits::at_most;
use peermon_model::{LabelSet, LabelsTooLarge};
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;
use std::marker::PhantomData;

/// The memory of a list's targets, each of which gets a copy of the labels of its group.
pub(crate) const EXPANDED_BYTES_MAX: usize = 32 << 20;
/// The memory of a target without its address and those labels, and that of a group.
const TARGET_BYTES: usize = 600;
const GROUP_BYTES: usize = 200;
/// An address is in the list, in both sets of labels, in two URLs and in the host.
const ADDRESS_COPIES: usize = 6;

/// Groups whose targets are within [`TARGETS_MAX`] and [`EXPANDED_BYTES_MAX`].
#[derive(Default)]
pub(crate) struct Groups {
    list: Vec<Group>,
    targets: usize,
    bytes: usize,
}

/// Why groups cannot be added.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum TooLarge {
    #[error("a scrape job can have {TARGETS_MAX} targets; divide it")]
    Targets,
    #[error("the targets and their labels need more than {} MiB; divide the job", EXPANDED_BYTES_MAX >> 20)]
    Memory,
    #[error(transparent)]
    Labels(#[from] LabelsTooLarge),
}

/// The contents of a file or a response.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub(super) struct Answer(#[serde(deserialize_with = "decode::<Entry, _>")] Vec<Group>);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Entry {
    #[serde(deserialize_with = "or_default")]
    targets: Addresses,
    #[serde(deserialize_with = "or_default")]
    labels: NullableLabels,
}

#[derive(Default, Deserialize)]
#[serde(transparent)]
struct Addresses(#[serde(deserialize_with = "addresses")] Vec<String>);

#[derive(Default, Deserialize)]
#[serde(transparent)]
struct NullableLabels(
    #[serde(deserialize_with = "LabelSet::decode::<Option<String>, _>")] LabelSet,
);

impl Groups {
    /// Adds all `groups`, or none.
    pub(crate) fn extend(
        &mut self,
        groups: impl IntoIterator<Item = Group>,
    ) -> Result<(), TooLarge> {
        let mut added = Vec::new();
        let mut targets = self.targets;
        let mut bytes = self.bytes;
        for group in groups {
            LabelSet::check(&group.labels)?;
            targets += group.targets.len();
            bytes += group.expanded_bytes();
            if targets > TARGETS_MAX {
                return Err(TooLarge::Targets);
            }
            if bytes > EXPANDED_BYTES_MAX {
                return Err(TooLarge::Memory);
            }
            added.push(group);
        }
        self.list.append(&mut added);
        self.targets = targets;
        self.bytes = bytes;
        Ok(())
    }

    pub(super) fn origins(&self) -> impl Iterator<Item = &str> {
        self.list.iter().map(|group| group.origin.as_str())
    }

    pub(crate) fn into_vec(self) -> Vec<Group> {
        self.list
    }
}

impl Group {
    /// Estimates the memory of the group and of the targets that every node makes of it.
    pub(super) fn expanded_bytes(&self) -> usize {
        let labels = self.labels.memory_bytes();
        let target = |address: &String| TARGET_BYTES + ADDRESS_COPIES * address.len() + 2 * labels;
        GROUP_BYTES + self.origin.len() + labels + self.targets.iter().map(target).sum::<usize>()
    }
}

impl Answer {
    /// Returns the groups, with the `label` that names their `origin`.
    pub(super) fn into_groups(self, label: &str, origin: &str) -> impl Iterator<Item = Group> {
        self.0.into_iter().map(move |mut group| {
            group.labels.insert(label, origin);
            group.origin = origin.into();
            group
        })
    }
}

impl From<Entry> for Group {
    fn from(entry: Entry) -> Group {
        Group {
            targets: entry.targets.0,
            labels: entry.labels.0,
            ..Group::default()
        }
    }
}

pub(super) fn addresses<'de, D: Deserializer<'de>>(decoder: D) -> Result<Vec<String>, D::Error> {
    at_most::<TARGETS_MAX, _, D>(decoder)
}

/// Decodes groups that are written as `T`, and stops at the first that [`Groups`] refuses.
pub(super) fn decode<'de, T: Deserialize<'de> + Into<Group>, D: Deserializer<'de>>(
    decoder: D,
) -> Result<Vec<Group>, D::Error> {
    decoder.deserialize_seq(ListOf::<T>(PhantomData))
}

struct ListOf<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de> + Into<Group>> Visitor<'de> for ListOf<T> {
    type Value = Vec<Group>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of groups")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<Vec<Group>, A::Error> {
        let mut groups = Groups::default();
        while let Some(entry) = entries.next_element::<T>()? {
            groups.extend([entry.into()]).map_err(de::Error::custom)?;
        }
        Ok(groups.list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn list_is_limited_by_what_it_expands_to() {
        for (groups, targets, label_bytes, is_valid) in [
            (1, TARGETS_MAX, 200, true),
            (1, TARGETS_MAX + 1, 0, false),
            (3, TARGETS_MAX / 2, 0, false),
            (1, 3_000, 10_000, false),
            (1, 1, 100_000, false),
        ] {
            let labels = json!({"a": "x".repeat(label_bytes)});
            let list = json!(vec![
                json!({"targets": vec!["db:1"; targets], "labels": labels});
                groups
            ]);
            assert_eq!(Answer::deserialize(&list).is_ok(), is_valid);
            assert_eq!(decode::<Group, _>(&list).is_ok(), is_valid);
        }
        let empty = std::iter::repeat_n(Group::default(), 1_000_000);
        assert_eq!(Groups::default().extend(empty), Err(TooLarge::Memory));
    }

    #[test]
    fn yaml_may_have_numbers_and_nulls() {
        let text = "- targets:\n  labels: {a: 1, b: }\n- targets: ['db:1']\n  labels:";
        let Answer(groups) = peermon_yaml::from_str(text).unwrap();
        assert_eq!(groups[0].labels, [("a", "1"), ("b", "")].into());
        assert_eq!(groups[1].targets, ["db:1"]);
    }
}
