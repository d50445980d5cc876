//! The recent samples of one series. A short window is an array that the engine reads in place, and a long one has the
//! encoding of the store's head.

use crate::column::is_present;
use crate::{
    Borrower, Detail, Error, LOOKBACK, LOOKBACK_MAX, Millis, Sample, SeriesView, StoredSeries,
};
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
/// The samples that are not compressed. They cover five minutes at the usual scrape interval, and take about as much
/// memory as they would in chunks.
const PLAIN_MAX: usize = 32;
/// The array grows by this many samples, and at least as many expire together.
const PLAIN_STEP: usize = 4;
/// The samples before a window that stay in the array, for an evaluation at a slightly earlier time.
const PLAIN_MARGIN: usize = 2;
/// Chunks with no more samples than this become an array again. A window of that length then stays one.
const PLAIN_RESUMED_MAX: usize = PLAIN_MAX - PLAIN_STEP - PLAIN_MARGIN - 1;

/// What one selector needs of each series.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Retention {
    /// How far back the query reads. With zero, it needs only the latest sample.
    pub(super) length: Millis,
    pub(super) detail: Detail,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Recent {
    /// The time and value of the sample that arrived last.
    last: Option<(Millis, f64)>,
    /// All samples, while they are few and their times ascend. There are none if only the latest sample is needed.
    plain: Vec<Sample>,
    /// In order of arrival. Either this or `plain` is empty.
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
    /// Adds a sample or an end marker. Returns whether [`Recent::memory_bytes`] may have changed.
    #[inline]
    pub(super) fn push(&mut self, time: Millis, value: f64, retention: &Retention) -> bool {
        self.is_live = true;
        if retention.length == 0 {
            self.last = is_present(value).then_some((time, value));
            return false;
        }
        let Some(time) = next_time(self.last, time, value) else {
            return false;
        };

        let is_in_order = self.last.is_none_or(|(last, _)| last < time);
        if !self.chunks.is_empty() || !is_in_order || self.plain.len() == PLAIN_MAX {
            return self.compress(retention) | self.append(time, value, retention);
        }
        let is_full = self.plain.len() == self.plain.capacity();
        if is_full {
            self.plain.reserve_exact(PLAIN_STEP);
        }
        self.plain.push(Sample { time, value });
        self.last = Some((time, value));
        is_full
    }

    /// Moves the samples of the array into chunks. Returns whether there were any.
    fn compress(&mut self, retention: &Retention) -> bool {
        let plain = std::mem::take(&mut self.plain);
        for sample in &plain {
            self.append(sample.time, sample.value, retention);
        }
        !plain.is_empty()
    }

    /// Moves the samples of the chunks into the array, if they are few and in order. Returns whether it has.
    fn decompress(&mut self) -> bool {
        let mut count = 0;
        let is_short = self.chunks.iter().all(|chunk| {
            count += chunk.samples();
            chunk.samples() > 0 && count <= PLAIN_RESUMED_MAX
        });
        if !is_short || !self.chunks.is_sorted_by(|a, b| a.newest < b.oldest) {
            return false;
        }
        self.plain.reserve_exact(count.next_multiple_of(PLAIN_STEP));
        for chunk in std::mem::take(&mut self.chunks) {
            if let Data::Samples(encoded) = chunk.data {
                encoded.scan(|time, value| self.plain.push(Sample { time, value }));
            }
        }
        true
    }

    /// Adds a sample to the chunks. Returns whether their memory has changed.
    fn append(&mut self, time: Millis, value: f64, retention: &Retention) -> bool {
        self.last = Some((time, value));
        if let Some(chunk) = self.chunks.last_mut()
            && let Data::Samples(encoded) = &mut chunk.data
        {
            let is_long = time - chunk.oldest > retention.length / CHUNKS_PER_WINDOW;
            let is_full = encoded.len() >= *CHUNK_SAMPLES.end()
                || (is_long && encoded.len() >= *CHUNK_SAMPLES.start());
            if time > chunk.newest && !is_full {
                let before = encoded.memory_bytes();
                encoded.push(time, value);
                chunk.newest = time;
                return encoded.memory_bytes() != before;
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
        true
    }

    /// Inserts the stored rollups and samples that are older than all others. Those that fill a gap replace
    /// the others of their time, which can be from another poller.
    pub(super) fn restore(
        &mut self,
        rollups: &[(Millis, Bucket)],
        samples: &[(Millis, f64)],
        retention: &Retention,
    ) {
        self.compress(retention);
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

    /// Removes the samples that an evaluation at `now` or later does not need. Returns whether
    /// [`Recent::memory_bytes`] may have changed.
    #[inline]
    pub(super) fn expire(&mut self, now: Millis, retention: &Retention) -> bool {
        let start = now - retention.length;
        let has_ended = match self.last {
            Some((time, value)) if !is_present(value) => time <= start,
            Some((time, _)) => !self.is_live && time + retention.lookback() <= start,
            None => true,
        };
        if has_ended {
            *self = Recent::default();
            return true;
        }
        if !self.chunks.is_empty() {
            return self.expire_chunks(now, retention) | self.decompress();
        }

        // An instant selector takes its value from the last sample before the start, and its lookback from the others.
        let kept = match retention.detail {
            Detail::Latest => *CHUNK_SAMPLES.start(),
            Detail::Window => PLAIN_MARGIN,
        };
        let old = self
            .plain
            .iter()
            .take_while(|one| one.time <= start)
            .count();
        if old >= kept + PLAIN_STEP {
            self.plain.drain(..old - kept);
        }
        false
    }

    fn expire_chunks(&mut self, now: Millis, retention: &Retention) -> bool {
        let count = self.chunks.len();
        let current = self.chunks.pop();
        // These are from before the clock stepped back, and would disturb the window much later.
        self.chunks.retain(|chunk| chunk.oldest <= now + LOOKBACK);
        let start = now - retention.length;
        let old = self.chunks.iter().take_while(|chunk| chunk.newest <= start);
        let kept = usize::from(retention.detail == Detail::Latest);
        let expired = old.count().saturating_sub(kept);
        self.chunks.drain(..expired);
        self.chunks.extend(current);
        self.chunks.len() != count
    }

    /// Passes `series` to `visit`, with the samples at `times` and those before them that show its interval.
    #[inline]
    pub(super) fn lend(
        &self,
        series: SeriesView<'_>,
        kind: Kind,
        times: RangeInclusive<Millis>,
        retention: &Retention,
        visit: &mut Borrower<'_>,
    ) -> Result<(), Error> {
        let (start, end) = times.into_inner();
        if retention.length == 0 {
            // The present value lasts until the series ends, as it does on the bus. It counts even if it was measured
            // just after the evaluation time.
            let sample = self.last.map(|(time, value)| Sample {
                time: time.min(end),
                value,
            });
            return visit(SeriesView {
                lookback: Millis::MAX,
                samples: sample.as_slice(),
                ..series
            });
        }

        let from = match retention.detail {
            Detail::Latest => start - (LOOKBACK_MAX - LOOKBACK),
            Detail::Window => start,
        };
        if !self.chunks.is_empty() {
            let stored = self.decode(series.labels, kind, from..=end, start);
            return visit(SeriesView {
                unit: series.unit,
                slowest_interval: series.slowest_interval,
                ..stored.view()
            });
        }

        let earlier = self.plain.iter().take_while(|one| one.time < from).count();
        let samples = &self.plain[earlier..];
        let later = samples
            .iter()
            .rev()
            .take_while(|one| one.time > end)
            .count();
        let samples = &samples[..samples.len() - later];
        let series = SeriesView {
            samples: &samples[unused(samples, |one| one.time, start)..],
            ..series
        };
        visit(SeriesView {
            lookback: series.usual_lookback(),
            ..series
        })
    }

    /// Returns what the chunks have at `times`, as far as a read from `start` needs it.
    fn decode(
        &self,
        labels: &LabelSet,
        kind: Kind,
        times: RangeInclusive<Millis>,
        start: Millis,
    ) -> StoredSeries {
        let (from, end) = times.into_inner();
        let mut rollups = Vec::new();
        let mut samples = Vec::with_capacity(self.chunks.iter().map(Chunk::samples).sum());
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

        samples.drain(..unused(&samples, |(time, _)| *time, start));
        StoredSeries::from_parts(labels.clone(), &rollups, samples)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.last.is_none()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let data = self.chunks.iter().map(|chunk| match &chunk.data {
            Data::Samples(encoded) => encoded.memory_bytes(),
            Data::Rollups(rollups) => size_of_val(rollups.as_slice()),
        });
        let plain = self.plain.capacity() * size_of::<Sample>();
        plain + self.chunks.capacity() * size_of::<Chunk>() + data.sum::<usize>()
    }
}

/// Counts the first samples, which neither are in a read from `start` nor are needed to show the series' interval.
#[inline]
fn unused<T>(samples: &[T], time_of: impl Fn(&T) -> Millis, start: Millis) -> usize {
    let earlier = samples
        .iter()
        .take_while(|one| time_of(one) < start)
        .count();
    let second = samples.get(earlier + 1);
    match second.is_none_or(|one| time_of(one) - start >= LOOKBACK) {
        true => earlier.saturating_sub(EARLIER_SAMPLES_MAX),
        false => earlier,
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
