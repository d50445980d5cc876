//! The format of a page, and the files that hold pages.
//!
//! A page is a *body* and a signed *header*. The body has two *segments*: a list of series that it
//! shares with other pages, which only small ones have, and the rest. The header has the SHA-256 of
//! each. A segment consists of *blocks* with a CRC-32, so a read checks only what it needs.

mod cache;
mod file;
mod frames;
mod header;
mod identity;
pub(crate) mod key;
mod section;
mod selection;
mod writer;

pub(crate) use cache::Cache;
pub(crate) use file::{Appender, Files, NewFile, Unreadable};
pub use header::{Author, Keys};
pub(crate) use header::{Header, UNSIGNED, digest};
pub(crate) use identity::Identity;
pub(crate) use section::{Record, Section, SectionData, SectionKeys, SeriesType};
pub(crate) use selection::{Seek, Selection};
pub(crate) use writer::{KeyList, PageWriter, ROLLUP_SAMPLES, Rows, is_smaller_as_minutes};

use crate::error::{Error, Result};
use file::Extent;
use parking_lot::Mutex;
use peermon_page_log::PageInfo;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The bytes that are read at a time to check a whole page.
const CHECK_BYTES: u64 = 256 << 10;
/// The series of one section.
const SECTION_SERIES_MAX: usize = 1024;

/// A handle to a page. The page stays readable while there is one, even if the store has deleted it.
#[derive(Clone, Debug)]
pub(crate) struct Page(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    info: PageInfo,
    digest: [u8; 32],
    directory: Block,
    /// The place of each [`Segment`]. The signed header follows the rest.
    places: Mutex<[Place; 2]>,
    is_damaged: AtomicBool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Segment {
    List,
    Rest,
}

#[derive(Clone, Debug)]
pub(crate) enum Place {
    Memory(Arc<[u8]>),
    File(Extent),
}

/// The position, size and CRC-32 of some bytes of a segment.
#[derive(Clone, Copy, Default, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Block {
    start: u32,
    bytes: u32,
    checksum: u32,
}

impl Block {
    /// Moves `end` past the block, and fails if it was past its start. A directory that repeated
    /// blocks could cause any amount of work.
    fn follow(self, end: &mut u32) -> Result<Block> {
        let previous = std::mem::replace(end, self.start.saturating_add(self.bytes));
        (previous <= self.start)
            .then_some(self)
            .ok_or(Error::Malformed)
    }
}

impl Page {
    /// Creates a page that has not been written. `signed` is the encoded `header`.
    pub(crate) fn in_memory(header: Header, list: Place, rest: &[u8], signed: &[u8]) -> Page {
        Page::new(
            header,
            [list, Place::Memory([rest, signed].concat().into())],
        )
    }

    fn new(header: Header, places: [Place; 2]) -> Page {
        Page(Arc::new(Shared {
            info: header.info,
            digest: header.digest,
            directory: header.directory,
            places: Mutex::new(places),
            is_damaged: AtomicBool::new(false),
        }))
    }

    pub(crate) fn info(&self) -> &PageInfo {
        &self.0.info
    }

    pub(crate) fn place(&self, segment: Segment) -> Place {
        self.0.places.lock()[segment as usize].clone()
    }

    pub(crate) fn is_written(&self) -> bool {
        matches!(*self.0.places.lock(), [_, Place::File(_)])
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.0.is_damaged.load(Ordering::Relaxed)
    }

    /// Asks the store to remove the page, and returns the error for the failed read.
    pub(crate) fn mark_damaged(&self) -> Error {
        self.0.is_damaged.store(true, Ordering::Relaxed);
        Error::Damaged
    }

    /// Frees the page's file once it has no other page and no reader. Call it at most once.
    pub(crate) fn discard(&self) {
        if let Place::File(extent) = self.place(Segment::Rest) {
            extent.discard();
        }
    }

    /// Returns the signed header.
    pub(crate) fn signed_header(&self) -> Result<Vec<u8>> {
        let end = match self.place(Segment::Rest) {
            Place::Memory(bytes) => bytes.len() as u64,
            Place::File(extent) => extent.bytes(),
        };
        self.read_segment(Segment::Rest, self.describe(Segment::Rest).0..end)
    }

    /// Reads some bytes of the body, without checking them.
    pub(crate) fn read(&self, Range { start, end }: Range<u64>) -> Result<Vec<u8>> {
        let list = self.info().list_bytes();
        let mut bytes = self.read_segment(Segment::List, start.min(list)..end.min(list))?;
        bytes.extend(self.read_segment(
            Segment::Rest,
            start.saturating_sub(list)..end.saturating_sub(list),
        )?);
        Ok(bytes)
    }

