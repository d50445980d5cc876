//! The sections of a page. Each has some series, in the order of their keys, or some records.
//!
//! A section of series has two blocks, so that a listing reads no samples. The first has the keys,
//! each without the start and the end that it shares with the one before. It can be in the page's list.
//! The second has a chunk of values for each key, and names its *timeline*: the times and numbers of
//! the values. A page has each timeline once, for all series that are sampled together. For the keys of
//! a list, the second block can have [a frame](super::frames) in place of the chunks.

use super::frames::{self, Expectations, FrameBlock};
use super::key::LabelIndex;
use super::{Block, Cache, Page, SECTION_SERIES_MAX, Seek, Segment, Selection};
use crate::error::{Error, Result};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use peermon_model::{Kind, Principal, Series, Timestamp, Unit};
use peermon_page_log::Number;
use peermon_timeseries::frame::Frame;
use peermon_timeseries::{Bucket, chunk};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// What a block can expand to. It is many times what a section needs.
pub(super) const BLOCK_BYTES_MAX: usize = 8 << 20;
/// The same for a block of keys, which ends with the first key beyond 32 KiB.
const KEY_BLOCK_BYTES_MAX: usize = 512 << 10;
pub(super) const BLOCK_TIMELINES_MAX: usize = 256;
/// The keys between two [`RestartPoint`]s.
const RESTART_INTERVAL: usize = 32;
/// Fewer sections are read without the index of labels.
pub(super) const INDEXED_SECTIONS_MIN: usize = 3;
/// A section of records ends with the first one beyond this size. They compress better together.
pub(super) const RECORD_BYTES: usize = 256 << 10;
/// The first byte of a block. If it is deflated, its plain length follows in four bytes.
const PLAIN: u8 = 0;
const DEFLATED: u8 = 1;
/// Only the `Live` pages of version 1.0 have this.
const SNAPPY: u8 = 2;
/// A shorter block gains less from compression than starting it costs.
const DEFLATE_BYTES_MIN: usize = 256;

thread_local! {
    /// Its tables have 300 kB, and allocating them takes longer than compressing a small block.
    static COMPRESSOR: RefCell<Compress> = RefCell::new(Compress::new(Compression::new(4), false));
}

/// The last block of a segment. Its tables are sequences of encoded entries.
///
/// In a page with frames, the block of their [shapes](frames::Context::shapes) follows it. In a list, a
/// [`Number`] follows it, and a table with a [`Block`] of [`Expectations`] for each block of keys.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Directory<'a> {
    /// A [`KeyEntry`] for each block of keys, and their [`LabelIndex`].
    pub(super) keys: &'a [u8],
    pub(super) labels: Option<Block>,
    /// A [`DataEntry`] for each section with those keys, or with records.
    pub(super) data: &'a [u8],
    /// The directory of the list, and a [`DataEntry`] for each section with its keys.
    #[serde(borrow)]
    pub(super) listed: Option<(Block, &'a [u8])>,
    /// A [`Block`] for each block of timelines.
    pub(super) timelines: &'a [u8],
}

#[derive(Serialize, Deserialize)]
pub(super) struct KeyEntry<'a> {
    /// The stems of the first and the last key.
    pub(super) first: &'a [u8],
    pub(super) last: &'a [u8],
    pub(super) block: Block,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct DataEntry {
    /// The index of the block of keys, and the positions of the section's series in it.
    pub(super) keys: u32,
    pub(super) series: Range<u16>,
    /// Whether a series has few samples or long pauses. Only those matter to a later query.
    pub(super) has_slow_series: bool,
    pub(super) block: Block,
}

/// A section that has not been read yet.
#[derive(Clone, Debug)]
pub(crate) struct Section {
    pub(crate) page: Page,
    /// Where the keys are. Those in the list can be without samples.
    pub(crate) segment: Segment,
    cache: Cache,
    keys: Block,
    data: DataEntry,
    timelines: Arc<[Block]>,
    frames: Option<frames::Context>,
}

