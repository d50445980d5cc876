//! The recent samples of one series, in the encoding of the store's head.

use crate::column::is_present;
use crate::{Detail, LOOKBACK, LOOKBACK_MAX, Millis, Sample, StoredSeries};
use peermon_model::{Bucket, Kind, LabelSet};
use peermon_timeseries::{
    Buffer as Encoded, EARLIER_SAMPLES_MAX, Mode, Resampler, next_time, sort_rollups, sort_samples,
};
use std::ops::RangeInclusive;

/// The width of the rollups that replace samples when memory is short. It is Prometheus's usual
/// scrape interval.
const ROLLUP_WIDTH: Millis = 15_000;
/// The samples of a full chunk. A few show the interval of a series that is rarely measured.
const CHUNK_SAMPLES: RangeInclusive<usize> = 8..=256;
/// Samples expire a chunk at a time, so a chunk covers at most this fraction of the window.
const CHUNKS_PER_WINDOW: Millis = 2;

/// What one selector needs of each series.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    /// How far back the query reads. With zero, it needs only the latest sample.
    pub(super) length: Millis,
    pub(super) detail: Detail,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Recent {
    /// The time and value of the sample that arrived last.
    last: Option<(Millis, f64)>,
    /// In order of arrival. There are none if only the latest sample is needed.
    chunks: Vec<Chunk>,
    /// Whether the series was measured in this run, so that it will get an end marker.
    is_live: bool,
}

/// Samples or rollups with ascending times.
#[derive(Clone, Debug)]
struct Chunk {
    oldest: Millis,
    newest: Millis,
    data: Data,
}

#[derive(Clone, Debug)]
enum Data {
    Samples(Encoded),
    /// The width and the contents of each rollup.
    Rollups(Vec<(Millis, Bucket)>),
}

impl Recent {
    pub(super) fn push(&mut self, time: Millis, value: f64, retention: &Retention) {
        self.is_live = true;
        if retention.length == 0 {
            self.last = is_present(value).then_some((time, value));
        } else if let Some(time) = next_time(self.last, time, value) {
            self.append(time, value, retention);
        }
    }

    fn append(&mut self, time: Millis, value: f64, retention: &Retention) {
        self.last = Some((time, value));
        if let Some(chunk) = self.chunks.last_mut()
            && let Data::Samples(encoded) = &mut chunk.data
        {
            let is_long = time - chunk.oldest > retention.length / CHUNKS_PER_WINDOW;
            let is_full = encoded.len() >= *CHUNK_SAMPLES.end()
                || (is_long && encoded.len() >= *CHUNK_SAMPLES.start());
            if time > chunk.newest && !is_full {
                encoded.push(time, value);
                chunk.newest = time;
                return;
            }
            encoded.shrink_to_fit();
        }

        let mut encoded = Encoded::default();
        encoded.push(time, value);
        self.chunks.reserve_exact(1);
        self.chunks.push(Chunk {
            oldest: time,
            newest: time,
            data: Data::Samples(encoded),
        });
    }

    /// Inserts the stored rollups and samples that are older than all others. Those that fill a gap replace
    /// the others of their time, which can be from another poller.
    pub(super) fn restore(
        &mut self,
        rollups: &[(Millis, Bucket)],
        samples: &[(Millis, f64)],
        retention: &Retention,
    ) {
        self.make_room(samples, retention);
        let oldest = self.chunks.iter().map(|chunk| chunk.oldest).min();
        let oldest = oldest.unwrap_or(Millis::MAX);
        let mut older = Recent::default();
        let count = rollups.partition_point(|(_, bucket)| bucket.time < oldest);
        for part in rollups[..count].chunks(*CHUNK_SAMPLES.end()) {
            let (_, last) = part[part.len() - 1];
            older.last = Some((last.time, last.last));
            older.chunks.push(Chunk {
                oldest: part[0].1.first_time,
                newest: last.time,
                data: Data::Rollups(part.to_vec()),
            });
        }
        for &(time, value) in samples.iter().take_while(|(time, _)| *time < oldest) {
            older.append(time, value, retention);
        }

        self.last = self.last.or(older.last);
        self.chunks.splice(..0, older.chunks);
    }

    /// Removes the samples up to the last of `stored`, if that has more of their time.
    fn make_room(&mut self, stored: &[(Millis, f64)], retention: &Retention) {
        let mut own = Vec::new();
        for chunk in &self.chunks {
            let Data::Samples(encoded) = &chunk.data else {
                return;
            };
            encoded.scan(|time, value| own.push((time, value)));
        }
        let (Some(&(first, _)), Some(&(last, _))) = (own.first(), stored.last()) else {
            return;
        };
        let (before, after) = own.split_at(own.partition_point(|(time, _)| *time <= last));
        let start = first.max(last - retention.length);
        let count =
            |samples: &[(Millis, f64)]| samples.iter().filter(|(time, _)| *time >= start).count();
        if count(stored) > count(before) {
            self.chunks.clear();
            self.last = None;
            for &(time, value) in after {
                self.append(time, value, retention);
            }
        }
    }

