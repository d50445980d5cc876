//! Encodes a page.

use super::frames::{Expectations, FrameWriter, Targets};
use super::header::LIST_BYTES_MAX;
use super::key::{LabelIndex, stem_of};
use super::section::{
    BLOCK_TIMELINES_MAX, DataEntry, DataTable, Directory, INDEXED_SECTIONS_MIN, KeyEntry, KeyTable,
    RECORD_BYTES, Record, SeriesType, pack,
};
use super::{Author, Block, Header, Page, Place, SECTION_SERIES_MAX, checksum, digest};
use foldhash::fast::RandomState;
use peermon_page_log::{Content, Encoding, Level, ListInfo, Number, Numbers, PageInfo, Tier};
use peermon_timeseries::frame::Forecast;
use peermon_timeseries::{Bucket, LOOKBACK, chunk};
use std::collections::HashMap;
use std::sync::Arc;

/// A section ends at one of these sizes. A query for one series reads a whole section of each page.
const KEY_BYTES: usize = 4 << 10;
const DATA_BYTES: usize = 16 << 10;
const TIMELINE_BYTES: usize = 4 << 10;
/// Queries rarely read the smallest pages, which must compress well.
const LIST_KEY_BYTES: usize = 32 << 10;
/// A series with such pauses can need more than the usual lookback.
const SLOW_PAUSE: i64 = LOOKBACK / 3;
/// The memory of the timelines that a writer can recognise: those of an hour of 3,000 targets.
const KNOWN_BYTES_MAX: usize = 4 << 20;
const KNOWN_ENTRY_BYTES: usize = 80;
/// A rollup takes as much space as this many samples, for the series of hosts.
pub(crate) const ROLLUP_SAMPLES: usize = 6;
/// The usual size of a compressed key and its row in the tables.
const KEY_BYTES_USUAL: usize = 8;

/// Takes series in the order of their keys, or records.
pub(crate) struct PageWriter {
    info: PageInfo,
    output: Output,
    keys: KeyWriter,
    section: Chunks,
    has_slow_series: bool,
    /// The [`DataEntry`] of each finished section.
    entries: Vec<u8>,
    /// The list of series, and the entries of its sections.
    listed: Option<(KeyList, Vec<u8>)>,
    /// The shapes of the list's series, if their values are in frames.
    shapes: Option<Block>,
    timelines: Timelines,
    sizes: Sizes,
}

/// What [`Encoding::Chunks`] needs to know of the series so far.
#[derive(Default)]
struct Sizes {
    longest: usize,
    bytes: usize,
    bytes_as_minutes: usize,
}

/// The samples or rollups of one series, and the number of each.
#[derive(Debug, Default)]
pub(crate) struct Rows {
    pub(crate) buckets: Vec<Bucket>,
    pub(crate) numbers: Vec<Number>,
}

/// The encoded keys with which several small pages begin, and what their frames expect.
#[derive(Clone, Debug)]
pub(crate) struct KeyList {
    info: ListInfo,
    bytes: Arc<[u8]>,
    directory: Block,
    /// For each block of keys.
    expectations: Arc<[Expectations]>,
}

/// A segment that is being written.
struct Output {
    /// The end that the caller has not taken yet.
    pending: Vec<u8>,
    bytes: u64,
    hash: digest::Context,
}

#[derive(Default)]
struct KeyWriter {
    /// The open block.
    table: KeyTable,
    bytes: Vec<u8>,
    first_stem: Vec<u8>,
    last_key: Vec<u8>,
    /// The [`KeyEntry`] of each finished block, and its number of keys.
    entries: Vec<u8>,
    counts: Vec<u16>,
    labels: LabelIndex,
}

/// An open block of values, timelines or records.
#[derive(Default)]
struct Chunks {
    table: DataTable,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct Timelines {
    open: Chunks,
    blocks: Vec<Block>,
    /// The index of each timeline, by the differences between its rows.
    known: HashMap<Vec<u8>, u32, RandomState>,
    known_bytes: usize,
    differences: Vec<u8>,
    /// The times and numbers of the previous series, and their index. The next one usually has the same.
    last_times: Vec<i64>,
    last_numbers: Vec<Number>,
    last_index: u32,
}

impl Rows {
    pub(crate) fn clear(&mut self) {
        self.buckets.clear();
        self.numbers.clear();
    }