/// What a series has besides its key and samples.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SeriesType {
    #[serde(deserialize_with = "unit_or_none")]
    pub(crate) unit: Unit,
    pub(crate) kind: Kind,
    pub(crate) producer: Option<Principal>,
    /// A later version can add flags, which this one ignores and passes on.
    pub(crate) flags: u32,
}

impl SeriesType {
    /// The flag for [`Series::has_own_time`].
    pub(crate) const OWN_TIME: u32 = 1;

    pub(crate) fn of(series: &Series) -> SeriesType {
        SeriesType {
            unit: series.unit,
            kind: series.kind,
            producer: series.producer.clone(),
            flags: u32::from(series.has_own_time) * SeriesType::OWN_TIME,
        }
    }
}

/// Reads the position of a unit. One that a later version has appended is no unit.
fn unit_or_none<'de, D: serde::Deserializer<'de>>(
    decoder: D,
) -> std::result::Result<Unit, D::Error> {
    let position = serde::de::value::U32Deserializer::<D::Error>::new(u32::deserialize(decoder)?);
    Ok(Unit::deserialize(position).unwrap_or(Unit::None))
}

/// Reads a list with at most one element for each series of a section.
fn rows<'de, T: Deserialize<'de>, D: serde::Deserializer<'de>>(
    decoder: D,
) -> std::result::Result<Vec<T>, D::Error> {
    peermon_model::limits::at_most::<SECTION_SERIES_MAX, T, D>(decoder)
}

/// The start of the first block, with a row for each series. The rest of each key follows it.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(super) struct KeyTable {
    #[serde(deserialize_with = "rows")]
    pub(super) types: Vec<SeriesType>,
    #[serde(deserialize_with = "rows")]
    pub(super) type_indices: Vec<u16>,
    /// The lengths of the shared start, of the rest, and of the shared end.
    #[serde(deserialize_with = "rows")]
    pub(super) lengths: Vec<[u32; 3]>,
}

/// The start of the second block, which the chunks follow. A block of timelines has the same form,
/// with a chunk of times and one of numbers for each.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(super) struct DataTable {
    #[serde(deserialize_with = "rows")]
    pub(super) timelines: Vec<u32>,
    #[serde(deserialize_with = "rows")]
    pub(super) chunk_lengths: Vec<u32>,
}

/// An event or a process list.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) number: Number,
    pub(crate) time: Timestamp,
    pub(crate) json: Vec<u8>,
}

/// The first block of a section, and where the keys start in it.
#[derive(Debug)]
struct KeyBlock {
    table: KeyTable,
    bytes: Vec<u8>,
    start: usize,
    /// They are found when a second read uses the block, as all small pages with the same list do.
    restart_points: OnceLock<Vec<RestartPoint>>,
    is_used: AtomicBool,
}

/// A whole key from which decoding can continue, as in LevelDB's blocks.
#[derive(Debug)]
struct RestartPoint {
    key: Box<[u8]>,
    /// The position and the offset of the key after it.
    next: usize,
    offset: usize,
}

/// The second block of a section.
#[derive(Debug)]
struct DataBlock {
    timelines: Vec<u32>,
    values: Values,
    /// Where the values of each series start, and where those of the last end.
    offsets: Vec<u32>,
}

#[derive(Debug)]
enum Values {
    Chunks(Vec<u8>),
    /// With the expectations of its block of keys.
    Frame(Frame, Arc<Expectations>),
}

/// A position among the keys of a section.
#[derive(Debug)]
pub(crate) struct SectionKeys {
    block: Arc<KeyBlock>,
    series: Range<u16>,
    offset: usize,
    next: usize,
    key: Vec<u8>,
}

