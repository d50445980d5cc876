//! The data of a segment: a sequence of compressed pages of series.
//!
//! Each page names its range of metrics, so that a query decompresses only the pages that it needs.
//! The node's name is not part of the data, so a segment cannot describe another node.

use super::Segment;
use crate::{SeriesData, SeriesFilter};
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use peermon_model::{Kind, LabelSet, Series, SeriesId, SeriesKey, Unit};
use peermon_timeseries::{Bucket, chunk};
use serde::{Deserialize, Serialize};
use std::io::{Read, Write};
use std::sync::Arc;

/// A page ends when it has this many bytes before compression.
const PAGE_BYTES: usize = 64 << 10;
/// Limits on what the data of another node can expand to. They are several times what an hour of
/// samples needs.
const PAGE_BYTES_MAX: u64 = 1 << 20;
const SEGMENT_BYTES_MAX: usize = 64 << 20;
const SERIES_BUCKETS_MAX: usize = 16_000;
const SEGMENT_BUCKETS_MAX: usize = 8_000_000;

#[derive(Serialize, Deserialize)]
struct Page<'a> {
    /// The lowest and the highest metric name.
    first: &'a str,
    last: &'a str,
    /// Entries, compressed with zlib.
    data: &'a [u8],
}

impl Page<'_> {
    fn may_match(&self, filter: &SeriesFilter) -> bool {
        let mut prefixes = filter.selectors.iter().flat_map(|s| s.name_prefixes());
        prefixes.any(|prefix| {
            prefix <= self.last && (self.first <= prefix || self.first.starts_with(prefix))
        })
    }
}

#[derive(Serialize, Deserialize)]
struct Entry<'a> {
    metric: &'a str,
    labels: LabelSet,
    unit: Unit,
    kind: Kind,
    chunk: &'a [u8],
}

/// Encodes the data of a [`Segment`].
#[derive(Debug, Default)]
pub struct SegmentWriter {
    data: Vec<u8>,
    omitted: u64,
    /// The entries of the current page, their number and their range of names.
    entries: Vec<u8>,
    count: u64,
    first: String,
    last: String,
}

impl SegmentWriter {
    /// Adds a series. Queries are fastest if series are added in the order of their names.
    pub fn push(&mut self, data: &SeriesData) {
        let key = &data.series.key;
        let entry = Entry {
            metric: &key.metric,
            labels: key.labels.clone(),
            unit: data.series.unit,
            kind: data.series.kind,
            chunk: &chunk::encode(&data.buckets),
        };
        let bytes = postcard::to_stdvec(&entry).expect("entries are serialisable");
        self.entries.extend(bytes);

        if self.count == 0 || key.metric < self.first {
            self.first.clone_from(&key.metric);
        }
        if self.count == 0 || key.metric > self.last {
            self.last.clone_from(&key.metric);
        }
        self.count += 1;
        if self.entries.len() >= PAGE_BYTES {
            self.end_page();
        }
    }

    /// Returns the data, and the number of series that did not fit in [`Segment::BYTES_MAX`].
    pub fn finish(mut self) -> (Vec<u8>, u64) {
        if self.count > 0 {
            self.end_page();
        }
        (self.data, self.omitted)
    }

    fn end_page(&mut self) {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::new(2));
        let compressed = encoder
            .write_all(&self.entries)
            .and_then(|()| encoder.finish());
        let page = Page {
            first: &self.first,
            last: &self.last,
            data: &compressed.expect("a vector accepts all writes"),
        };
        let bytes = postcard::to_stdvec(&page).expect("pages are serialisable");
        if self.data.len() + bytes.len() <= Segment::BYTES_MAX {
            self.data.extend(bytes);
        } else {
            self.omitted += self.count;
        }
        self.entries.clear();
        self.count = 0;
    }
}

/// Visits the series that match `filter` in a segment of the node `name`.
///
/// Returns `None` if it stopped early because the data is malformed or expands too much.
pub fn decode_segment(
    mut data: &[u8],
    name: &str,
    filter: &SeriesFilter,
    mut visit: impl FnMut(SeriesData),
) -> Option<()> {
    let mut bytes_left = SEGMENT_BYTES_MAX;
    let mut buckets_left = SEGMENT_BUCKETS_MAX;
    let mut entries = Vec::new();
    while !data.is_empty() {
        let (page, next_page) = postcard::take_from_bytes::<Page<'_>>(data).ok()?;
        data = next_page;
        if !page.may_match(filter) {
            continue;
        }
        entries.clear();
        let mut decoder = ZlibDecoder::new(page.data).take(PAGE_BYTES_MAX);
        decoder.read_to_end(&mut entries).ok()?;
        bytes_left = bytes_left.checked_sub(entries.len().max(PAGE_BYTES))?;

        let mut rest = entries.as_slice();
        while !rest.is_empty() {
            let (entry, next_entry) = postcard::take_from_bytes::<Entry<'_>>(rest).ok()?;
            rest = next_entry;
            if let Some(series) = entry.series(name, filter) {
                let buckets = entry.buckets()?;
                buckets_left = buckets_left.checked_sub(buckets.len())?;
                visit(SeriesData { series, buckets });
            }
        }
    }
    Some(())
}

impl Entry<'_> {
    fn series(&self, name: &str, filter: &SeriesFilter) -> Option<Arc<Series>> {
        let mut key = SeriesKey::new(name, self.metric);
        key.labels = self.labels.clone();
        filter.matches(&key).then(|| {
            Arc::new(Series {
                id: SeriesId(0),
                key,
                unit: self.unit,
                kind: self.kind,
                producer: None,
            })
        })
    }

    fn buckets(&self) -> Option<Vec<Bucket>> {
        let mut buckets = Vec::new();
        chunk::decode(self.chunk, |bucket| {
            if buckets.len() <= SERIES_BUCKETS_MAX {
                buckets.push(bucket);
            }
        })?;
        (buckets.len() <= SERIES_BUCKETS_MAX).then_some(buckets)
    }
}
