//! Reads the series that match a query from a store.

use crate::backend::{Error, Store, StoredSeries, micros};
use crate::candidates::{Candidates, Filter, Points};
use peermon_api::archive::{
    ArchivedBucket, ArchivedSeries, KeyPart, ListArchivedKeys, ListArchivedTargets, ReadArchive,
    RecorderId, Reduction,
};
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NODE_JOB};
use peermon_model::{Labels, Matcher, Selector, SeriesKey, Timestamp, float, labels_bytes};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;
use std::time::{Duration, Instant};

/// The size of a response, so that it fits in one message between peers. The caller divides a larger read.
const RESPONSE_BYTES_MAX: usize = 15 << 20;
/// What each series counts besides its key, for the memory that decoding it takes.
const SERIES_BYTES: usize = 256;
const SAMPLE_BYTES: usize = size_of::<(Timestamp, f64)>();
/// A recorder and its type's marker in a message.
const RECORDER_BYTES: usize = size_of::<RecorderId>() + 1;
/// Targets in one list, which fit in a message too.
const TARGETS_MAX: usize = 200_000;
/// Keys in one list, which fit in a message too.
const KEYS_MAX: usize = 50_000;
/// A little less than the interval from which the query engine extends the lookback of a series.
const RARE_INTERVAL: Duration = Duration::from_mins(4);
/// The samples from the lookback that a series keeps. They give its last value and its interval.
const EARLIER_SAMPLES: usize = 3;
/// Candidates in one statement. ClickHouse limits statements to 256 KiB, and an ID has 19 digits.
const CANDIDATES_MAX: usize = 10_000;
/// The time for finding the series, which is less than the request's own limit.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(15);
/// The filters of one statement, which the database tries on every series.
const FILTERS_MAX: usize = 128;
const FILTERS_BYTES_MAX: usize = 64 << 10;
/// The names of the targets in one statement. A longer list is checked here.
const TARGETS_BYTES_MAX: usize = 128 << 10;

/// Series by their IDs.
type Matched = HashMap<i64, ArchivedSeries>;

/// Returns the matching series that have samples in the query's range, sorted by key.
///
/// # Errors
///
/// Returns [`Error::Invalid`] if the result would be too large, or the search too slow.
pub async fn read(store: &dyn Store, query: &ReadArchive) -> Result<Vec<ArchivedSeries>, Error> {
    let deadline = Instant::now() + SEARCH_TIME_MAX;
    let mut candidates = Candidates {
        filters: filters(&query.selectors),
        targets: fitting_targets(&query.targets),
        times: lookback_start(query)..query.to,
        after: -1,
        limit: CANDIDATES_MAX,
    };
    let mut found = Vec::new();
    let mut room = Room(RESPONSE_BYTES_MAX);

    // Candidates are read in pages, so that only the result counts against the limits.
    loop {
        let page = store.series(&candidates).await?;
        let next = page.get(CANDIDATES_MAX - 1).map(|last| last.id);

        let wanted = query.clone();
        let mut matched = tokio::task::spawn_blocking(move || matching(page, &wanted, deadline))
            .await
            .map_err(|error| Error::Unavailable(error.to_string()))??;
        if let Reduction::Buckets(width) = query.reduction {
            add_buckets(store, query, width, &mut matched, &mut room).await?;
        } else {
            add_samples(
                store,
                query.from..query.to,
                query.reduction,
                &mut matched,
                &mut room,
            )
            .await?;
            reread_rare_series(store, query, &mut matched, &mut room).await?;
        }
        for series in matched.into_values() {
            if !series.samples.is_empty() || !series.buckets.is_empty() {
                room.take(SERIES_BYTES + series.key.memory_bytes())?;
                found.push(series);
            }
        }

        let Some(after) = next else {
            found.sort_by(|a, b| a.key.cmp(&b.key));
            return Ok(found);
        };
        candidates.after = after;
    }
}

/// Lists at least the targets that have matching series in the query's range.
///
/// # Errors
///
/// Returns [`Error::Invalid`] if there are too many.
pub async fn list_targets(
    store: &dyn Store,
    query: &ListArchivedTargets,
) -> Result<Vec<String>, Error> {
    let candidates = Candidates {
        filters: filters(&query.selectors),
        targets: &[],
        times: query.from..query.to,
        after: -1,
        limit: TARGETS_MAX + 1,
    };
    let targets = store.distinct(&[KeyPart::Instance], &candidates).await?;
    if targets.len() > TARGETS_MAX {
        return Err(Error::Invalid(format!(
            "more than {TARGETS_MAX} instances match; name the job or the instances"
        )));
    }
    Ok(targets.into_iter().flatten().collect())
}

