//! The samples that are not in a block yet, and the log that restores them after a restart.

use crate::blocks::{BATCH_BYTES, Block, Blocks, LOG};
use crate::error::Result;
use peermon_model::Timestamp;
use peermon_timeseries::{Bucket, Buffer, Throttle};
use rusqlite::Connection;
use std::collections::BTreeMap;

/// The time of a save, and the new bytes of each series.
type LogEntry<'a> = (i64, Vec<(u32, &'a [u8])>);

#[derive(Debug, Default)]
struct Recent {
    buffer: Buffer,
    throttle: Throttle,
}

#[derive(Debug, Default)]
pub(crate) struct Head {
    series: BTreeMap<u32, Recent>,
    bytes: usize,
    /// The time of the oldest sample, in Unix milliseconds.
    oldest: Option<i64>,
    /// The number of the next log entry.
    sequence: u32,
    saved_at: Option<i64>,
    /// Whether the log has a damaged entry. Later entries depend on it, so none may be added.
    broken: bool,
}

impl Head {
    pub(crate) fn restore(db: &Connection, blocks: &Blocks) -> Result<Head> {
        let mut head = Head::default();
        let Some(log) = blocks.tier(LOG).next() else {
            return Ok(head);
        };

        for sequence in log.numbers(db)? {
            let data = blocks.chunk(db, &log, sequence)?.unwrap_or_default();
            let Ok((saved_at, parts)) = postcard::from_bytes::<LogEntry<'_>>(&data) else {
                head.broken = true;
                break;
            };
            for (series, bytes) in parts {
                head.series
                    .entry(series)
                    .or_default()
                    .buffer
                    .restore(bytes, |time, _| {
                        head.oldest = Some(head.oldest.unwrap_or(time).min(time));
                    });
            }
            head.bytes += data.len();
            (head.sequence, head.saved_at) = (sequence + 1, Some(saved_at));
        }
        Ok(head)
    }

    /// Appends a sample or end marker, as far as the series' [`Throttle`] allows.
    pub(crate) fn push(&mut self, series: u32, time: Timestamp, value: f64) {
        let time = time.as_millis();
        let Recent { buffer, throttle } = self.series.entry(series).or_default();
        self.bytes += throttle.push(buffer, time, value);
        self.oldest = Some(self.oldest.unwrap_or(time).min(time));
    }

    /// Appends the unsaved samples to `log`, including those that throttles hold.
    pub(crate) fn save(&mut self, db: &Connection, log: &Block, now: i64) -> Result<()> {
        for Recent { buffer, throttle } in self.series.values_mut() {
            self.bytes += throttle.flush(buffer);
        }

        let buffers = self.series.iter_mut();
        let buffers = buffers.map(|(series, recent)| (series, &mut recent.buffer));
        let mut changed = buffers.filter(|(_, buffer)| !buffer.unsaved().is_empty());
        loop {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while bytes < BATCH_BYTES
                && let Some((series, buffer)) = changed.next()
            {
                bytes += buffer.unsaved().len();
                batch.push((*series, buffer));
            }

            let parts = batch
                .iter()
                .map(|(series, buffer)| (*series, buffer.unsaved()));
            let entry: LogEntry<'_> = (now, parts.collect());
            let data = postcard::to_stdvec(&entry).expect("log entries are serialisable");
            let overhead = data.len() - bytes;
            log.insert(db, &[(self.sequence, data)])?;

            batch
                .into_iter()
                .for_each(|(_, buffer)| buffer.mark_saved());
            self.bytes += overhead;
            (self.sequence, self.saved_at) = (self.sequence + 1, Some(now));
            if bytes < BATCH_BYTES {
                return Ok(());
            }
        }
    }

    /// Visits the samples of a series from the time `from` on, and possibly earlier ones.
    pub(crate) fn scan(&self, series: u32, from: i64, mut visit: impl FnMut(Bucket)) {
        if let Some(Recent { buffer, throttle }) = self.series.get(&series) {
            buffer.scan(from, |time, value| visit(Bucket::sample(time, value)));
            for (time, value) in throttle.held() {
                visit(Bucket::sample(time, value));
            }
        }
    }

    pub(crate) fn series(&self) -> impl Iterator<Item = u32> {
        self.series.keys().copied()
    }

    /// Returns the size of the samples and their log entries' headers.
    pub(crate) fn bytes(&self) -> i64 {
        self.bytes as i64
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
