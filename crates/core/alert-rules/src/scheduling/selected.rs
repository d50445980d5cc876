//! Tells the samples that a rule may select from the many that none does.

use peermon_model::names::NAME_LABEL;
use peermon_model::{IdMap, Point, Selector, SeriesId};
use std::collections::{BTreeMap, BTreeSet};

/// The words of [`SelectedNames::lacking`], which are enough for a million series. Only lost end markers or scattered
/// IDs fill them, and they are then cleared.
const WORDS_MAX: usize = 16 << 10;

/// The metric names that rules can select.
#[derive(Debug, Default)]
pub(super) struct SelectedNames {
    /// The names, indexed by length, so that most lookups need no string comparison.
    exact: BTreeMap<usize, BTreeSet<String>>,
    /// The selectors whose metric names cannot be listed, such as `{__name__=~"node_.*"}`.
    others: Vec<Selector>,
    /// A bit for each series that has another name. Those of a scrape have consecutive IDs, and so share a few words.
    lacking: IdMap<u64>,
}

impl SelectedNames {
    pub(super) fn add(&mut self, selector: Selector) {
        self.lacking.clear();
        let Some(names) = selector.possible_values(NAME_LABEL) else {
            return self.others.push(selector);
        };
        for name in names {
            self.exact
                .entry(name.len())
                .or_default()
                .insert(name.clone());
        }
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.exact
            .get(&name.len())
            .is_some_and(|names| names.contains(name))
            || self.others.iter().any(|one| one.matches_name(name))
    }

    /// Returns whether [`SelectedNames::check`] has refused an earlier sample of the series, without reading its name.
    #[inline]
    pub(super) fn is_known_to_lack(&self, point: &Point) -> bool {
        let (word, bit) = place(point.series.id);
        !point.is_end() && self.lacking.get(&word).is_some_and(|bits| bits & bit != 0)
    }

    /// Returns whether the name of a sample is selected. If not, remembers its series until that ends.
    pub(super) fn check(&mut self, point: &Point) -> bool {
        if self.contains(&point.series.key.metric) {
            return true;
        }
        if self.lacking.len() >= WORDS_MAX {
            self.lacking.clear();
        }
        let (word, bit) = place(point.series.id);
        let bits = self.lacking.entry(word).or_default();
        *bits = if point.is_end() {
            *bits & !bit
        } else {
            *bits | bit
        };
        if *bits == 0 {
            self.lacking.remove(&word);
        }
        false
    }
}

#[inline]
fn place(SeriesId(id): SeriesId) -> (SeriesId, u64) {
    let width = u64::from(u64::BITS);
    (SeriesId(id / width), 1 << (id % width))
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, Series, SeriesKey, Timestamp, Unit};
    use std::sync::Arc;

    fn sample(id: u64, name: &str) -> Point {
        let series = Series {
            id: SeriesId(id),
            key: SeriesKey::new("n1", name),
            unit: Unit::None,
            kind: Kind::Gauge,
            has_own_time: false,
            producer: None,
        };
        Point {
            series: Arc::new(series),
            time: Timestamp(0),
            value: 1.0,
        }
    }

    #[test]
    fn other_series_is_remembered_until_it_ends_or_is_selected() {
        let mut names = SelectedNames::default();
        names.add(Selector::named("a"));
        let [a, b] = [sample(1, "a"), sample(2, "b")];
        assert!(names.check(&a) && !names.check(&b));
        assert!(!names.is_known_to_lack(&a) && names.is_known_to_lack(&b));

        let end = Point::end(Arc::clone(&b.series), b.time);
        assert!(!names.is_known_to_lack(&end) && !names.check(&end));
        assert!(names.lacking.is_empty());

        names.check(&b);
        names.add(Selector::named("b"));
        assert!(!names.is_known_to_lack(&b) && names.check(&b));
    }
}
