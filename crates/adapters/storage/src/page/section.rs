//! The sections of a page. Each has some series, in the order of their keys, or some records.
//!
//! A section of series has two blocks, so that a listing reads no samples. The first has the keys,
//! each without the start that it shares with the one before. The second has a chunk of values for
//! each, and the columns of times and numbers, which series that are sampled together share.

use super::{Block, Cache, Page};
use crate::error::{Error, Result};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use peermon_log::Number;
use peermon_model::{Kind, Principal, Timestamp, Unit};
use peermon_timeseries::{Bucket, chunk};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;

/// What a block can expand to. It is many times what a section needs.
pub(super) const BLOCK_BYTES_MAX: usize = 8 << 20;
/// The same for a block of keys, which ends with the first key beyond 32 KiB.
const KEY_BLOCK_BYTES_MAX: usize = 512 << 10;
pub(super) const SECTION_SERIES_MAX: usize = 1024;
/// A section of records ends with the first one beyond this size. They compress better together.
pub(super) const RECORD_BYTES: usize = 256 << 10;
/// The first byte of a block. If it is compressed, its plain length follows in four bytes.
const PLAIN: u8 = 0;
const DEFLATED: u8 = 1;
/// A shorter block gains less from compression than starting it costs.
const DEFLATE_BYTES_MIN: usize = 256;

thread_local! {
    /// Its tables have 300 kB, and allocating them takes longer than compressing a small block.
    static COMPRESSOR: RefCell<Compress> = RefCell::new(Compress::new(Compression::new(4), false));
}

/// A section in the directory of its page.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Entry<'a> {
    /// The first and the last metric, as [`metric_of`](super::metric_of) returns them.
    pub(crate) first: &'a [u8],
    pub(crate) last: &'a [u8],
    /// Whether a series has few samples or long pauses. Only those matter to a later query.
    pub(crate) has_slow_series: bool,
    pub(super) keys: Block,
    pub(super) data: Block,
}

/// A section that has not been read yet.
#[derive(Clone, Debug)]
pub(crate) struct Section {
    pub(crate) page: Page,
    cache: Cache,
    start: u64,
    keys: Block,
    data: Block,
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
    /// The flag for [`Series::has_own_time`](peermon_model::Series::has_own_time).
    pub(crate) const OWN_TIME: u32 = 1;
}

/// Reads the position of a unit. One that a later version has appended is no unit.
fn unit_or_none<'de, D: serde::Deserializer<'de>>(
    decoder: D,
) -> std::result::Result<Unit, D::Error> {
    let position = serde::de::value::U32Deserializer::<D::Error>::new(u32::deserialize(decoder)?);
    Ok(Unit::deserialize(position).unwrap_or(Unit::None))
}

/// Reads a list with at most two elements for each series of a section.
fn rows<'de, T: Deserialize<'de>, D: serde::Deserializer<'de>>(
    decoder: D,
) -> std::result::Result<Vec<T>, D::Error> {
    peermon_model::limits::at_most::<{ 2 * SECTION_SERIES_MAX }, T, D>(decoder)
}

/// The start of the first block, with a row for each series. The rest of each key follows it.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(super) struct KeyTable {
    #[serde(deserialize_with = "rows")]
    pub(super) types: Vec<SeriesType>,
    #[serde(deserialize_with = "rows")]
    pub(super) type_indices: Vec<u16>,
    #[serde(deserialize_with = "rows")]
    pub(super) shared_lengths: Vec<u32>,
    #[serde(deserialize_with = "rows")]
    pub(super) rest_lengths: Vec<u32>,
}

/// The start of the second block. The columns and then the chunks follow it.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(super) struct DataTable {
    #[serde(deserialize_with = "rows")]
    pub(super) column_lengths: Vec<u32>,
    /// For each series, the indices of its columns, and the length of its chunk.
    #[serde(deserialize_with = "rows")]
    pub(super) times: Vec<u16>,
    #[serde(deserialize_with = "rows")]
    pub(super) numbers: Vec<u16>,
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
}