    pub(crate) fn push(&mut self, number: Number, bucket: Bucket) {
        self.numbers.push(number);
        self.buckets.push(bucket);
    }
}

impl KeyList {
    /// Encodes as many of the ascending keys as fit. `number` makes the list differ from earlier ones
    /// with the same keys, which a holder may no longer have. The forecasts count from `origin`.
    pub(crate) fn new<'a>(
        series: impl Iterator<Item = (&'a [u8], SeriesType, Forecast)>,
        number: Number,
        origin: i64,
    ) -> KeyList {
        let mut output = Output::new();
        let mut keys = KeyWriter::default();
        let mut targets = Targets::default();
        let mut expectations = Vec::new();
        let mut blocks = Vec::new();
        let mut series = series.peekable();
        let index_bytes = |keys: &KeyWriter| keys.entries.len() + keys.labels.0.serialized_size();
        while series.peek().is_some()
            && output.bytes + (index_bytes(&keys) as u64) < LIST_BYTES_MAX / 4
        {
            let mut expected = Expectations::new(origin);
            while !keys.is_full(LIST_KEY_BYTES)
                && let Some((key, series_type, forecast)) = series.next()
            {
                keys.add(key, &series_type);
                expected.push(key, forecast, &mut targets);
            }
            keys.end_block(&mut output, 0);
            append(&output.write(&expected.encode()), &mut blocks);
            expectations.push(expected);
        }
        let directory = keys.directory(&mut output);
        let directory = output.write(&encode(&(directory, number, blocks.as_slice()), &[]));
        KeyList {
            info: ListInfo {
                bytes: output.bytes as u32,
                digest: digest::finish(output.hash),
            },
            bytes: output.pending.into(),
            directory,
            expectations: expectations.into(),
        }
    }

    pub(crate) fn key_count(&self) -> usize {
        let blocks = self.expectations.iter();
        blocks.map(|block| block.forecasts.len()).sum()
    }
}

impl PageWriter {
    /// Starts a page. The times, sizes and encoding in `info` are ignored.
    pub(crate) fn new(info: PageInfo) -> PageWriter {
        PageWriter {
            info: PageInfo {
                first: i64::MAX,
                last: i64::MIN,
                rows: 0,
                encoding: None,
                ..info
            },
            output: Output::new(),
            keys: KeyWriter::default(),
            section: Chunks::default(),
            has_slow_series: false,
            entries: Vec::new(),
            listed: None,
            shapes: None,
            timelines: Timelines::default(),
            sizes: Sizes::default(),
        }
    }

    /// Starts a page for [`PageWriter::finish_in_memory`] with the series of a list. `read` sets the
    /// rows of the one at a position. It uses frames if `info` has that encoding.
    pub(crate) fn with_list(
        info: PageInfo,
        list: &KeyList,
        mut read: impl FnMut(usize, &mut Rows),
    ) -> PageWriter {
        let mut frames = info.has_frames().then(FrameWriter::default);
        let mut writer = PageWriter::new(info);
        let mut rows = Rows::default();
        let mut position = 0;
        for (block, expected) in list.expectations.iter().enumerate() {
            let count = expected.forecasts.len();
            for end in 1..=count {
                read(position, &mut rows);
                position += 1;
                let Some(frames) = &mut frames else {
                    writer.add_rows(&rows);
                    if end == count || writer.section.bytes.len() >= DATA_BYTES {
                        writer.end_data(block, end);
                    }
                    continue;
                };
                frames.add(expected, end - 1, writer.add_timeline(&rows), &rows.buckets);
                if (end == count || frames.is_full())
                    && let Some((bytes, series)) = frames.end_section()
                {
                    let data = writer.output.write(&bytes);
                    writer.add_entry(block, end - series..end, data);
                }
            }
        }
        if let Some(frames) = frames {
            writer.shapes = Some(writer.output.write(&frames.finish()));
            writer.info.encoding = Some(Encoding::Frames);
        }
        writer.info.list = Some(list.info);
        writer.listed = Some((list.clone(), std::mem::take(&mut writer.entries)));
        writer
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.info.rows == 0
    }