/// The samples of a section.
#[derive(Debug)]
pub(crate) struct SectionData {
    block: Arc<DataBlock>,
    section: Section,
    /// The block of timelines that was read last, and its index.
    timelines: Option<(usize, Arc<DataBlock>)>,
    /// The times and the numbers that were decoded last, each with its timeline.
    columns: [(Option<usize>, Vec<i64>); 2],
}

/// The chunks of a timeline.
const TIMES: usize = 0;
const NUMBERS: usize = 1;

impl Page {
    /// Lists the sections that may have selected series: those with their own keys, and those with
    /// the keys of the list. Each sequence is in the order of its keys.
    pub(crate) fn sections(
        &self,
        cache: &Cache,
        selection: &mut Selection,
        is_slow_only: bool,
    ) -> Result<Vec<VecDeque<Section>>> {
        let bytes = self.load(cache, Segment::Rest, self.0.directory, plain)?;
        let (own, after_own) = postcard::take_from_bytes::<Directory<'_>>(&bytes)?;
        let timelines: Arc<[Block]> = entries(own.timelines).collect::<Result<_>>()?;
        let mut find =
            |segment, directory: &Directory<'_>, data: &[u8], after: &[u8]| -> Result<_> {
                let keys = self.key_blocks(cache, segment, directory, selection)?;
                let mut contexts = None;
                if segment == Segment::List && self.info().has_frames() && !keys.is_empty() {
                    let (_, table) = postcard::from_bytes::<(Number, &[u8])>(after)?;
                    let expectations: Vec<Block> = entries(table).collect::<Result<_>>()?;
                    contexts = Some((expectations, postcard::from_bytes::<Block>(after_own)?));
                }
                let context = |keys: u32| {
                    let of_keys = contexts.as_ref().map(|(expectations, shapes)| {
                        Ok(frames::Context {
                            expectations: *expectations
                                .get(keys as usize)
                                .ok_or(Error::Malformed)?,
                            shapes: *shapes,
                        })
                    });
                    Option::<Result<_>>::transpose(of_keys)
                };
                let mut sections = VecDeque::new();
                let mut end = 0;
                let mut next_key = (0, 0);
                for data in entries::<DataEntry>(data).take_while(|_| !keys.is_empty()) {
                    let data = data?;
                    data.block.follow(&mut end)?;
                    if data.series.is_empty() || (data.keys, data.series.start) < next_key {
                        return Err(Error::Malformed);
                    }
                    next_key = (data.keys, data.series.end);

                    if let Ok(found) = keys.binary_search_by_key(&data.keys, |(index, _)| *index)
                        && (data.has_slow_series || !is_slow_only)
                    {
                        sections.push_back(Section {
                            page: self.clone(),
                            segment,
                            cache: cache.clone(),
                            keys: keys[found].1,
                            frames: context(data.keys)?,
                            data,
                            timelines: Arc::clone(&timelines),
                        });
                    }
                }
                Ok(sections)
            };

