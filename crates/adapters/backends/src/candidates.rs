//! The part of a query that a database evaluates.

use peermon_model::{Labels, Timestamp};
use std::collections::BTreeSet;
use std::ops::Range;

/// One page of the series that may match a query.
#[derive(Debug)]
pub struct Candidates<'a> {
    /// A series must pass one of these.
    pub filters: Vec<Filter<'a>>,
    /// The names of the targets. Empty means all.
    pub targets: &'a [String],
    /// A store may leave out the series that have no samples in this period.
    pub times: Range<Timestamp>,
    /// The page has only greater IDs.
    pub after: i64,
    /// The most rows in the page.
    pub limit: usize,
}

/// The part of a selector that every database can evaluate. The default passes all series.
#[derive(Debug, Default, PartialEq)]
pub struct Filter<'a> {
    /// The start of the metric name.
    pub prefix: &'a str,
    /// Whether `prefix` is the whole name.
    pub is_whole_name: bool,
    /// Labels that the series must have.
    pub labels: Labels,
}

/// Some rows of the table `points`.
#[derive(Debug)]
pub struct Points {
    /// The series. There is at least one.
    pub ids: Vec<i64>,
    /// The names of their metrics.
    pub metrics: BTreeSet<String>,
    /// The times of the samples.
    pub times: Range<Timestamp>,
    /// The most samples or buckets in the result.
    pub limit: usize,
}
