//! The traits that backends implement, and the parts that all stores share.

use crate::candidates::{Candidates, Points};
use async_trait::async_trait;
use peermon_api::JournalEvent;
use peermon_api::archive::{
    ArchivedBucket, KeyPart, LogPage, ReadArchivedEvents, RecorderId, Reduction,
};
use peermon_model::escaping::Collision;
use peermon_model::{Kind, SeriesKey, Timestamp, Unit, float};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// With [`Reduction::Latest`], a store returns the last sample of each period of this length.
pub(crate) const LATEST_PERIOD: Duration = Duration::from_mins(2);

/// Receives the ID of a series, and the time, value and recorder of a sample or an end marker.
pub type SampleVisitor<'a> = dyn FnMut(i64, Timestamp, f64, RecorderId) + Send + 'a;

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
    /// Returns the size of page that it writes best, in bytes of memory.
    fn write_bytes(&self) -> usize;

    /// Lists a page of series in the order of their IDs, which may repeat.
    async fn series(&self, candidates: &Candidates<'_>) -> Result<Vec<StoredSeries>, Error>;

    /// Lists each combination of these parts that a series has, in the order of `parts`. Labels are given as JSON.
    async fn distinct(
        &self,
        parts: &[KeyPart],
        candidates: &Candidates<'_>,
    ) -> Result<Vec<Vec<String>>, Error>;

    /// Visits at least the samples that `reduction` needs, in any order. One that was written twice can come twice.
    async fn samples(
        &self,
        points: &Points,
        reduction: Reduction,
        visit: &mut SampleVisitor<'_>,
    ) -> Result<(), Error>;

    /// Returns buckets with the IDs of their series, oldest first. Each period of `width` has separate buckets for its
    /// finite, infinite and NaN samples.
    async fn buckets(
        &self,
        points: &Points,
        width: Duration,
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

/// Returns the column of the table `series` that has this part of a key.
pub(crate) fn column(part: KeyPart) -> &'static str {
    match part {
        KeyPart::Instance => "node",
        KeyPart::Metric => "metric",
        KeyPart::Labels => "labels",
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

/// Converts a period to microseconds. The result is positive, so that SQL can divide by it.
pub(crate) fn micros(period: Duration) -> i64 {
    i64::try_from(period.as_micros()).unwrap_or(i64::MAX).max(1)
}