        let mut found = vec![find(Segment::Rest, &own, own.data, &[])?];
        if let Some((directory, data)) = own.listed {
            let bytes = self.load(cache, Segment::List, directory, plain)?;
            let (listed, after) = postcard::take_from_bytes(&bytes)?;
            found.push(find(Segment::List, &listed, data, after)?);
        }
        Ok(found)
    }

    /// Lists the blocks that may have selected keys, each with its index.
    fn key_blocks(
        &self,
        cache: &Cache,
        segment: Segment,
        directory: &Directory<'_>,
        selection: &mut Selection,
    ) -> Result<Vec<(u32, Block)>> {
        let mut found = Vec::new();
        let mut from = Vec::new();
        let mut end = 0;
        for (index, entry) in (0..).zip(entries::<KeyEntry<'_>>(directory.keys)) {
            let entry = entry?;
            entry.block.follow(&mut end)?;
            if entry.first >= from.as_slice() {
                match selection.seek(entry.first) {
                    Seek::Here => {}
                    Seek::To(next) => from = next,
                    Seek::End => break,
                }
            }
            found.extend((entry.last >= from.as_slice()).then_some((index, entry.block)));
        }

        if let Some(block) = directory.labels
            && found.len() >= INDEXED_SECTIONS_MIN
            && selection.requires_labels()
        {
            let labels = self.load(cache, segment, block, |bytes| {
                let set = roaring::RoaringBitmap::deserialize_from(bytes.as_slice());
                Ok((
                    LabelIndex(set.map_err(|_| Error::Malformed)?),
                    4 * bytes.len(),
                ))
            })?;
            found.retain(|(index, _)| selection.may_be_in(&labels, *index));
        }
        Ok(found)
    }

    /// Lists the sections of a page of events or process lists.
    pub(crate) fn record_blocks(&self) -> Result<Vec<Block>> {
        let bytes = self.load(&Cache::default(), Segment::Rest, self.0.directory, plain)?;
        let directory: Directory<'_> = postcard::from_bytes(&bytes)?;
        let mut end = 0;
        entries::<DataEntry>(directory.data)
            .map(|entry| entry?.block.follow(&mut end))
            .collect()
    }

    pub(crate) fn records(&self, block: Block) -> Result<Vec<Record>> {
        let parse = |packed| plain(unpack(packed, BLOCK_BYTES_MAX)?);
        let block = self.load(&Cache::default(), Segment::Rest, block, parse)?;
        let mut records = Vec::new();
        let mut rest = block.as_slice();
        while !rest.is_empty() {
            if block.len() - rest.len() >= RECORD_BYTES {
                return Err(Error::Malformed);
            }
            let ((index, micros, json), next) =
                postcard::take_from_bytes::<(u64, i64, &[u8])>(rest)?;
            let number = self.info().numbers.at(index.into());
            records.push(Record {
                number: number.ok_or(Error::Malformed)?,
                time: Timestamp(micros),
                json: json.into(),
            });
            rest = next;
        }
        Ok(records)
    }
}

fn plain(bytes: Vec<u8>) -> Result<(Vec<u8>, usize)> {
    let size = bytes.len();
    Ok((bytes, size))
}

fn entries<'a, T: Deserialize<'a>>(mut table: &'a [u8]) -> impl Iterator<Item = Result<T>> {
    std::iter::from_fn(move || {
        (!table.is_empty()).then(|| {
            let entry;
            (entry, table) = postcard::take_from_bytes(std::mem::take(&mut table))?;
            Ok(entry)
        })
    })
}

impl Section {
    pub(crate) fn keys(&self) -> Result<SectionKeys> {
        let block = self
            .page
            .load(&self.cache, self.segment, self.keys, KeyBlock::parse)?;
        if block.is_used.swap(true, Ordering::Relaxed) {
            block
                .restart_points
                .get_or_init(|| find_restart_points(&block));
        }
        let mut keys = SectionKeys::new(block, self.data.series.clone());
        keys.skip_while(|point| point.next <= usize::from(self.data.series.start));
        Ok(keys)
    }

    pub(crate) fn data(&self) -> Result<SectionData> {
        Ok(SectionData {
            block: match self.frames {
                Some(context) => self.frame_block(context)?,
                None => self.data_block(self.data.block)?,
            },
            section: self.clone(),
            timelines: None,
            columns: Default::default(),
        })
    }

    fn data_block(&self, block: Block) -> Result<Arc<DataBlock>> {
        self.page
            .load(&self.cache, Segment::Rest, block, DataBlock::parse)
    }

    fn frame_block(&self, context: frames::Context) -> Result<Arc<DataBlock>> {
        let Section { page, cache, .. } = self;
        page.load(cache, Segment::Rest, self.data.block, |bytes| {
            let expected = page.load(cache, Segment::List, context.expectations, |bytes| {
                Expectations::parse(&bytes)
            })?;
            let usual = page.load(cache, Segment::Rest, context.shapes, |bytes| {
                frames::parse_shapes(&bytes)
            })?;
            let start = self.data.series.start.into();
            let parsed = FrameBlock::parse(&bytes, &expected, start, &usual);
            let parsed = parsed.ok_or(Error::Malformed)?;
            let block = DataBlock {
                timelines: parsed.timelines,
                values: Values::Frame(parsed.frame, expected),
                offsets: parsed.offsets,
            };
            let size = block.memory_bytes();
            Ok((block, size))
        })
    }
}