    /// Adds a series with its key.
    pub(crate) fn add_series(&mut self, key: &[u8], series_type: &SeriesType, rows: &Rows) {
        if rows.buckets.is_empty() {
            return;
        }
        self.keys.add(key, series_type);
        self.add_rows(rows);
        if self.keys.is_full(KEY_BYTES) || self.section.bytes.len() >= DATA_BYTES {
            self.end_section();
        }
    }

    pub(crate) fn add_record(&mut self, record: &Record) {
        self.note_time(record.time.as_millis(), record.time.as_millis());
        let index = self.info.numbers.index_of(record.number) as u64;
        append(
            &(index, record.time.0, record.json.len()),
            &mut self.section.bytes,
        );
        self.section.bytes.extend(&record.json);
        if self.section.bytes.len() >= RECORD_BYTES {
            self.end_section();
        }
    }

    /// Returns the finished blocks that have not been taken yet.
    pub(crate) fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output.pending)
    }

    /// Returns the header and the rest of the body.
    pub(crate) fn finish(mut self, author: &Author) -> (Header, Vec<u8>) {
        self.end_section();
        self.end_timelines();
        let mut timelines = Vec::new();
        self.timelines
            .blocks
            .iter()
            .for_each(|block| append(block, &mut timelines));
        let directory = Directory {
            data: &self.entries,
            listed: self
                .listed
                .as_ref()
                .map(|(list, entries)| (list.directory, entries.as_slice())),
            timelines: &timelines,
            ..self.keys.directory(&mut self.output)
        };
        let mut directory = encode(&directory, &[]);
        if let Some(shapes) = &self.shapes {
            append(shapes, &mut directory);
        }
        let directory = self.output.write(&directory);
        if (self.info.content, self.info.level) == (Content::Samples, Level::Block) {
            self.info.encoding = Some(self.sizes.encoding());
        }
        self.info.bytes = self.info.list_bytes() + self.output.bytes;
        let header = Header {
            author: author.id,
            name: author.name.clone(),
            info: self.info,
            directory,
            digest: digest::finish(self.output.hash),
        };
        (header, self.output.pending)
    }

    /// Returns the page, unless it is empty. No output may have been taken.
    pub(crate) fn finish_in_memory(self, author: &Author) -> Option<Page> {
        (!self.is_empty()).then(|| {
            let list = self
                .listed
                .as_ref()
                .map(|(list, _)| Arc::clone(&list.bytes));
            let (header, rest) = self.finish(author);
            let signed = header.sign(&*author.keys);
            Page::in_memory(
                header,
                Place::Memory(list.unwrap_or_default()),
                &rest,
                &signed,
            )
        })
    }

    fn add_rows(&mut self, rows: &Rows) {
        let timeline = self.add_timeline(rows);
        let Chunks { table, bytes } = &mut self.section;
        let start = bytes.len();
        if !rows.buckets.is_empty() {
            chunk::append(&rows.buckets, bytes);
        }
        table.timelines.push(timeline);
        table.chunk_lengths.push((bytes.len() - start) as u32);
        if self.info.level == Level::Block {
            self.sizes.add(&rows.buckets, bytes.len() - start);
        }
    }

    /// Takes the times and numbers of a series, and returns the index of their timeline.
    fn add_timeline(&mut self, rows: &Rows) -> u32 {
        if rows.buckets.is_empty() {
            return 0;
        }
        for bucket in &rows.buckets {
            self.note_time(bucket.first_time, bucket.time);
        }
        self.has_slow_series |= is_slow(&rows.buckets);
        let timeline = self.timelines.add(rows, &self.info.numbers);
        if self.timelines.is_full() {
            self.end_timelines();
        }
        timeline
    }

    /// Makes the page end no earlier than the Unix millisecond `last`.
    pub(crate) fn extend_to(&mut self, last: i64) {
        self.info.first = self.info.first.min(last);
        self.info.last = self.info.last.max(last);
    }

    fn note_time(&mut self, first: i64, last: i64) {
        self.info.first = self.info.first.min(first);
        self.info.last = self.info.last.max(last);
        self.info.rows += 1;
    }

    fn end_section(&mut self) {
        let saving_min = self.saving_min(self.section.bytes.len());
        self.end_data(self.keys.counts.len(), self.keys.table.lengths.len());
        self.keys.end_block(&mut self.output, saving_min);
    }

    /// Writes the open section, whose series precede the position `end` in a block of keys.
    fn end_data(&mut self, keys: usize, end: usize) {
        let section = std::mem::take(&mut self.section);
        if let Some(block) = self.write_chunks(&section) {
            self.add_entry(keys, end - section.table.timelines.len()..end, block);
        }
    }

    fn add_entry(&mut self, keys: usize, series: std::ops::Range<usize>, block: Block) {
        let entry = DataEntry {
            keys: keys as u32,
            series: series.start as u16..series.end as u16,
            has_slow_series: std::mem::take(&mut self.has_slow_series),
            block,
        };
        append(&entry, &mut self.entries);
    }

    fn end_timelines(&mut self) {
        let open = std::mem::take(&mut self.timelines.open);
        let block = self.write_chunks(&open);
        self.timelines.blocks.extend(block);
    }

    fn write_chunks(&mut self, Chunks { table, bytes }: &Chunks) -> Option<Block> {
        let packed = match self.info.content {
            _ if bytes.is_empty() => return None,
            Content::Samples => pack(&encode(table, bytes), self.saving_min(bytes.len())),
            _ => pack(bytes, 0),
        };
        Some(self.output.write(&packed))
    }

    /// Queries read many large pages, whose chunks are compressed already.
    fn saving_min(&self, chunk_bytes: usize) -> usize {
        match self.info.level >= Level::Block {
            true => chunk_bytes / 5,
            false => 0,
        }
    }
}

