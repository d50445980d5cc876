//! Encodes a page.

use super::section::{
    DataTable, Entry, KeyTable, RECORD_BYTES, Record, SECTION_SERIES_MAX, SeriesType, pack,
};
use super::{Author, Block, Header, Page, digest, metric_of};
use peermon_log::{Content, Level, Number, PageInfo};
use peermon_timeseries::{Bucket, LOOKBACK, chunk};
use std::collections::HashMap;

/// A section ends at one of these sizes. A query for one series reads a whole section of each page.
const KEY_BYTES: usize = 4 << 10;
const DATA_BYTES: usize = 16 << 10;
/// Queries rarely read the smallest pages, which consist mostly of keys and must compress well.
const SMALL_PAGE_KEY_BYTES: usize = 32 << 10;
/// A series with such pauses can need more than the usual lookback.
const SLOW_PAUSE: i64 = LOOKBACK / 3;
/// The columns whose encoding is remembered. A page has about two for each collector or target.
const CACHED_COLUMNS_MAX: usize = 32;

/// Takes series in the order of their keys, or records.
pub(crate) struct PageWriter {
    info: PageInfo,
    /// The end of the body that the caller has not taken yet.
    output: Vec<u8>,
    hash: digest::Context,
    directory: Vec<u8>,
    section: OpenSection,
    encoded_columns: HashMap<Vec<i64>, Vec<u8>>,
}

#[derive(Default)]
struct OpenSection {
    keys: KeyTable,
    key_bytes: Vec<u8>,
    first_metric: Vec<u8>,
    last_key: Vec<u8>,
    has_slow_series: bool,
    data: DataTable,
    column_indices: HashMap<Vec<u8>, u16>,
    columns: Vec<u8>,
    /// The chunks of values, or the records.
    chunks: Vec<u8>,
    last_rows: Rows,
}

/// The times and numbers of a series, and the indices of their columns in the section.
#[derive(Default)]
struct Rows {
    times: Vec<i64>,
    numbers: Vec<Number>,
    columns: (u16, u16),
}