/// Lists the wanted parts of the keys of the matching series.
///
/// # Errors
///
/// Returns [`Error::Invalid`] if there are too many.
pub async fn list_keys(
    store: &dyn Store,
    query: &ListArchivedKeys,
) -> Result<Vec<SeriesKey>, Error> {
    let filters = filters(std::slice::from_ref(&query.selector));
    // The parts that only the database's filters need are not fetched, which makes many rows one.
    let undecided = query
        .selector
        .filtered(|matcher| !filters.iter().all(|filter| decides(filter, matcher)));
    let mut parts = query.parts.clone();
    parts.extend(
        undecided
            .matchers()
            .iter()
            .map(|matcher| KeyPart::of(matcher.label())),
    );
    if parts.is_empty() {
        return Ok(Vec::new());
    }
    let parts = Vec::from_iter(parts);

    let targets = query
        .selector
        .possible_values(INSTANCE)
        .into_iter()
        .flatten();
    let targets = Vec::from_iter(targets.cloned());
    let candidates = Candidates {
        filters,
        targets: fitting_targets(&targets),
        times: query.from..query.to,
        after: -1,
        limit: KEYS_MAX + 1,
    };
    let rows = store.distinct(&parts, &candidates).await?;
    if rows.len() > KEYS_MAX {
        return Err(Error::Invalid(format!(
            "more than {KEYS_MAX} series match; name a metric"
        )));
    }

    let listing = tokio::task::spawn_blocking(move || matching_keys(rows, &parts, &undecided));
    listing
        .await
        .map_err(|error| Error::Unavailable(error.to_string()))?
}

/// Returns whether every series that passes `filter` also passes `matcher`.
fn decides(filter: &Filter<'_>, matcher: &Matcher) -> bool {
    match (matcher.label(), matcher.required_value()) {
        (_, None) => false,
        (NAME_LABEL, Some(name)) => filter.is_whole_name && filter.prefix == name,
        (label, Some(value)) => filter
            .labels
            .get(label)
            .is_some_and(|required| required == value),
    }
}

/// Converts rows of [`Store::distinct`] to keys, and returns those that match.
fn matching_keys(
    rows: Vec<Vec<String>>,
    parts: &[KeyPart],
    selector: &Selector,
) -> Result<Vec<SeriesKey>, Error> {
    let deadline = Instant::now() + SEARCH_TIME_MAX;
    let mut room = Room(RESPONSE_BYTES_MAX);
    let mut keys = Vec::new();
    for row in rows {
        let mut key = SeriesKey::new("", "");
        for (part, text) in parts.iter().zip(row) {
            match part {
                KeyPart::Instance => key.target = text,
                KeyPart::Metric => key.metric = text,
                KeyPart::Labels => key.labels = serde_json::from_str(&text)?,
            }
        }
        check_deadline(deadline)?;
        if selector.matches(&key) {
            room.take(key.memory_bytes())?;
            keys.push(key);
        }
    }
    Ok(keys)
}

/// Returns `targets` if they fit in a statement, and otherwise an empty list, which selects all targets.
fn fitting_targets(targets: &[String]) -> &[String] {
    let bytes: usize = targets.iter().map(|name| name.len() + "'', ".len()).sum();
    if bytes <= TARGETS_BYTES_MAX {
        targets
    } else {
        &[]
    }
}

fn check_deadline(deadline: Instant) -> Result<(), Error> {
    if Instant::now() < deadline {
        return Ok(());
    }
    Err(Error::Invalid(
        "searching the external store took too long; name the metric or the nodes, or simplify the patterns".into(),
    ))
}

/// The bytes that a response can still take.
struct Room(usize);

impl Room {
    fn take(&mut self, bytes: usize) -> Result<(), Error> {
        self.0 = self.0.checked_sub(bytes).ok_or_else(|| {
            Error::Invalid(
                "the external store has too many samples for this query; select fewer series or a shorter range".into(),
            )
        })?;
        Ok(())
    }
}

