//! The traits that backends implement, and the parts that all stores share.

use async_trait::async_trait;
use peermon_api::JournalEvent;
use peermon_api::archive::{
    ArchivedBucket, ArchivedSeries, LogPage, ReadArchive, ReadArchivedEvents,
};
use peermon_model::{Kind, Selector, SeriesKey, Unit};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Series in one query: ten for each node of the largest cluster.
const SERIES_MAX: usize = 20_000;
/// Buckets in one response, so that it fits in one frame of a peer connection.
const BUCKETS_MAX: usize = 300_000;
/// Series IDs in one statement. ClickHouse limits statements to 256 KiB.
const IDS_MAX: usize = 5000;

/// A destination for samples and events.
#[async_trait]
pub trait Writer: Send + Sync {
    /// Writes a page. After [`Error::Unavailable`], the caller retries with the same data.
    async fn write(&self, page: &LogPage) -> Result<(), Error>;
}

/// A database. It creates its tables on first use, and writing data twice has no visible effect.
#[async_trait]
pub trait Store: Writer {
    /// Lists up to `limit` series whose target and metric name match the query.
    async fn series(&self, query: &ReadArchive, limit: usize) -> Result<Vec<StoredSeries>, Error>;

    /// Returns up to `limit` buckets of these series, with their IDs, oldest first.
    async fn buckets(
        &self,
        ids: &[i64],
        query: &ReadArchive,
        limit: usize,
    ) -> Result<Vec<(i64, ArchivedBucket)>, Error>;

    /// Returns the newest matching events, oldest first.
    async fn events(&self, query: &ReadArchivedEvents) -> Result<Vec<JournalEvent>, Error>;
}

/// The definition of a series in a store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredSeries {
    /// The target, metric and labels.
    pub key: SeriesKey,
    /// The base unit.
    pub unit: Unit,
    /// Gauge or counter.
    pub kind: Kind,
}

impl StoredSeries {
    /// Decodes the columns `node`, `metric`, `labels`, `unit` and `kind`.
    pub(crate) fn from_row(
        [target, metric, labels, unit, kind]: [String; 5],
    ) -> Result<Self, Error> {
        Ok(StoredSeries {
            key: SeriesKey {
                target,
                metric,
                labels: serde_json::from_str(&labels)?,
            },
            unit: serde_json::from_value(unit.into()).unwrap_or(Unit::None),
            kind: serde_json::from_value(kind.into()).unwrap_or(Kind::Gauge),
        })
    }
}

/// A failed operation. Messages never contain credentials.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operation may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// The data, query or URL will never be accepted.
    #[error("{0}")]
    Invalid(String),
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Error {
        Error::Unavailable(format!("unexpected data in the store: {error}"))
    }
}

/// Returns the matching series that have samples in the query's range, sorted by key.
///
/// # Errors
///
/// Returns [`Error::Invalid`] if the result would be too large.
pub async fn read(store: &dyn Store, query: &ReadArchive) -> Result<Vec<ArchivedSeries>, Error> {
    let stored = store.series(query, SERIES_MAX + 1).await?;
    if stored.len() > SERIES_MAX {
        return Err(Error::Invalid(format!(
            "more than {SERIES_MAX} series match; select fewer nodes or metrics"
        )));
    }
    let mut by_id = BTreeMap::new();
    for StoredSeries { key, unit, kind } in stored {
        if query
            .selectors
            .iter()
            .any(|selector| selector.matches(&key))
        {
            by_id.insert(
                id(&key),
                ArchivedSeries {
                    key,
                    unit,
                    kind,
                    buckets: Vec::new(),
                },
            );
        }
    }

    let ids: Vec<_> = by_id.keys().copied().collect();
    let mut remaining = BUCKETS_MAX;
    for ids in ids.chunks(IDS_MAX) {
        let buckets = store.buckets(ids, query, remaining + 1).await?;
        remaining = remaining.checked_sub(buckets.len()).ok_or_else(|| {
            Error::Invalid(format!(
                "the result exceeds {BUCKETS_MAX} points; use a longer step"
            ))
        })?;
        for (id, bucket) in buckets {
            by_id
                .entry(id)
                .and_modify(|series| series.buckets.push(bucket));
        }
    }

    let mut series: Vec<_> = by_id
        .into_values()
        .filter(|series| !series.buckets.is_empty())
        .collect();
    series.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(series)
}

/// Derives a non-negative row ID from the content, so that writers need no coordination.
pub(crate) fn id(value: &impl Serialize) -> i64 {
    let digest = ring::digest::digest(&ring::digest::SHA256, json(value).as_bytes());
    i64::from_le_bytes(*digest.as_ref().first_chunk().expect("32 bytes")) & i64::MAX
}

pub(crate) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("series and events serialise to JSON")
}

/// Converts a selector's name to a pattern for SQL's `LIKE`.
pub(crate) fn like_pattern(selector: &Selector) -> String {
    selector.name().replace('_', "\\_").replace('*', "%")
}

/// Returns the width of a bucket in microseconds.
pub(crate) fn step_micros(query: &ReadArchive) -> i64 {
    i64::try_from(query.step.as_micros())
        .unwrap_or(i64::MAX)
        .max(1)
}
