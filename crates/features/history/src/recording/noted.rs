//! Remembers which series the holdings have indexed lately, so that their further samples cost one lookup by ID.

use peermon_model::names::JOB;
use peermon_model::{IdMap, Point, SeriesKey, Timestamp};
use std::collections::hash_map::Entry;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU64;
use std::time::Duration;

/// How often the labels of a series that keeps coming are noted again, and at most those of the host's series.
pub(super) const LABELS_INTERVAL: Duration = Duration::from_mins(5);

/// The series that have had a sample in the current period of [`LABELS_INTERVAL`].
#[derive(Default)]
pub(super) struct Noted {
    own_name: String,
    until: Timestamp,
    /// The hash of each series' instance and job, or `None` if the instance is this node.
    targets: IdMap<Option<NonZeroU64>>,
    hasher: RandomState,
}

/// The points of a batch that an index must see.
pub(super) struct News<'a> {
    /// The end of the period.
    pub(super) until: Timestamp,
    /// The first point of each series in the period.
    pub(super) first: Vec<&'a Point>,
    /// Of the points about other instances: the first ones, the end markers, and at least one for each instance and job.
    pub(super) of_others: Vec<&'a Point>,
}

impl Noted {
    /// Notes a batch that comes at `now` to the node `own_name`.
    pub(super) fn sift<'a>(
        &mut self,
        batch: &'a [Point],
        own_name: &str,
        now: Timestamp,
    ) -> News<'a> {
        self.expire(now);
        if self.targets.is_empty() || self.own_name != own_name {
            self.targets.clear();
            self.own_name = own_name.into();
            self.until = now + LABELS_INTERVAL;
        }

        let mut news = News {
            until: self.until,
            first: Vec::new(),
            of_others: Vec::new(),
        };
        let mut previous = None;
        for point in batch {
            let key = &point.series.key;
            let (target, is_first) = match self.targets.entry(point.series.id) {
                Entry::Occupied(known) => (*known.get(), false),
                Entry::Vacant(new) => {
                    news.first.push(point);
                    let target = (key.target != own_name).then(|| target_hash(&self.hasher, key));
                    (*new.insert(target), true)
                }
            };
            if target.is_some() && (is_first || target != previous || point.is_end()) {
                news.of_others.push(point);
            }
            previous = target;
        }
        news
    }

    /// Frees the memory if the period is over, or the clock was set back to before it.
    pub(super) fn expire(&mut self, now: Timestamp) {
        if now > self.until || now + LABELS_INTERVAL < self.until {
            self.targets = IdMap::default();
        }
    }
}

fn target_hash(hasher: &RandomState, key: &SeriesKey) -> NonZeroU64 {
    NonZeroU64::MIN | hasher.hash_one((&key.target, key.label(JOB)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, Series, SeriesId, Unit};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    const NAMES: [&str; 3] = ["a", "b", "c"];

    fn point(id: usize, is_end: bool) -> Point {
        let series = Arc::new(Series {
            id: SeriesId(id as u64),
            has_own_time: false,
            unit: Unit::None,
            kind: Kind::Gauge,
            key: SeriesKey::new(NAMES[id % 3], format!("m{id}")).with_label(JOB, NAMES[id % 2]),
            producer: None,
        });
        let end = Point::end(series, Timestamp(0));
        Point {
            value: if is_end { end.value } else { 1.0 },
            ..end
        }
    }

    fn target(point: &Point) -> (&str, &str) {
        (&point.series.key.target, point.series.key.label(JOB))
    }

    #[test]
    fn known_scrape_gives_one_point() {
        let batch = [0, 6, 12].map(|id| point(id, false));
        let mut noted = Noted::default();
        assert_eq!(noted.sift(&batch, "b", Timestamp(0)).first.len(), 3);

        let news = noted.sift(&batch, "b", Timestamp::from_millis(15_000));
        assert_eq!((news.first.len(), news.of_others.len()), (0, 1));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn index_misses_no_series_target_or_end(
            steps in vec((-100_000..200_000_i64, 0..10_usize, vec((0..18_usize, any::<bool>()), 0..12)), 1..20),
        ) {
            let mut noted = Noted::default();
            let mut now = Timestamp(1 << 40);
            let mut labelled = BTreeMap::new();
            let mut listed = BTreeSet::new();
            for (millis, name, points) in steps {
                now.0 += millis * 1000;
                let name = NAMES[name / 9];
                let batch = Vec::from_iter(points.iter().map(|&(id, is_end)| point(id, is_end)));
                let news = noted.sift(&batch, name, now);
                labelled.extend(news.first.iter().map(|point| (point.series.id, news.until)));
                listed.extend(news.of_others.iter().map(|point| point.series.id));

                prop_assert!(news.until <= now + LABELS_INTERVAL);
                prop_assert!(batch.iter().all(|point| labelled[&point.series.id] >= now));
                let others = Vec::from_iter(batch.iter().filter(|point| point.series.key.target != name));
                prop_assert!(others.iter().all(|point| listed.contains(&point.series.id)));
                let [expected, found] = [others, news.of_others].map(|points| {
                    let ends = points.iter().filter(|point| point.is_end()).count();
                    (ends, BTreeSet::from_iter(points.into_iter().map(target)))
                });
                prop_assert_eq!(expected, found);
            }
        }
    }
}