fn lookback_start(query: &ReadArchive) -> Timestamp {
    (query.from - query.lookback).max(Timestamp(0))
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

/// Returns the series that match, without samples. Patterns can make this slow.
fn matching(
    page: Vec<StoredSeries>,
    query: &ReadArchive,
    deadline: Instant,
) -> Result<Matched, Error> {
    let targets: HashSet<_> = query.targets.iter().collect();
    let mut matched = Matched::new();
    for stored in page {
        let has_target = targets.is_empty() || targets.contains(&stored.key.target);
        if !has_target || !query.shard.contains(&stored.key) {
            continue;
        }
        for selector in &query.selectors {
            check_deadline(deadline)?;
            if selector.matches(&stored.key) {
                let series = ArchivedSeries {
                    key: stored.key,
                    unit: stored.unit,
                    kind: stored.kind,
                    samples: Vec::new(),
                    buckets: Vec::new(),
                    recorders: Vec::new(),
                };
                matched.insert(stored.id, series);
                break;
            }
        }
    }
    Ok(matched)
}

/// Describes the rows of `series`, unless there can be none. The limit is one more than `fitting`, to detect an excess.
fn points(series: &Matched, times: Range<Timestamp>, fitting: usize) -> Option<Points> {
    let metrics = BTreeSet::from_iter(series.values().map(|one| &one.key.metric));
    (!series.is_empty() && !times.is_empty()).then(|| Points {
        ids: series.keys().copied().collect(),
        metrics: metrics.into_iter().cloned().collect(),
        times,
        limit: fitting + 1,
    })
}

async fn add_samples(
    store: &dyn Store,
    times: Range<Timestamp>,
    reduction: Reduction,
    series: &mut Matched,
    room: &mut Room,
) -> Result<(), Error> {
    let Some(points) = points(series, times, room.0 / SAMPLE_BYTES) else {
        return Ok(());
    };
    let mut lists = Vec::from_iter(series.keys().map(|id| (*id, Vec::new())));
    lists.sort_unstable_by_key(|(id, _)| *id);
    let mut count = 0;
    let mut current = 0;
    let mut add = |id, time, value, recorder| {
        count += 1;
        // Most samples belong to the same series as the one before.
        if lists[current].0 != id {
            match lists.binary_search_by_key(&id, |(id, _)| *id) {
                Ok(index) => current = index,
                Err(_) => return,
            }
        }
        lists[current].1.push((time, value, recorder));
    };
    store.samples(&points, reduction, &mut add).await?;
    room.take(count * SAMPLE_BYTES)?;

    // A last value cannot be mistaken for a counter reset, so its recorder does not matter.
    let needs_recorders = !matches!(reduction, Reduction::Latest { .. });
    for (id, mut rows) in lists {
        rows.sort_by_key(|(time, _, recorder)| (*time, *recorder));
        rows.dedup_by_key(|(time, ..)| *time);
        let one = series
            .get_mut(&id)
            .expect("the lists are those of the series");
        one.samples = rows
            .iter()
            .map(|(time, value, _)| (*time, *value))
            .collect();
        one.recorders.clear();

        let recorders = rows.iter().map(|(.., recorder)| *recorder);
        if needs_recorders && recorders.clone().min() != recorders.clone().max() {
            room.take(rows.len() * RECORDER_BYTES)?;
            one.recorders = recorders.collect();
        }
    }
    Ok(())
}

/// Reads the series that may be rarely measured again, without a reduction and with the lookback. How long their
/// samples stay valid depends on their real interval.
async fn reread_rare_series(
    store: &dyn Store,
    query: &ReadArchive,
    series: &mut Matched,
    room: &mut Room,
) -> Result<(), Error> {
    if query.lookback.is_zero() {
        return Ok(());
    }
    let mut sparse: Matched = series
        .extract_if(|_, one| may_be_rare(&one.samples))
        .collect();
    add_samples(
        store,
        lookback_start(query)..query.to,
        Reduction::None,
        &mut sparse,
        room,
    )
    .await?;

    for (id, mut one) in sparse {
        let earlier = one.samples.partition_point(|(time, _)| *time < query.from);
        let last = one.samples[..earlier].last();
        let has_ended = last.is_some_and(|(_, value)| float::is_stale(*value));
        let kept = if has_ended { 0 } else { EARLIER_SAMPLES };
        let dropped = earlier.saturating_sub(kept);
        one.samples.drain(..dropped);
        one.recorders.drain(..dropped.min(one.recorders.len()));
        series.insert(id, one);
    }
    Ok(())
}

/// Returns false if most of the intervals between the samples are short.
fn may_be_rare(samples: &[(Timestamp, f64)]) -> bool {
    let intervals = samples.windows(2).map(|pair| pair[1].0.since(pair[0].0));
    let long = intervals
        .clone()
        .filter(|interval| *interval >= RARE_INTERVAL);
    2 * long.count() >= intervals.len()
}

async fn add_buckets(
    store: &dyn Store,
    query: &ReadArchive,
    width: Duration,
    series: &mut Matched,
    room: &mut Room,
) -> Result<(), Error> {
    let bytes = size_of::<ArchivedBucket>();
    let Some(points) = points(series, query.from..query.to, room.0 / bytes) else {
        return Ok(());
    };
    let buckets = store.buckets(&points, width).await?;
    room.take(buckets.len() * bytes)?;

    for (id, bucket) in buckets {
        series
            .entry(id)
            .and_modify(|one| push(&mut one.buckets, bucket, micros(width)));
    }
    Ok(())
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
    use peermon_model::{Kind, Unit};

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
        let query = ReadArchive {
            selectors: vec![Selector::all()],
            ..ReadArchive::default()
        };
        assert!(matching(vec![series], &query, Instant::now()).is_err());
    }
}
