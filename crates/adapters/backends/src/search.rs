//! Reads the series that match a query from a store.

use crate::backend::{Error, Store, StoredSeries, step_micros};
use crate::candidates::{Candidates, Filter};
use peermon_api::archive::{ArchivedBucket, ArchivedSeries, ReadArchive};
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NODE_JOB};
use peermon_model::{Labels, Selector, labels_bytes};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Series in one response: ten for each node of the largest cluster.
const SERIES_MAX: usize = 20_000;
/// Buckets in one response, so that it fits in one frame of a peer connection.
const BUCKETS_MAX: usize = 300_000;
/// Candidates in one statement. ClickHouse limits statements to 256 KiB, and an ID has 19 digits.
const CANDIDATES_MAX: usize = 10_000;
/// The time for finding the series, which is less than the request's own limit.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(15);
/// The filters of one statement, which the database tries on every series.
const FILTERS_MAX: usize = 128;
const FILTERS_BYTES_MAX: usize = 64 << 10;

/// Returns the matching series that have samples in the query's range, sorted by key.
///
/// # Errors
///
/// Returns [`Error::Invalid`] if the result would be too large, or the search too slow.
pub async fn read(store: &dyn Store, query: &ReadArchive) -> Result<Vec<ArchivedSeries>, Error> {
    let deadline = Instant::now() + SEARCH_TIME_MAX;
    let mut candidates = Candidates {
        filters: filters(&query.selectors),
        targets: &query.targets,
        after: -1,
        limit: CANDIDATES_MAX,
    };
    let mut found = Vec::new();
    let mut room = BUCKETS_MAX;

    // Candidates are read in pages, so that only the result counts against the limits.
    loop {
        let page = store.series(&candidates).await?;
        let next = page.get(CANDIDATES_MAX - 1).map(|last| last.id);

        let selectors = query.selectors.clone();
        let matched = tokio::task::spawn_blocking(move || matching(page, &selectors, deadline))
            .await
            .map_err(|error| Error::Unavailable(error.to_string()))??;
        found.extend(with_buckets(store, query, matched, &mut room).await?);
        if found.len() > SERIES_MAX {
            return Err(Error::Invalid(format!(
                "more than {SERIES_MAX} series match; select fewer nodes or metrics"
            )));
        }

        let Some(after) = next else {
            found.sort_by(|a, b| a.key.cmp(&b.key));
            return Ok(found);
        };
        candidates.after = after;
    }
}

/// Returns filters that pass at least the series that `selectors` match.
fn filters(selectors: &[Selector]) -> Vec<Filter<'_>> {
    let mut filters = Vec::new();
    let mut bytes = 0;
    for selector in selectors {
        let labels = required_labels(selector);
        for prefix in selector.name_prefixes() {
            bytes += prefix.len() + labels_bytes(&labels);
            if filters.len() == FILTERS_MAX || bytes > FILTERS_BYTES_MAX {
                return vec![Filter::default()];
            }
            filters.push(Filter {
                prefix,
                is_whole_name: selector.possible_values(NAME_LABEL).is_some(),
                labels: labels.clone(),
            });
        }
    }
    filters
}

/// Returns the entries that the column `labels` has in every matching series.
fn required_labels(selector: &Selector) -> Labels {
    let matchers = selector.matchers().iter();
    let required =
        matchers.filter_map(|matcher| Some((matcher.label(), matcher.required_value()?)));
    required
        .filter(|pair| {
            !matches!(
                *pair,
                (NAME_LABEL | INSTANCE, _) | (JOB, NODE_JOB) | (_, "")
            )
        })
        // PostgreSQL cannot compare text that contains NUL.
        .filter(|(name, value)| !name.contains('\0') && !value.contains('\0'))
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

/// Returns the series that match, by ID and without buckets. Patterns can make this slow.
fn matching(
    page: Vec<StoredSeries>,
    selectors: &[Selector],
    deadline: Instant,
) -> Result<BTreeMap<i64, ArchivedSeries>, Error> {
    let mut matched = BTreeMap::new();
    for stored in page {
        for selector in selectors {
            if Instant::now() >= deadline {
                return Err(Error::Invalid(
                    "searching the external store took too long; name the metric or the nodes, or \
                     simplify the patterns"
                        .into(),
                ));
            }
            if selector.matches(&stored.key) {
                let series = ArchivedSeries {
                    key: stored.key,
                    unit: stored.unit,
                    kind: stored.kind,
                    buckets: Vec::new(),
                };
                matched.insert(stored.id, series);
                break;
            }
        }
    }
    Ok(matched)
}

/// Reads the buckets of `series`, subtracts their number from `room`, and omits empty series.
async fn with_buckets(
    store: &dyn Store,
    query: &ReadArchive,
    mut series: BTreeMap<i64, ArchivedSeries>,
    room: &mut usize,
) -> Result<Vec<ArchivedSeries>, Error> {
    if series.is_empty() {
        return Ok(Vec::new());
    }

    let ids: Vec<_> = series.keys().copied().collect();
    let buckets = store.buckets(&ids, query, *room + 1).await?;
    *room = room.checked_sub(buckets.len()).ok_or_else(|| {
        Error::Invalid(format!(
            "the result exceeds {BUCKETS_MAX} points; use a longer step"
        ))
    })?;

    let step = step_micros(query);
    for (id, bucket) in buckets {
        series
            .entry(id)
            .and_modify(|one| push(&mut one.buckets, bucket, step));
    }
    series.retain(|_, one| !one.buckets.is_empty());
    Ok(series.into_values().collect())
}

/// Keeps one bucket for each step, as the embedded store does: that of its finite samples, or
/// else of its infinite ones.
fn push(buckets: &mut Vec<ArchivedBucket>, bucket: ArchivedBucket, step_micros: i64) {
    let preference = |bucket: &ArchivedBucket| (bucket.last.is_finite(), !bucket.last.is_nan());
    match buckets.last_mut() {
        Some(last) if last.time.0 / step_micros == bucket.time.0 / step_micros => {
            if preference(&bucket) > preference(last) {
                *last = bucket;
            }
        }
        _ => buckets.push(bucket),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, SeriesKey, Unit};

    #[test]
    fn filter_has_only_labels_that_are_stored() {
        let text = r#"app.*{job="node",instance="n1",a="",b!="1",c=~"1.*",d="1"}"#;
        let expected = Filter {
            prefix: "app.",
            is_whole_name: false,
            labels: [("d".into(), "1".into())].into(),
        };
        assert_eq!(filters(&[text.parse().expect("a selector")]), [expected]);
    }

    #[test]
    fn matching_stops_at_the_deadline() {
        let series = StoredSeries {
            id: 0,
            key: SeriesKey::new("n1", "x"),
            unit: Unit::None,
            kind: Kind::Gauge,
        };
        assert!(matching(vec![series], &[Selector::all()], Instant::now()).is_err());
    }
}