    /// Returns the list of series, and fails if it is damaged.
    pub(crate) fn read_list(&self) -> Result<Vec<u8>> {
        self.check_segment(Segment::List)?;
        self.read(0..self.info().list_bytes())
    }

    /// Reads the page, and fails if it is damaged. It skips the list unless `start` is zero.
    pub(crate) fn check(&self, start: u64) -> Result<()> {
        if let Place::File(extent) = self.place(Segment::Rest)
            && !extent.has_header()?
        {
            return Err(self.mark_damaged());
        }
        if start == 0 {
            self.check_segment(Segment::List)?;
        }
        self.check_segment(Segment::Rest)
    }

    /// Decodes all series or records, and returns their number.
    pub(crate) fn decode_all(&self) -> Result<usize> {
        if self.info().content != peermon_page_log::Content::Samples {
            let blocks = self.record_blocks()?.into_iter();
            return blocks.map(|block| Ok(self.records(block)?.len())).sum();
        }
        let mut count = 0;
        let sections = self.sections(&Cache::default(), &mut Selection::all(), false)?;
        for section in sections.iter().flatten() {
            let (mut keys, mut data) = (section.keys()?, section.data()?);
            while keys.advance()? {
                key::decode_key(keys.key())?;
                keys.series_type()?;
                if data.has_rows(keys.index())? {
                    data.numbers(keys.index())?;
                    data.buckets(keys.index(), drop)?;
                    count += 1;
                }
            }
        }
        Ok(count)
    }

    /// Returns the size and the SHA-256 of a segment.
    fn describe(&self, segment: Segment) -> (u64, [u8; 32]) {
        let info = self.info();
        match segment {
            Segment::List => (
                info.list_bytes(),
                info.list.map_or([0; 32], |list| list.digest),
            ),
            Segment::Rest => (info.bytes - info.list_bytes(), self.0.digest),
        }
    }

    fn check_segment(&self, segment: Segment) -> Result<()> {
        let (size, expected) = self.describe(segment);
        if size == 0 || matches!(self.place(segment), Place::Memory(_)) {
            return Ok(());
        }
        let mut hash = digest::start();
        for start in (0..size).step_by(CHECK_BYTES as usize) {
            hash.update(&self.read_segment(segment, start..size.min(start + CHECK_BYTES))?);
        }
        match digest::finish(hash) == expected {
            true => Ok(()),
            false => Err(self.mark_damaged()),
        }
    }

    fn read_segment(&self, segment: Segment, range: Range<u64>) -> Result<Vec<u8>> {
        match self.place(segment) {
            _ if range.is_empty() => Ok(Vec::new()),
            Place::Memory(bytes) => {
                let found = bytes.get(range.start as usize..range.end as usize);
                Ok(found.ok_or(Error::Malformed)?.to_vec())
            }
            Place::File(extent) => extent.read(range)?.ok_or_else(|| self.mark_damaged()),
        }
    }

    /// Returns a block from the cache. Otherwise `parse` decodes it, and also returns its memory.
    fn load<T: Send + Sync + 'static>(
        &self,
        cache: &Cache,
        segment: Segment,
        block: Block,
        parse: impl FnOnce(Vec<u8>) -> Result<(T, usize)>,
    ) -> Result<Arc<T>> {
        let (size, digest) = self.describe(segment);
        let range = u64::from(block.start)..u64::from(block.start) + u64::from(block.bytes);
        if range.end > size || block.bytes as usize > section::BLOCK_BYTES_MAX {
            return Err(Error::Malformed);
        }
        cache.get((digest, block.start, block.bytes), || {
            let bytes = self.read_segment(segment, range)?;
            // What is in memory was made here, or its digest has been checked.
            match matches!(self.place(segment), Place::Memory(_))
                || checksum(&bytes) == block.checksum
            {
                true => parse(bytes),
                false => Err(self.mark_damaged()),
            }
        })
    }
}

impl AsRef<PageInfo> for Page {
    fn as_ref(&self) -> &PageInfo {
        self.info()
    }
}

/// Decodes all series or records of a page that is given as a [`Shipment`](crate::Shipment) has it,
/// without checking its signature or checksums. Returns their number.
///
/// # Errors
///
/// Fails if the page is malformed.
pub fn decode_page(signed_header: &[u8], body: &[u8]) -> Result<usize> {
    let header = Header::decode(signed_header)?;
    let (list, rest) = body.split_at(body.len().min(header.info.list_bytes() as usize));
    Page::in_memory(header, Place::Memory(list.into()), rest, signed_header).decode_all()
}

fn checksum(data: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(data);
    crc.sum()
}
