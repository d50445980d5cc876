//! Finds an alert's series in the result of a query.

use crate::evaluation::observation::Element;
use peermon_model::LabelSet;
use std::cell::Cell;
use std::collections::BTreeMap;

/// The maximum number of label sets that all calls of [`Lookup::related`] on one query result scan in total. Without a
/// limit, the cost could be the number of alerts times the number of series.
const COMPARISONS_MAX: usize = 200_000;

/// The series of one result, by the labels that identify an alert.
pub(crate) struct Lookup<'a> {
    elements: BTreeMap<LabelSet, &'a Element>,
    comparisons_left: Cell<usize>,
}

impl<'a> Lookup<'a> {
    pub(crate) fn new(
        elements: impl Iterator<Item = &'a Element>,
        identify: impl Fn(&Element) -> LabelSet,
    ) -> Self {
        Lookup {
            elements: elements.map(|e| (identify(e), e)).collect(),
            comparisons_left: Cell::new(COMPARISONS_MAX),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&LabelSet, &'a Element)> {
        self.elements
            .iter()
            .map(|(labels, element)| (labels, *element))
    }

    pub(super) fn get(&self, labels: &LabelSet) -> Option<&'a Element> {
        self.elements.get(labels).copied()
    }

    /// Finds the series with exactly `labels`, or else with a subset or superset of them. An alert's labels can differ
    /// from those of its operand: `a > on (job) b` drops labels of `a`, and `group_left` can add labels.
    pub(crate) fn related(&self, labels: &LabelSet) -> Option<&LabelSet> {
        if let Some((same, _)) = self.elements.get_key_value(labels) {
            return Some(same);
        }
        let left = self.comparisons_left.get();
        self.comparisons_left
            .set(left.saturating_sub(self.elements.len()));
        let mut candidates = self.elements.keys().take(left);
        candidates.find(|other| includes(labels, other) || includes(other, labels))
    }
}

fn includes(all: &LabelSet, some: &LabelSet) -> bool {
    some.iter()
        .all(|(name, value)| all.get(name) == Some(value))
}
