//! The traits that backends implement, and the parts that all stores share.

use crate::candidates::Candidates;
use async_trait::async_trait;
use peermon_api::JournalEvent;
use peermon_api::archive::{ArchivedBucket, LogPage, ReadArchive, ReadArchivedEvents};
use peermon_model::escaping::Collision;
use peermon_model::{Kind, SeriesKey, Timestamp, Unit, float};
use serde::Serialize;
use std::collections::BTreeSet;

/// A destination for samples and events.
#[async_trait]
pub trait Writer: Send + Sync {
    /// Writes a page. After [`Error::Unavailable`], the caller retries with the same data.
    async fn write(&self, page: &LogPage) -> Result<WriteReport, Error>;
}

/// What did not arrive unchanged in a write that must not be retried.
#[derive(Debug, Default)]
pub struct WriteReport {
    /// The samples that the destination refused.
    pub rejection: Option<Rejection>,
    /// The names that could not have their usual escaped form.
    pub collisions: BTreeSet<Collision>,
}

/// Samples that a destination refused.
#[derive(Debug)]
pub struct Rejection {
    /// Their number.
    pub samples: u64,
    /// The reason for some of them.
    pub reason: String,
}

/// What a [`Store`] may do with its account.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// It only runs queries. They fail until a writer has created the tables.
    ReadOnly,
    /// It creates its tables on first use.
    ReadWrite,
}

/// A database. Writing data twice has no visible effect.
#[async_trait]
pub trait Store: Writer {
    /// Lists a page of series in the order of their IDs, which may repeat.
    async fn series(&self, candidates: &Candidates<'_>) -> Result<Vec<StoredSeries>, Error>;

    /// Returns up to `limit` buckets of these series, with their IDs, oldest first. A step has
    /// separate buckets for its finite, infinite and NaN samples.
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
#[derive(Clone, Debug)]
pub struct StoredSeries {
    /// The ID that its samples refer to.
    pub id: i64,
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
        id: i64,
        [target, metric, labels, unit, kind]: [String; 5],
    ) -> Result<Self, Error> {
        Ok(StoredSeries {
            id,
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

/// Derives a non-negative row ID from the content, so that writers need no coordination.
pub(crate) fn id(value: &impl Serialize) -> i64 {
    let digest = ring::digest::digest(&ring::digest::SHA256, json(value).as_bytes());
    i64::from_le_bytes(*digest.as_ref().first_chunk().expect("32 bytes")) & i64::MAX
}

pub(crate) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("series and events serialise to JSON")
}

/// Returns the value for a nullable column. A marker is NULL, which SQL's aggregates ignore.
pub(crate) fn nullable(value: f64) -> Option<f64> {
    (!float::is_stale(value)).then_some(value)
}

/// Returns the bucket that marks the end of a series.
pub(crate) fn end_bucket(time: Timestamp) -> ArchivedBucket {
    ArchivedBucket {
        time,
        last: float::STALE,
        min: float::STALE,
        max: float::STALE,
        sum: float::STALE,
        count: 0,
    }
}

/// Returns the width of a bucket in microseconds.
pub(crate) fn step_micros(query: &ReadArchive) -> i64 {
    i64::try_from(query.step.as_micros())
        .unwrap_or(i64::MAX)
        .max(1)
}