impl KeyBlock {
    fn parse(packed: Vec<u8>) -> Result<(KeyBlock, usize)> {
        let bytes = unpack(packed, KEY_BLOCK_BYTES_MAX)?;
        let (table, rest) = postcard::take_from_bytes(&bytes)?;
        let start = bytes.len() - rest.len();
        let block = KeyBlock {
            table,
            bytes,
            start,
            restart_points: OnceLock::new(),
            is_used: AtomicBool::new(false),
        };
        let size = block.memory_bytes();
        Ok((block, size))
    }

    fn memory_bytes(&self) -> usize {
        // Each key has 14 bytes in the table, and about 4 in restart points.
        self.bytes.len() + 18 * self.table.lengths.len()
    }
}

impl DataBlock {
    fn parse(packed: Vec<u8>) -> Result<(DataBlock, usize)> {
        let bytes = unpack(packed, BLOCK_BYTES_MAX)?;
        let (table, rest) = postcard::take_from_bytes::<DataTable>(&bytes)?;
        let mut offset = (bytes.len() - rest.len()) as u32;
        let mut offsets = vec![offset];
        for length in table.chunk_lengths {
            offset = offset.checked_add(length).ok_or(Error::Malformed)?;
            offsets.push(offset);
        }
        let block = DataBlock {
            timelines: table.timelines,
            values: Values::Chunks(bytes),
            offsets,
        };
        let size = block.memory_bytes();
        Ok((block, size))
    }

    fn range(&self, index: usize) -> Result<Range<usize>> {
        match self.offsets.get(index..index + 2) {
            Some(&[start, end]) => Ok(start as usize..end as usize),
            _ => Err(Error::Malformed),
        }
    }

    fn chunk(&self, index: usize) -> Result<&[u8]> {
        match &self.values {
            Values::Chunks(bytes) => bytes.get(self.range(index)?).ok_or(Error::Malformed),
            Values::Frame(..) => Err(Error::Malformed),
        }
    }

    fn memory_bytes(&self) -> usize {
        let values = match &self.values {
            Values::Chunks(bytes) => bytes.len(),
            Values::Frame(frame, _) => frame.memory_bytes(),
        };
        values + 4 * (self.offsets.len() + self.timelines.len())
    }
}

/// Stops at a key that is malformed, which a read then finds by itself, or that is too long to keep.
fn find_restart_points(block: &Arc<KeyBlock>) -> Vec<RestartPoint> {
    const KEY_BYTES_MAX: usize = 1024;
    let mut keys = SectionKeys::new(Arc::clone(block), 0..0);
    let mut points = Vec::new();
    while keys.decode_next().is_some() && keys.key.len() <= KEY_BYTES_MAX {
        if keys.next.is_multiple_of(RESTART_INTERVAL) {
            points.push(RestartPoint {
                key: keys.key().into(),
                next: keys.next,
                offset: keys.offset,
            });
        }
    }
    points
}

impl SectionKeys {
    fn new(block: Arc<KeyBlock>, series: Range<u16>) -> SectionKeys {
        SectionKeys {
            offset: block.start,
            block,
            series,
            next: 0,
            key: Vec::new(),
        }
    }

    /// Skips most keys before `from`. Call [`SectionKeys::advance`] next.
    pub(crate) fn skip_towards(&mut self, from: &[u8]) {
        self.skip_while(|point| *point.key < *from);
    }