impl Sizes {
    fn add(&mut self, samples: &[Bucket], chunk_bytes: usize) {
        self.longest = self.longest.max(samples.len());
        self.bytes += KEY_BYTES_USUAL + chunk_bytes;
        self.bytes_as_minutes +=
            KEY_BYTES_USUAL + chunk_bytes * cost_as_minutes(samples) / samples.len().max(1);
    }

    fn encoding(&self) -> Encoding {
        Encoding::Chunks {
            longest: self.longest as u32,
            rollup_percent: (100 * self.bytes_as_minutes / self.bytes.max(1)) as u8,
        }
    }
}

impl Output {
    fn new() -> Output {
        Output {
            pending: Vec::new(),
            bytes: 0,
            hash: digest::start(),
        }
    }

    fn write(&mut self, data: &[u8]) -> Block {
        let start = self.bytes as u32;
        self.hash.update(data);
        self.pending.extend(data);
        self.bytes += data.len() as u64;
        Block {
            start,
            bytes: data.len() as u32,
            checksum: checksum(data),
        }
    }
}

impl KeyWriter {
    fn add(&mut self, key: &[u8], series_type: &SeriesType) {
        if self.last_key.is_empty() {
            self.first_stem = stem_of(key).into();
        }
        let start = key
            .iter()
            .zip(&self.last_key)
            .take_while(|(a, b)| a == b)
            .count();
        let ends = key[start..]
            .iter()
            .rev()
            .zip(self.last_key[start..].iter().rev());
        let end = ends.take_while(|(a, b)| a == b).count();
        let rest = &key[start..key.len() - end];
        self.table
            .lengths
            .push([start, rest.len(), end].map(|n| n as u32));
        self.bytes.extend(rest);
        self.labels.insert(self.counts.len() as u32, key);
        key.clone_into(&mut self.last_key);

        let types = &mut self.table.types;
        let index = types.iter().rposition(|known| known == series_type);
        let index = index.unwrap_or_else(|| {
            types.push(series_type.clone());
            types.len() - 1
        });
        self.table.type_indices.push(index as u16);
    }

    fn is_full(&self, bytes_max: usize) -> bool {
        self.bytes.len() >= bytes_max || self.table.lengths.len() >= SECTION_SERIES_MAX
    }