impl PageWriter {
    /// Starts a page. The times and sizes in `info` are ignored.
    pub(crate) fn new(info: PageInfo) -> PageWriter {
        PageWriter {
            info: PageInfo {
                first: i64::MAX,
                last: i64::MIN,
                rows: 0,
                bytes: 0,
                ..info
            },
            output: Vec::new(),
            hash: digest::start(),
            directory: Vec::new(),
            section: OpenSection::default(),
            encoded_columns: HashMap::new(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.info.rows == 0
    }

    /// Adds a series. `numbers` has the number of each of the `buckets`.
    pub(crate) fn add_series(
        &mut self,
        key: &[u8],
        series_type: &SeriesType,
        buckets: &[Bucket],
        numbers: &[Number],
    ) {
        if buckets.is_empty() {
            return;
        }
        for bucket in buckets {
            self.note_time(bucket.first_time, bucket.time);
        }
        // Series that are sampled together have the columns of the one before.
        let times = buckets.iter().map(|bucket| bucket.time);
        let last = &self.section.last_rows;
        if !times.clone().eq(last.times.iter().copied()) || numbers != last.numbers {
            let indices = numbers
                .iter()
                .map(|n| self.info.numbers.index_of(*n) as i64);
            let indices = indices.collect();
            self.section.last_rows = Rows {
                columns: (self.column(times.clone().collect()), self.column(indices)),
                times: times.collect(),
                numbers: numbers.into(),
            };
        }
        let (times, numbers) = self.section.last_rows.columns;

        let section = &mut self.section;
        section.add_key(key, series_type);
        section.has_slow_series |= is_slow(buckets);
        let chunk = chunk::encode(buckets);
        section.data.times.push(times);
        section.data.numbers.push(numbers);
        section.data.chunk_lengths.push(chunk.len() as u32);
        section.chunks.extend(chunk);

        let key_bytes_max = match self.info.level {
            Level::Live | Level::Saved => SMALL_PAGE_KEY_BYTES,
            _ => KEY_BYTES,
        };
        if section.key_bytes.len() >= key_bytes_max
            || section.chunks.len() >= DATA_BYTES
            || section.columns.len() >= DATA_BYTES
            || section.data.times.len() >= SECTION_SERIES_MAX
        {
            self.end_section();
        }
    }

    pub(crate) fn add_record(&mut self, record: &Record) {
        self.note_time(record.time.as_millis(), record.time.as_millis());
        let index = self.info.numbers.index_of(record.number) as u64;
        let start = (index, record.time.0, record.json.len());
        let chunks = &mut self.section.chunks;
        postcard::to_io(&start, &mut *chunks).expect("a vector accepts all writes");
        chunks.extend(&record.json);
        if chunks.len() >= RECORD_BYTES {
            self.end_section();
        }
    }

    /// Returns the finished sections that have not been taken yet.
    pub(crate) fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Returns the header and the rest of the body.
    pub(crate) fn finish(mut self, author: &Author) -> (Header, Vec<u8>) {
        self.end_section();
        let directory = std::mem::take(&mut self.directory);
        let directory = self.write(&directory);
        let header = Header {
            author: author.id,
            name: author.name.clone(),
            info: self.info,
            directory,
            digest: digest::finish(self.hash),
        };
        (header, self.output)
    }

    /// Returns the page, unless it is empty. No output may have been taken.
    pub(crate) fn finish_in_memory(self, author: &Author) -> Option<Page> {
        (!self.is_empty()).then(|| {
            let (header, body) = self.finish(author);
            let signed = header.sign(&*author.keys);
            Page::in_memory(header, &body, &signed)
        })
    }

    fn note_time(&mut self, first: i64, last: i64) {
        self.info.first = self.info.first.min(first);
        self.info.last = self.info.last.max(last);
        self.info.rows += 1;
    }

    /// Adds a column to the section unless it is there, and returns its index.
    fn column(&mut self, values: Vec<i64>) -> u16 {
        if self.encoded_columns.len() > CACHED_COLUMNS_MAX {
            self.encoded_columns.clear();
        }
        let encoded = self.encoded_columns.entry(values);
        let encoded = encoded.or_insert_with_key(|values| chunk::encode_integers(values));

        let section = &mut self.section;
        if let Some(index) = section.column_indices.get(encoded) {
            return *index;
        }
        let index = section.data.column_lengths.len() as u16;
        section.data.column_lengths.push(encoded.len() as u32);
        section.columns.extend(&*encoded);
        section.column_indices.insert(encoded.clone(), index);
        index
    }

    fn end_section(&mut self) {
        let section = std::mem::take(&mut self.section);
        if section.chunks.is_empty() {
            return;
        }
        let (keys, data) = if self.info.content == Content::Samples {
            let keys = postcard::to_stdvec(&section.keys).expect("tables are serialisable");
            let data = postcard::to_stdvec(&section.data).expect("tables are serialisable");
            let keys = [keys, section.key_bytes].concat();
            let data = [data, section.columns, section.chunks].concat();
            // Queries read many large pages, whose chunks are compressed already.
            let saving_min = match self.info.level >= Level::Block {
                true => (keys.len() + data.len()) / 5,
                false => 0,
            };
            (pack(&keys, saving_min), pack(&data, saving_min))
        } else {
            (Vec::new(), pack(&section.chunks, 0))
        };
        let entry = Entry {
            first: &section.first_metric,
            last: metric_of(&section.last_key),
            has_slow_series: section.has_slow_series,
            keys: self.write(&keys),
            data: self.write(&data),
        };
        postcard::to_io(&entry, &mut self.directory).expect("a vector accepts all writes");
    }

    fn write(&mut self, block: &[u8]) -> Block {
        self.hash.update(block);
        self.output.extend(block);
        self.info.bytes += block.len() as u64;
        Block::of(block)
    }
}

impl OpenSection {
    fn add_key(&mut self, key: &[u8], series_type: &SeriesType) {
        if self.last_key.is_empty() {
            self.first_metric = metric_of(key).into();
        }
        let pairs = key.iter().zip(&self.last_key);
        let shared = pairs.take_while(|(a, b)| a == b).count();
        self.keys.shared_lengths.push(shared as u32);
        self.keys.rest_lengths.push((key.len() - shared) as u32);
        self.key_bytes.extend(&key[shared..]);
        key.clone_into(&mut self.last_key);

        let types = &mut self.keys.types;
        let index = types.iter().rposition(|known| known == series_type);
        let index = index.unwrap_or_else(|| {
            types.push(series_type.clone());
            types.len() - 1
        });
        self.keys.type_indices.push(index as u16);
    }
}

/// Returns whether the samples can be those of a series that is rarely measured.
fn is_slow(buckets: &[Bucket]) -> bool {
    let has_pause = |pair: &[Bucket]| pair[1].first_time.saturating_sub(pair[0].time) >= SLOW_PAUSE;
    let samples: u64 = buckets.iter().map(|bucket| bucket.count).sum();
    samples <= 2 || buckets.windows(2).any(has_pause)
}

impl std::fmt::Debug for PageWriter {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "PageWriter({:?})", self.info)
    }
}
