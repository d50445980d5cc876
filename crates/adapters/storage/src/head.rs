//! The samples that are not in a block yet, and the log that restores them after a restart.

use crate::blocks::{BATCH_BYTES, Block, Blocks};
use crate::error::Result;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use peermon_model::{Timestamp, float};
use peermon_timeseries::{Bucket, Buffer, Throttle};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{Read, Write};

/// The memory of a series besides its samples. It counts towards the size of the head once the
/// series has ended, so that a seal frees it soon if many do.
const SERIES_BYTES: usize = 160;
/// Fewer ended series take too little memory to justify a block.
const ENDED_SERIES_MIN: usize = 8192;

#[derive(Debug, Default)]
struct Recent {
    buffer: Buffer,
    throttle: Throttle,
    has_ended: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Head {
    /// The values are boxed because about half of a tree's slots are empty.
    series: BTreeMap<u32, Box<Recent>>,
    bytes: usize,
    /// The number of series that have had an end marker.
    ended: usize,
    /// The time of the oldest sample, in Unix milliseconds.
    oldest: Option<i64>,
    /// The number of the next log entry.
    sequence: u32,
    saved_at: Option<i64>,
    /// Whether the log has a damaged entry. Later entries depend on it, so none may be added.
    broken: bool,
}

impl Head {
    /// Replays a log, up to its first damaged or missing entry.
    pub(crate) fn restore(db: &Connection, blocks: &Blocks, log: &Block) -> Result<Head> {
        let mut head = Head::default();
        for sequence in log.numbers(db)? {
            let data = blocks.chunk(db, log, sequence)?.unwrap_or_default();
            let is_next = sequence == head.sequence;
            let Some(entry) = LogEntry::decode(&data).filter(|_| is_next) else {
                head.broken = true;
                break;
            };
            for (series, bytes) in entry.parts() {
                let recent = head.series.entry(series).or_default();
                recent.buffer.restore(bytes, |time, _| {
                    head.oldest = Some(head.oldest.unwrap_or(time).min(time));
                });
            }
            head.bytes += data.len().max(entry.bytes.len());
            head.sequence = sequence + 1;
            head.saved_at = Some(entry.saved_at);
        }
        Ok(head)
    }

    /// Appends a sample or end marker, as far as the series' [`Throttle`] allows.
    pub(crate) fn push(&mut self, series: u32, time: Timestamp, value: f64) {
        let time = time.as_millis();
        let recent = &mut **self.series.entry(series).or_default();
        self.bytes += recent.throttle.push(&mut recent.buffer, time, value);
        self.oldest = Some(self.oldest.unwrap_or(time).min(time));
        if float::is_stale(value) && !recent.has_ended {
            recent.has_ended = true;
            self.ended += 1;
            self.bytes += SERIES_BYTES;
        }
    }

    /// Appends the unsaved samples to `log`, including those that throttles hold.
    ///
    /// `also` runs in the last transaction, which spares it the pages that every commit writes.
    pub(crate) fn save(
        &mut self,
        db: &Connection,
        log: &Block,
        now: i64,
        mut also: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        for recent in self.series.values_mut() {
            self.bytes += recent.throttle.flush(&mut recent.buffer);
        }

        let buffers = self.series.iter_mut();
        let buffers = buffers.map(|(series, recent)| (*series, &mut recent.buffer));
        let mut changed = buffers.filter(|(_, buffer)| !buffer.unsaved().is_empty());
        loop {
            let mut entry = LogEntry {
                saved_at: now,
                ..LogEntry::default()
            };
            let mut batch = Vec::new();
            let mut previous = 0;
            while entry.bytes.len() < BATCH_BYTES
                && let Some((series, buffer)) = changed.next()
            {
                entry.gaps.push(series - previous);
                entry.lengths.push(buffer.unsaved().len());
                entry.bytes.extend(buffer.unsaved());
                previous = series;
                batch.push(buffer);
            }
            let is_last = entry.bytes.len() < BATCH_BYTES;

            let data = entry.encode();
            let transaction = db.unchecked_transaction()?;
            log.insert_entry(db, self.sequence, &data)?;
            if is_last {
                also()?;
            }
            transaction.commit()?;

            batch.into_iter().for_each(Buffer::mark_saved);
            self.bytes += data.len().saturating_sub(entry.bytes.len());
            self.sequence += 1;
            self.saved_at = Some(now);
            if is_last {
                return Ok(());
            }
        }
    }

    /// Visits the samples of a series from the time `from` on, and possibly earlier ones.
    pub(crate) fn scan(&self, series: u32, from: i64, mut visit: impl FnMut(Bucket)) {
        if let Some(recent) = self.series.get(&series) {
            let buffer = &recent.buffer;
            buffer.scan(from, |time, value| visit(Bucket::sample(time, value)));
            for (time, value) in recent.throttle.held() {
                visit(Bucket::sample(time, value));
            }
        }
    }

    /// Lists the numbers of the series in ascending order.
    pub(crate) fn series(&self) -> impl Iterator<Item = u32> {
        self.series.keys().copied()
    }

    /// Frees the samples of a series.
    pub(crate) fn remove(&mut self, series: u32) {
        self.series.remove(&series);
    }

    /// Returns the size of the samples or of the log, whichever is larger, plus the memory of the
    /// series that have ended.
    pub(crate) fn bytes(&self) -> i64 {
        self.bytes as i64
    }

    /// Returns whether there are many series, and most of them have ended.
    pub(crate) fn is_mostly_ended(&self) -> bool {
        self.ended >= ENDED_SERIES_MIN.max(self.series.len() / 2)
    }

    pub(crate) fn oldest(&self) -> Option<i64> {
        self.oldest
    }

    pub(crate) fn saved_at(&self) -> Option<i64> {
        self.saved_at
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.broken
    }
}

/// The bytes that some series have gained since the previous save.
///
/// Unchanged series of one round all gain the same bytes, so compression removes them.
#[derive(Default, Serialize, Deserialize)]
struct LogEntry {
    /// Unix seconds.
    saved_at: i64,
    /// The number of each series, minus that of the one before it.
    gaps: Vec<u32>,
    /// How many of `bytes` belong to each series.
    lengths: Vec<usize>,
    /// They follow the other fields as they are, because serde would handle each byte separately.
    #[serde(skip)]
    bytes: Vec<u8>,
}

impl LogEntry {
    fn encode(&self) -> Vec<u8> {
        let mut plain = postcard::to_stdvec(self).expect("log entries are serialisable");
        plain.extend(&self.bytes);
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(3));
        let data = encoder.write_all(&plain).and_then(|()| encoder.finish());
        data.expect("a vector accepts all writes")
    }

    fn decode(data: &[u8]) -> Option<LogEntry> {
        let mut plain = Vec::new();
        DeflateDecoder::new(data).read_to_end(&mut plain).ok()?;
        let (mut entry, bytes) = postcard::take_from_bytes::<LogEntry>(&plain).ok()?;
        entry.bytes = bytes.to_vec();
        Some(entry)
    }

    /// Returns the number and the bytes of each series.
    fn parts(&self) -> impl Iterator<Item = (u32, &[u8])> {
        let mut series = 0u32;
        let mut rest = self.bytes.as_slice();
        let sizes = self.gaps.iter().zip(&self.lengths);
        sizes.map_while(move |(gap, length)| {
            series = series.checked_add(*gap)?;
            Some((series, rest.split_off(..*length)?))
        })
    }
}