/// The second block of a section.
#[derive(Debug)]
struct DataBlock {
    table: DataTable,
    bytes: Vec<u8>,
    /// Where each column and each chunk starts, and where the last one ends.
    offsets: Vec<u32>,
}

/// A position among the keys of a section.
#[derive(Debug)]
pub(crate) struct SectionKeys {
    block: Arc<KeyBlock>,
    offset: usize,
    next: usize,
    key: Vec<u8>,
}

/// The samples of a section.
#[derive(Debug)]
pub(crate) struct SectionData {
    block: Arc<DataBlock>,
    /// The columns that were decoded last.
    times: (Option<u16>, Vec<i64>),
    numbers: (Option<u16>, Vec<i64>),
}

pub(super) fn list(
    page: &Page,
    cache: &Cache,
    directory: &[u8],
    is_wanted: impl Fn(&Entry<'_>) -> bool,
) -> Result<Vec<Section>> {
    let mut sections = Vec::new();
    let mut start = 0;
    let mut rest = directory;
    while !rest.is_empty() {
        let entry: Entry<'_>;
        (entry, rest) = postcard::take_from_bytes(rest)?;
        sections.extend(is_wanted(&entry).then(|| Section {
            page: page.clone(),
            cache: cache.clone(),
            start,
            keys: entry.keys,
            data: entry.data,
        }));
        start += u64::from(entry.keys.bytes) + u64::from(entry.data.bytes);
    }
    Ok(sections)
}

impl Section {
    pub(crate) fn keys(&self) -> Result<SectionKeys> {
        let block = self.cache.get((self.page.0.serial, self.start), || {
            let bytes = unpack(
                self.page.read_block(self.start, self.keys)?,
                KEY_BLOCK_BYTES_MAX,
            )?;
            let (table, rest) = postcard::take_from_bytes(&bytes)?;
            let start = bytes.len() - rest.len();
            let block = KeyBlock {
                table,
                bytes,
                start,
            };
            let size = block.memory_bytes();
            Ok((block, size))
        })?;
        Ok(SectionKeys {
            offset: block.start,
            block,
            next: 0,
            key: Vec::new(),
        })
    }

    pub(crate) fn data(&self) -> Result<SectionData> {
        let start = self.start + u64::from(self.keys.bytes);
        let block = self.cache.get((self.page.0.serial, start), || {
            let block = DataBlock::parse(self.data_block()?)?;
            let size = block.memory_bytes();
            Ok((block, size))
        })?;
        Ok(SectionData {
            block,
            times: Default::default(),
            numbers: Default::default(),
        })
    }

    pub(crate) fn records(&self) -> Result<Vec<Record>> {
        let block = self.data_block()?;
        let mut records = Vec::new();
        let mut rest = block.as_slice();
        while !rest.is_empty() {
            if block.len() - rest.len() >= RECORD_BYTES {
                return Err(Error::Malformed);
            }
            let ((index, micros, json), next) =
                postcard::take_from_bytes::<(u64, i64, &[u8])>(rest)?;
            let number = self.page.info().numbers.at(index.into());
            records.push(Record {
                number: number.ok_or(Error::Malformed)?,
                time: Timestamp(micros),
                json: json.into(),
            });
            rest = next;
        }
        Ok(records)
    }

    fn data_block(&self) -> Result<Vec<u8>> {
        let start = self.start + u64::from(self.keys.bytes);
        unpack(self.page.read_block(start, self.data)?, BLOCK_BYTES_MAX)
    }
}

impl KeyBlock {
    fn memory_bytes(&self) -> usize {
        self.bytes.len() + 10 * self.table.type_indices.len()
    }
}

impl DataBlock {
    fn parse(bytes: Vec<u8>) -> Result<DataBlock> {
        let (table, rest) = postcard::take_from_bytes::<DataTable>(&bytes)?;
        let mut offset = (bytes.len() - rest.len()) as u32;
        let mut offsets = vec![offset];
        for length in table.column_lengths.iter().chain(&table.chunk_lengths) {
            offset = offset.checked_add(*length).ok_or(Error::Malformed)?;
            offsets.push(offset);
        }
        Ok(DataBlock {
            table,
            bytes,
            offsets,
        })
    }

    fn memory_bytes(&self) -> usize {
        self.bytes.len() + 12 * self.table.times.len()
    }
}

impl SectionKeys {
    /// Moves to the next series, and returns its index and its type.
    pub(crate) fn advance(&mut self) -> Result<Option<(usize, &SeriesType)>> {
        let index = self.next;
        let Some(&shared) = self.block.table.shared_lengths.get(index) else {
            return Ok(None);
        };
        let length = *self
            .block
            .table
            .rest_lengths
            .get(index)
            .ok_or(Error::Malformed)? as usize;
        let rest = self.block.bytes.get(self.offset..self.offset + length);
        self.key.truncate(shared as usize);
        self.key.extend(rest.ok_or(Error::Malformed)?);
        self.offset += length;
        self.next += 1;
        Ok(Some((index, self.series_type().ok_or(Error::Malformed)?)))
    }

    /// Returns the key of the current series.
    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the type of the current series.
    pub(crate) fn series_type(&self) -> Option<&SeriesType> {
        let index = self
            .block
            .table
            .type_indices
            .get(self.next.checked_sub(1)?)?;
        self.block.table.types.get(usize::from(*index))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.block.memory_bytes()
    }
}

impl SectionData {
    /// Visits the samples or rollups of a series.
    pub(crate) fn buckets(&mut self, series: usize, visit: impl FnMut(Bucket)) -> Result<()> {
        self.load_times(series)?;
        chunk::decode(&self.times.1, self.chunk(series)?, visit).ok_or(Error::Malformed)
    }

    /// Appends the samples of a series that are within `times`. The page must have no rollups.
    pub(crate) fn samples(
        &mut self,
        page: &peermon_log::PageInfo,
        series: usize,
        times: &std::ops::RangeInclusive<i64>,
        samples: &mut Vec<(i64, f64)>,
    ) -> Result<()> {
        self.load_times(series)?;
        let all = &self.times.1;
        let is_within = times.contains(&page.first) && times.contains(&page.last);
        let wanted = match is_within {
            true => all.len(),
            false => all.iter().filter(|time| times.contains(time)).count(),
        };
        if wanted == 0 {
            return Ok(());
        }
        let values = chunk::decode_samples(self.chunk(series)?).ok_or(Error::Malformed)?;
        let rows = all.iter().copied().zip(values);
        match wanted == all.len() {
            true => samples.extend(rows),
            false => samples.extend(rows.filter(|(time, _)| times.contains(time))),
        }
        Ok(())
    }

    /// Returns the number of each row of a series, as an index into the numbers of the page.
    pub(crate) fn numbers(&mut self, series: usize) -> Result<&[i64]> {
        let column = self.block.table.numbers.get(series).copied();
        if column.is_none() || column != self.numbers.0 {
            self.numbers = (column, self.column(column)?);
        }
        Ok(&self.numbers.1)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let columns = self.times.1.len() + self.numbers.1.len();
        self.block.memory_bytes() + 8 * columns
    }

    fn load_times(&mut self, series: usize) -> Result<()> {
        let column = self.block.table.times.get(series).copied();
        if column.is_none() || column != self.times.0 {
            self.times = (column, self.column(column)?);
        }
        Ok(())
    }

    fn column(&self, index: Option<u16>) -> Result<Vec<i64>> {
        let bytes = self.part(index.ok_or(Error::Malformed)?.into())?;
        chunk::decode_integers(bytes).ok_or(Error::Malformed)
    }

    fn chunk(&self, series: usize) -> Result<&[u8]> {
        self.part(self.block.table.column_lengths.len() + series)
    }

    fn part(&self, index: usize) -> Result<&[u8]> {
        let range: Range<usize> = match self.block.offsets.get(index..index + 2) {
            Some(&[start, end]) => start as usize..end as usize,
            _ => return Err(Error::Malformed),
        };
        self.block.bytes.get(range).ok_or(Error::Malformed)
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