    /// Moves to the last of the following restart points that `is_passed` accepts.
    fn skip_while(&mut self, is_passed: impl Fn(&RestartPoint) -> bool) {
        let points = self
            .block
            .restart_points
            .get()
            .map_or(&[][..], Vec::as_slice);
        let following = points.iter().skip(self.next / RESTART_INTERVAL);
        if let Some(point) = following.take_while(|point| is_passed(point)).last() {
            self.key.clear();
            self.key.extend_from_slice(&point.key);
            self.next = point.next;
            self.offset = point.offset;
        }
    }

    /// Moves to the next series, and returns whether there is one.
    pub(crate) fn advance(&mut self) -> Result<bool> {
        while self.next < usize::from(self.series.end) {
            self.decode_next().ok_or(Error::Malformed)?;
            if self.next > usize::from(self.series.start) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the key of the current series.
    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the position of the current series in the [`SectionData`].
    pub(crate) fn index(&self) -> usize {
        self.next - 1 - usize::from(self.series.start)
    }

    /// Returns the type of the current series.
    pub(crate) fn series_type(&self) -> Result<&SeriesType> {
        let table = &self.block.table;
        let index = table
            .type_indices
            .get(self.next - 1)
            .ok_or(Error::Malformed)?;
        table.types.get(usize::from(*index)).ok_or(Error::Malformed)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.block.memory_bytes()
    }

    fn decode_next(&mut self) -> Option<()> {
        let [start, length, end] = self.block.table.lengths.get(self.next)?.map(|n| n as usize);
        let rest = self.block.bytes.get(self.offset..)?.get(..length)?;
        let end = self
            .key
            .len()
            .checked_sub(end)
            .filter(|end| start <= *end)?;
        // `Vec::splice` would copy one byte at a time, and a read skips hundreds of keys in each page.
        let old_length = self.key.len();
        let new_length = start + length + (old_length - end);
        if new_length != old_length {
            self.key.resize(new_length.max(old_length), 0);
            self.key.copy_within(end..old_length, start + length);
            self.key.truncate(new_length);
        }
        self.key[start..start + length].copy_from_slice(rest);
        self.offset += length;
        self.next += 1;
        Some(())
    }
}

impl SectionData {
    pub(crate) fn has_rows(&self, series: usize) -> Result<bool> {
        Ok(!self.block.range(series)?.is_empty())
    }

    /// Returns whether any rollup of a series has more than one sample.
    pub(crate) fn has_rollups(&self, series: usize) -> Result<bool> {
        match self.block.values {
            Values::Chunks(_) => {
                chunk::has_rollups(self.block.chunk(series)?).ok_or(Error::Malformed)
            }
            Values::Frame(..) => Ok(false),
        }
    }

    /// Visits the samples or rollups of a series.
    pub(crate) fn buckets(&mut self, series: usize, mut visit: impl FnMut(Bucket)) -> Result<()> {
        self.load_column(series, TIMES)?;
        let times = &self.columns[TIMES].1;
        let decoded = match &self.block.values {
            Values::Chunks(_) => chunk::decode(times, self.block.chunk(series)?, visit),
            Values::Frame(frame, expected) => {
                let position = usize::from(self.section.data.series.start) + series;
                let forecast = *expected.forecasts.get(position).ok_or(Error::Malformed)?;
                let values = self.block.range(series)?;
                let visit = |time, value| visit(Bucket::sample(time, value));
                (values.len() == times.len())
                    .then(|| frame.read(values.start, forecast, expected.origin, times, visit))
                    .flatten()
            }
        };
        decoded.ok_or(Error::Malformed)
    }

    /// Appends the samples of a series that are within `times`. It must have no rollups.
    pub(crate) fn samples(
        &mut self,
        series: usize,
        times: &std::ops::RangeInclusive<i64>,
        samples: &mut Vec<(i64, f64)>,
    ) -> Result<()> {
        if let Values::Frame(..) = self.block.values {
            return self.buckets(series, |sample| {
                samples.extend(
                    times
                        .contains(&sample.time)
                        .then_some((sample.time, sample.last)),
                );
            });
        }
        self.load_column(series, TIMES)?;
        let all = &self.columns[TIMES].1;
        let page = self.section.page.info();
        let is_within = times.contains(&page.first) && times.contains(&page.last);
        let wanted = match is_within {
            true => all.len(),
            false => all.iter().filter(|time| times.contains(time)).count(),
        };
        if wanted == 0 {
            return Ok(());
        }
        let values = chunk::decode_samples(self.block.chunk(series)?).ok_or(Error::Malformed)?;
        let rows = all.iter().copied().zip(values);
        match wanted == all.len() {
            true => samples.extend(rows),
            false => samples.extend(rows.filter(|(time, _)| times.contains(time))),
        }
        Ok(())
    }

    /// Returns the number of each row of a series, as an index into the numbers of the page.
    pub(crate) fn numbers(&mut self, series: usize) -> Result<&[i64]> {
        self.load_column(series, NUMBERS)?;
        Ok(&self.columns[NUMBERS].1)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let timelines = self
            .timelines
            .as_ref()
            .map_or(0, |(_, block)| block.memory_bytes());
        let columns = self.columns[TIMES].1.len() + self.columns[NUMBERS].1.len();
        self.block.memory_bytes() + timelines + 8 * columns
    }

    fn load_column(&mut self, series: usize, column: usize) -> Result<()> {
        let timeline = *self.block.timelines.get(series).ok_or(Error::Malformed)? as usize;
        if self.columns[column].0 == Some(timeline) {
            return Ok(());
        }
        let index = timeline / BLOCK_TIMELINES_MAX;
        let (_, block) = match &mut self.timelines {
            Some(last) if last.0 == index => last,
            other => {
                let block = self.section.timelines.get(index).ok_or(Error::Malformed)?;
                other.insert((index, self.section.data_block(*block)?))
            }
        };
        let values =
            chunk::decode_integers(block.chunk(timeline % BLOCK_TIMELINES_MAX * 2 + column)?);
        self.columns[column] = (Some(timeline), values.ok_or(Error::Malformed)?);
        Ok(())
    }
}

/// Compresses a block if that saves `saving_min` bytes, which must be worth the time of each read.
pub(super) fn pack(plain: &[u8], saving_min: usize) -> Vec<u8> {
    if plain.len() >= DEFLATE_BYTES_MIN.max(saving_min) {
        let mut packed = Vec::with_capacity(plain.len() - saving_min);
        packed.push(DEFLATED);
        packed.extend((plain.len() as u32).to_le_bytes());
        // It does not reach the end if the result does not fit.
        let status = COMPRESSOR.with_borrow_mut(|compressor| {
            compressor.reset();
            compressor.compress_vec(plain, &mut packed, FlushCompress::Finish)
        });
        if matches!(status, Ok(Status::StreamEnd)) {
            return packed;
        }
    }
    [&[PLAIN], plain].concat()
}

fn unpack(mut block: Vec<u8>, bytes_max: usize) -> Result<Vec<u8>> {
    match block.first() {
        Some(&PLAIN) if block.len() <= bytes_max => {
            block.remove(0);
            Ok(block)
        }
        Some(&SNAPPY) if snap::raw::decompress_len(&block[1..]).is_ok_and(|n| n <= bytes_max) => {
            let plain = snap::raw::Decoder::new().decompress_vec(&block[1..]);
            plain.map_err(|_| Error::Malformed)
        }
        Some(&DEFLATED) => {
            let (length, packed) = block[1..].split_first_chunk().ok_or(Error::Malformed)?;
            let mut plain = vec![0; bytes_max.min(u32::from_le_bytes(*length) as usize)];
            match Decompress::new(false).decompress(packed, &mut plain, FlushDecompress::Finish) {
                Ok(Status::StreamEnd) => Ok(plain),
                _ => Err(Error::Malformed),
            }
        }
        _ => Err(Error::Malformed),
    }
}