    /// Replaces the samples of full chunks with rollups, where these take less memory.
    pub(super) fn roll_up(&mut self, kind: Kind) {
        for chunk in self.chunks.iter_mut().rev().skip(1) {
            let Data::Samples(encoded) = &chunk.data else {
                continue;
            };
            let periods = ((chunk.newest - chunk.oldest) / ROLLUP_WIDTH + 1) as usize;
            if periods * size_of::<(Millis, Bucket)>() >= encoded.memory_bytes() {
                continue;
            }

            let always = Millis::MIN..Millis::MAX;
            let mut resampler = Resampler::new(Mode::Rollup(kind), ROLLUP_WIDTH, always);
            encoded.scan(|time, value| {
                resampler.push(Bucket::sample(time, value));
            });
            let buckets = resampler.finish();
            let rollups = Vec::from_iter(buckets.iter().map(|bucket| (ROLLUP_WIDTH, *bucket)));
            if size_of_val(rollups.as_slice()) < encoded.memory_bytes() {
                chunk.data = Data::Rollups(rollups);
            }
        }
    }

    /// Removes the chunks that an evaluation at `now` or later does not need.
    pub(super) fn expire(&mut self, now: Millis, retention: &Retention) {
        let start = now - retention.length;
        let has_ended = match self.last {
            Some((time, value)) if !is_present(value) => time <= start,
            Some((time, _)) => !self.is_live && time + retention.lookback() <= start,
            None => true,
        };
        if has_ended {
            *self = Recent::default();
            return;
        }

        let Some(current) = self.chunks.pop() else {
            return;
        };
        // These are from before the clock stepped back, and would disturb the window much later.
        self.chunks.retain(|chunk| chunk.oldest <= now + LOOKBACK);
        let old = self.chunks.iter().take_while(|chunk| chunk.newest <= start);
        // An instant selector takes its value from the last sample before the start.
        let kept = usize::from(retention.detail == Detail::Latest);
        let expired = old.count().saturating_sub(kept);
        self.chunks.drain(..expired);
        self.chunks.push(current);
    }

    /// Returns the samples at `times`, and those before them that show the series' interval.
    pub(super) fn read(
        &self,
        labels: LabelSet,
        kind: Kind,
        times: RangeInclusive<Millis>,
        retention: &Retention,
    ) -> StoredSeries {
        let (start, end) = times.into_inner();
        if retention.length == 0 {
            return self.read_latest(labels, end);
        }

        let mut rollups = Vec::new();
        let mut samples = Vec::with_capacity(self.chunks.iter().map(Chunk::samples).sum());
        let from = match retention.detail {
            Detail::Latest => start - (LOOKBACK_MAX - LOOKBACK),
            Detail::Window => start,
        };
        for chunk in &self.chunks {
            match &chunk.data {
                _ if chunk.newest < from || chunk.oldest > end => {}
                Data::Samples(encoded) => encoded.scan(|time, value| {
                    if (from..=end).contains(&time) {
                        samples.push((time, value));
                    }
                }),
                Data::Rollups(more) => {
                    let singles = samples.drain(..);
                    rollups.extend(singles.map(|(time, value)| (0, Bucket::sample(time, value))));
                    rollups.extend(more);
                }
            }
        }
        sort_rollups(&mut rollups, kind);
        sort_samples(&mut samples, kind);

        let mut unused = samples.partition_point(|(time, _)| *time < start);
        let second = samples.get(unused + 1);
        if second.is_none_or(|(time, _)| time - start >= LOOKBACK) {
            unused = unused.saturating_sub(EARLIER_SAMPLES_MAX);
        }
        samples.drain(..unused);
        StoredSeries::from_parts(labels, &rollups, samples)
    }

    /// Returns the present value, which lasts until the series ends, as it does on the bus.
    fn read_latest(&self, labels: LabelSet, end: Millis) -> StoredSeries {
        // It counts even if it was measured just after the evaluation time.
        let sample = self.last.map(|(time, value)| Sample {
            time: time.min(end),
            value,
        });
        StoredSeries {
            lookback: Millis::MAX,
            ..StoredSeries::new(labels, Vec::from_iter(sample))
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.last.is_none()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let data = self.chunks.iter().map(|chunk| match &chunk.data {
            Data::Samples(encoded) => encoded.memory_bytes(),
            Data::Rollups(rollups) => size_of_val(rollups.as_slice()),
        });
        self.chunks.capacity() * size_of::<Chunk>() + data.sum::<usize>()
    }
}

impl Chunk {
    fn samples(&self) -> usize {
        match &self.data {
            Data::Samples(encoded) => encoded.len(),
            Data::Rollups(_) => 0,
        }
    }
}

impl Retention {
    /// Returns how long before the start of the read a sample can still matter.
    pub(super) fn lookback(&self) -> Millis {
        match self.detail {
            Detail::Latest => LOOKBACK_MAX,
            Detail::Window => LOOKBACK,
        }
    }
}