    fn end_block(&mut self, output: &mut Output, saving_min: usize) {
        let table = std::mem::take(&mut self.table);
        if table.lengths.is_empty() {
            return;
        }
        let entry = KeyEntry {
            first: &self.first_stem,
            last: stem_of(&self.last_key),
            block: output.write(&pack(&encode(&table, &self.bytes), saving_min)),
        };
        append(&entry, &mut self.entries);
        self.counts.push(table.lengths.len() as u16);
        self.bytes.clear();
        self.last_key.clear();
    }

    /// Writes the index of labels, and returns the directory of the finished blocks.
    fn directory(&self, output: &mut Output) -> Directory<'_> {
        let labels = (self.counts.len() >= INDEXED_SECTIONS_MIN).then(|| {
            let mut bytes = Vec::new();
            self.labels
                .0
                .serialize_into(&mut bytes)
                .expect("a vector accepts all writes");
            output.write(&bytes)
        });
        Directory {
            keys: &self.entries,
            labels,
            ..Directory::default()
        }
    }
}

impl Timelines {
    /// Returns the index of the timeline of `rows`, and adds it unless the page has it.
    fn add(&mut self, rows: &Rows, numbers: &Numbers) -> u32 {
        let times = rows.buckets.iter().map(|bucket| bucket.time);
        if rows.numbers != self.last_numbers || !times.clone().eq(self.last_times.iter().copied()) {
            self.last_index = self.find_or_add(rows, numbers);
            self.last_numbers.clone_from(&rows.numbers);
            self.last_times.clear();
            self.last_times.extend(times);
        }
        self.last_index
    }

    fn find_or_add(&mut self, rows: &Rows, numbers: &Numbers) -> u32 {
        let times = rows.buckets.iter().map(|bucket| bucket.time);
        let indices = rows
            .numbers
            .iter()
            .map(|number| numbers.index_of(*number) as i64);
        self.differences.clear();
        let mut previous = (0, 0);
        for row in times.clone().zip(indices.clone()) {
            append(
                &(row.0.wrapping_sub(previous.0), row.1 - previous.1),
                &mut self.differences,
            );
            previous = row;
        }
        if let Some(index) = self.known.get(&self.differences) {
            return *index;
        }

        let lengths = &mut self.open.table.chunk_lengths;
        let index = (self.blocks.len() * BLOCK_TIMELINES_MAX + lengths.len() / 2) as u32;
        for column in [Vec::from_iter(times), Vec::from_iter(indices)] {
            let encoded = chunk::encode_integers(&column);
            lengths.push(encoded.len() as u32);
            self.open.bytes.extend(encoded);
        }
        if self.known_bytes > KNOWN_BYTES_MAX {
            self.known.clear();
            self.known_bytes = 0;
        }
        self.known_bytes += KNOWN_ENTRY_BYTES + self.differences.len();
        self.known.insert(self.differences.clone(), index);
        index
    }

    fn is_full(&self) -> bool {
        self.open.bytes.len() >= TIMELINE_BYTES
            || self.open.table.chunk_lengths.len() == 2 * BLOCK_TIMELINES_MAX
    }
}

fn append(value: &impl serde::Serialize, output: &mut Vec<u8>) {
    postcard::to_extend(value, output).expect("a vector accepts all writes");
}

/// Returns the encoded `table`, followed by `rest`.
fn encode(table: &impl serde::Serialize, rest: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(2 * rest.len());
    append(table, &mut bytes);
    bytes.extend(rest);
    bytes
}

/// Returns whether rollups of minutes take less space than these samples.
pub(crate) fn is_smaller_as_minutes(samples: &[Bucket]) -> bool {
    cost_as_minutes(samples) < samples.len()
}

/// Estimates the size of a series in a page of [`Level::Minutes`], as a number of samples.
fn cost_as_minutes(samples: &[Bucket]) -> usize {
    let minute = |sample: &Bucket| sample.time.div_euclid(Tier::Minute.width());
    let minutes = samples.chunk_by(|a, b| minute(a) == minute(b)).count();
    samples.len().min(minutes * ROLLUP_SAMPLES)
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
