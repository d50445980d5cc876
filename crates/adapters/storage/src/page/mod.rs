//! The format of a page, and the files that hold pages.
//!
//! A page is a *body* and a signed *header*, which has the body's SHA-256. The body is a sequence of
//! *sections* followed by their directory. Each has a CRC-32, so a read checks only what it needs.

mod cache;
mod file;
mod header;
mod key;
mod section;
mod summary;
mod writer;

pub(crate) use cache::Cache;
pub(crate) use file::{Appender, Files, NewFile, Unreadable};
pub use header::{Author, Keys};
pub(crate) use header::{Header, UNSIGNED, digest};
pub(crate) use key::{decode_key, encode_key, is_own, metric_of, without_target};
pub(crate) use section::{Record, Section, SectionData, SectionKeys, SeriesType};
pub(crate) use writer::PageWriter;

use crate::error::{Error, Result};
use file::Extent;
use parking_lot::Mutex;
use peermon_log::{Level, PageInfo};
use peermon_model::Selector;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use summary::Summary;

/// The bytes that are read at a time to check a whole page.
const CHECK_BYTES: u64 = 256 << 10;

/// A handle to a page. The page stays readable while there is one, even if the store has deleted it.
#[derive(Clone, Debug)]
pub(crate) struct Page(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Unique within the process.
    serial: u64,
    info: PageInfo,
    directory: Block,
    place: Mutex<Place>,
    is_damaged: AtomicBool,
    summary: OnceLock<Summary>,
}

#[derive(Clone, Debug)]
enum Place {
    /// The body followed by the signed header.
    Memory(Arc<[u8]>),
    File(Extent),
}

/// The size and CRC-32 of some bytes of a body.
#[derive(Clone, Copy, Default, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Block {
    bytes: u32,
    checksum: u32,
}

impl Block {
    fn of(data: &[u8]) -> Block {
        Block {
            bytes: data.len() as u32,
            checksum: checksum(data),
        }
    }
}

impl Page {
    /// Creates a page that is only in memory. `signed` is the encoded `header`.
    pub(crate) fn in_memory(header: Header, body: &[u8], signed: &[u8]) -> Page {
        Page::new(header, Place::Memory([body, signed].concat().into()))
    }

    fn new(header: Header, place: Place) -> Page {
        static SERIAL: AtomicU64 = AtomicU64::new(0);
        Page(Arc::new(Shared {
            serial: SERIAL.fetch_add(1, Ordering::Relaxed),
            info: header.info,
            directory: header.directory,
            place: Mutex::new(place),
            is_damaged: AtomicBool::new(false),
            summary: OnceLock::new(),
        }))
    }

    pub(crate) fn info(&self) -> &PageInfo {
        &self.0.info
    }

    /// Returns the size of the page if it is not on the disk, and otherwise zero.
    pub(crate) fn memory_bytes(&self) -> usize {
        match &*self.0.place.lock() {
            Place::Memory(bytes) => bytes.len(),
            Place::File(_) => 0,
        }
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
        if let Place::File(extent) = &*self.0.place.lock() {
            extent.discard();
        }
    }

    /// Returns the signed header.
    pub(crate) fn signed_header(&self) -> Result<Vec<u8>> {
        let end = match &*self.0.place.lock() {
            Place::Memory(bytes) => bytes.len() as u64,
            Place::File(extent) => extent.bytes(),
        };
        self.read(self.info().bytes..end)
    }

    /// Reads some bytes of the body, without checking them.
    pub(crate) fn read(&self, range: Range<u64>) -> Result<Vec<u8>> {
        let place = self.0.place.lock().clone();
        match place {
            Place::Memory(bytes) => {
                let found = bytes.get(range.start as usize..range.end as usize);
                Ok(found.ok_or(Error::Malformed)?.to_vec())
            }
            Place::File(extent) => extent.read(range)?.ok_or_else(|| self.mark_damaged()),
        }
    }

    /// Reads the whole page, and fails if it is damaged.
    pub(crate) fn check(&self) -> Result<()> {
        let place = self.0.place.lock().clone();
        let Place::File(extent) = place else {
            return Ok(());
        };
        let header = extent.header()?.ok_or_else(|| self.mark_damaged())?;
        let mut hash = digest::start();
        let size = self.info().bytes;
        for start in (0..size).step_by(CHECK_BYTES as usize) {
            hash.update(&self.read(start..size.min(start + CHECK_BYTES))?);
        }
        match digest::finish(hash) == header.digest {
            true => Ok(()),
            false => Err(self.mark_damaged()),
        }
    }

    /// Returns false only if this page of samples has no series that matches one of `selectors`.
    pub(crate) fn may_match(&self, selectors: &[Selector]) -> Result<bool> {
        let info = self.info();
        if info.level > Level::Saved || info.bytes > summary::PAGE_BYTES_MAX {
            return Ok(true);
        }
        let summary = match self.0.summary.get() {
            Some(summary) => summary,
            None => {
                let summary = Summary::of(self)?;
                self.0.summary.get_or_init(|| summary)
            }
        };
        Ok(selectors.iter().any(|one| summary.may_match(one)))
    }

    /// Lists the sections for which `is_wanted` is true.
    pub(crate) fn sections(
        &self,
        cache: &Cache,
        is_wanted: impl Fn(&section::Entry<'_>) -> bool,
    ) -> Result<Vec<Section>> {
        let directory = self.0.directory;
        let start = self.info().bytes.checked_sub(directory.bytes.into());
        let start = start.ok_or(Error::Malformed)?;
        let load = || Ok((self.read_block(start, directory)?, directory.bytes as usize));
        let bytes = cache.get((self.0.serial, start), load)?;
        section::list(self, cache, &bytes, is_wanted)
    }

    /// Decodes all series or records, and returns their number.
    pub(crate) fn decode_all(&self) -> Result<usize> {
        let mut count = 0;
        for section in self.sections(&Cache::default(), |_| true)? {
            if self.info().content != peermon_log::Content::Samples {
                count += section.records()?.len();
                continue;
            }
            let (mut keys, mut data) = (section.keys()?, section.data()?);
            while let Some((index, _)) = keys.advance()? {
                decode_key(keys.key(), "")?;
                data.numbers(index)?;
                data.buckets(index, drop)?;
                count += 1;
            }
        }
        Ok(count)
    }

    fn read_block(&self, start: u64, block: Block) -> Result<Vec<u8>> {
        let end = start + u64::from(block.bytes);
        if end > self.info().bytes || block.bytes as usize > section::BLOCK_BYTES_MAX {
            return Err(Error::Malformed);
        }
        let bytes = self.read(start..end)?;
        // A page in memory was made here, or its digest has been checked.
        match self.memory_bytes() > 0 || checksum(&bytes) == block.checksum {
            true => Ok(bytes),
            false => Err(self.mark_damaged()),
        }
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
    Page::in_memory(Header::decode(signed_header)?, body, signed_header).decode_all()
}

fn checksum(data: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(data);
    crc.sum()
}
