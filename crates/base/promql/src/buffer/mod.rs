//! Keeps the recent samples that one query needs, so that it can be evaluated repeatedly without a
//! store.

mod entries;
mod recent;
mod usage;

use crate::ast::{At, Edges, Expr};
use crate::{
    Borrower, Error, Grid, LOOKBACK, Millis, Query, Read, Storage, Visitor, matches_series,
    series_labels,
};
use entries::{Entries, Entry, Slot};
use peermon_model::Principal;
use peermon_model::{Bucket, HostTargets, LabelSet, Point, Selector, Series, SeriesKey};
use recent::{Recent, Retention};
use std::collections::BTreeMap;
use std::sync::Arc;
use usage::{Usage, share};

/// An instance is large if it has more than this fraction of a buffer.
const LARGE_DIVISOR: usize = 16;

/// The recent samples of the series that one query selects, for instant queries at the present.
///
/// A selector without a window or offset keeps one sample for each series, which is its value until
/// its end marker. Others keep every sample, and give the results that a store would. The engine reads
/// them in place, except for long windows, which are compressed. Equal selectors share their samples.
///
/// Memory is limited. The host's and daemon's series come first, and other producers share the rest
/// equally. A producer with too much first has its samples replaced by rollups of 15 s, and then
/// loses series, which [`Buffer::dropped`] counts. Those of its large instances go first.
#[derive(Clone, Debug)]
pub struct Buffer {
    /// One for each distinct selector of the query.
    tracks: Vec<Track>,
    /// The node, and the labels that its series get.
    node: (String, LabelSet),
    host_targets: HostTargets,
    usage: Usage,
    bytes_max: usize,
    /// The large instances of some producers, as far as they were needed since the last count.
    large: BTreeMap<Option<Principal>, Vec<String>>,
    dropped: u64,
    has_dropped_built_in: bool,
}

/// The selectors of one [`Buffer`] that may match one series. It is valid until the buffer gets another node or other
/// host targets.
#[derive(Clone, Copy, Debug, Default)]
pub struct Matching(u64);

#[derive(Clone, Debug)]
struct Track {
    /// The read of the first of the equal selectors, for an evaluation at time 0.
    read: Read,
    /// The [`Read::index`] of each of them.
    indices: Vec<usize>,
    retention: Retention,
    entries: Entries,
}

/// Why a track has no entry for a series.
enum Absence {
    NotSelected,
    NoRoom,
}

impl Buffer {
    /// Creates an empty buffer for `query` that uses at most about `bytes_max`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Range`] if the query reads a fixed time with `@`, and [`Error::Limit`] if a
    /// subquery has too many steps.
    pub fn new(query: &Query, bytes_max: usize) -> Result<Buffer, Error> {
        if query.expr.any(&|e| matches!(e.at(), Some(At::Time(_)))) {
            let message = "a live query cannot read a fixed time; use `offset` instead of `@`";
            return Err(Error::Range(message.into()));
        }
        let mut reaches = Vec::new();
        collect_reaches(&*query.pinned(Grid::EPOCH)?, 0, &mut reaches);
        let mut tracks = Vec::<Track>::new();
        for (read, reach) in query.reads(Grid::EPOCH)?.into_iter().zip(reaches) {
            let new = Track::new(read, reach);
            match tracks.iter_mut().find(|track| track.can_serve(&new)) {
                Some(track) => track.indices.extend(new.indices),
                None => tracks.push(new),
            }
        }
        Ok(Buffer {
            tracks,
            node: Default::default(),
            host_targets: HostTargets::default(),
            usage: Usage::default(),
            bytes_max,
            large: BTreeMap::new(),
            dropped: 0,
            has_dropped_built_in: false,
        })
    }

    /// Sets the labels that the series of the instance `name` get, such as its zone. Series that no
    /// longer match are removed.
    pub fn set_node(&mut self, name: &str, labels: &LabelSet) {
        if self.node.0 == name && self.node.1 == *labels {
            return;
        }
        self.node = (name.into(), labels.clone());
        let node = self.node.clone();
        self.retain_entries(|read, _, entry| {
            let attached = node_labels(&node, &entry.series.key);
            entry.labels = series_labels(&entry.series.key, &attached);
            read.selector.matches_labels(&entry.labels)
        });
    }

    /// Sets the targets that stand for members, and removes the series that they hide.
    pub fn set_host_targets(&mut self, targets: &HostTargets) {
        if self.host_targets != *targets {
            self.host_targets = targets.clone();
            self.retain_entries(|read, _, entry| !targets.hides(&read.selector, &entry.series.key));
        }
    }

    /// Lists selectors for the samples to pass to [`Buffer::push`]. They have no matchers for the
    /// labels of the node, so they also suit a store or the bus.
    pub fn selectors(&self) -> Vec<Selector> {
        let tracks = self.tracks.iter();
        tracks.map(|track| self.stored_selector(track)).collect()
    }

    /// Adds a sample or an end marker. Returns whether the query selects its series.
    pub fn push(&mut self, point: &Point) -> bool {
        self.push_matching(point, Matching(u64::MAX))
    }

    /// Like [`Buffer::push`], for a caller that remembers the [`Buffer::matching`] of the series.
    #[inline]
    pub fn push_matching(&mut self, point: &Point, matching: Matching) -> bool {
        let mut is_selected = false;
        for position in 0..self.tracks.len() {
            if matching.0 & Matching::bit(position) != 0 {
                is_selected |= self.update(position, &point.series, |recent, retention| {
                    recent.push(point.time.as_millis(), point.value, retention)
                });
            }
        }
        is_selected
    }

    /// Lists the stored samples that fill the windows at `now`, for [`Buffer::restore`]. The
    /// selectors are those of [`Buffer::selectors`].
    pub fn missing(&self, now: Millis) -> Vec<Read> {
        let tracks = self
            .tracks
            .iter()
            .filter(|track| track.retention.length > 0);
        let read = |track: &Track| Read {
            selector: self.stored_selector(track),
            start: now - track.retention.length - track.retention.lookback(),
            end: now,
            ..track.read
        };
        tracks.map(read).collect()
    }

    /// Adds the stored rollups and samples of a series that are older than those it has. `index` is
    /// that of the [`Read`], and the data is as for [`StoredSeries::from_parts`].
    ///
    /// [`StoredSeries::from_parts`]: crate::StoredSeries::from_parts
    pub fn restore(
        &mut self,
        index: usize,
        series: &Arc<Series>,
        rollups: &[(Millis, Bucket)],
        samples: &[(Millis, f64)],
    ) {
        let position = self.tracks.iter().position(|t| t.indices.contains(&index));
        if let Some(position) = position {
            self.update(position, series, |recent, retention| {
                recent.restore(rollups, samples, retention);
                true
            });
        }
    }

    /// Removes what is too old for an evaluation at `now`. Call it before each evaluation, or at
    /// least every few seconds.
    pub fn expire(&mut self, now: Millis) {
        self.large.clear();
        for track in &mut self.tracks {
            track.entries.retain(|entry| {
                if !entry.recent.expire(now, &track.retention) {
                    return true;
                }
                match entry.recent.is_empty() {
                    true => self.usage.forget(entry),
                    false => self.usage.count(entry),
                }
                !entry.recent.is_empty()
            });
        }
    }

    /// Removes the series that `keep` rejects.
    pub fn retain(&mut self, mut keep: impl FnMut(&Series) -> bool) {
        self.retain_entries(|_, _, entry| keep(&entry.series));
    }

    /// Lists the series, once for each distinct selector that matches them.
    pub fn series(&self) -> impl Iterator<Item = &Arc<Series>> {
        let entries = self.tracks.iter().flat_map(|track| track.entries.iter());
        entries.map(|entry| &entry.series)
    }

    /// Returns a view with only the series that `is_visible` accepts.
    pub fn view<'a>(&'a self, is_visible: impl Fn(&Series) -> bool + 'a) -> impl Storage + 'a {
        View {
            buffer: self,
            is_visible,
        }
    }

    /// Returns the length of the longest window, or zero if the query has none.
    pub fn window(&self) -> Millis {
        let lengths = self.tracks.iter().map(|track| track.retention.length);
        lengths.max().unwrap_or_default()
    }

    /// Estimates the memory of the samples and their series, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.usage.total()
    }

    /// Returns the part of [`Buffer::memory_bytes`] that the host's and the daemon's series take.
    pub fn built_in_bytes(&self) -> usize {
        self.usage.built_in()
    }

    /// Changes the limit on its memory, and removes what no longer fits.
    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        if self.memory_bytes() > bytes_max + bytes_max / 8 {
            self.evict();
        }
    }

    /// Counts how often a series was refused or removed for lack of memory.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Returns whether a series of the host or the daemon has been dropped since the last call.
    pub fn take_has_dropped_built_in(&mut self) -> bool {
        std::mem::take(&mut self.has_dropped_built_in)
    }

    /// Returns the selectors that match a series.
    pub fn matching(&self, key: &SeriesKey) -> Matching {
        let attached = node_labels(&self.node, key);
        let selectors = self.tracks.iter().map(|track| &track.read.selector);
        let matched = selectors.enumerate().filter(|(_, one)| {
            matches_series(one, key, &attached) && !self.host_targets.hides(one, key)
        });
        Matching(matched.fold(0, |bits, (position, _)| bits | Matching::bit(position)))
    }

    /// Returns the series with this key, if it has samples of it.
    pub fn find(&self, key: &SeriesKey) -> Option<&Arc<Series>> {
        let mut all = self.tracks.iter().map(|track| &track.entries);
        all.find_map(|entries| Some(&entries[entries.find_key(key)?].series))
    }

    fn stored_selector(&self, track: &Track) -> Selector {
        track
            .read
            .selector
            .filtered(|matcher| !self.node.1.contains_key(matcher.label()))
    }

    /// Changes the samples of a series, and then enforces the limit. `change` returns whether their size may have
    /// changed. Returns whether the track selects the series.
    #[inline]
    fn update(
        &mut self,
        position: usize,
        series: &Arc<Series>,
        change: impl FnOnce(&mut Recent, &Retention) -> bool,
    ) -> bool {
        let known = self.tracks[position].entries.find_series(series);
        let slot = match known.map_or_else(|| self.resolve(position, series), Ok) {
            Ok(slot) => slot,
            Err(Absence::NotSelected) => return false,
            Err(Absence::NoRoom) => {
                self.dropped += 1;
                self.has_dropped_built_in |= series.is_built_in();
                return true;
            }
        };

        let track = &mut self.tracks[position];
        let entry = &mut track.entries[slot];
        if change(&mut entry.recent, &track.retention) {
            self.usage.count(entry);
        }

        if self.memory_bytes() > self.bytes_max + self.bytes_max / 8 {
            self.evict();
        }
        true
    }

    /// Finds the entry of a series by its key, or adds one.
    fn resolve(&mut self, position: usize, series: &Arc<Series>) -> Result<Slot, Absence> {
        let key = &series.key;
        let Track { read, entries, .. } = &mut self.tracks[position];
        let selector = &read.selector;
        if !selector.matches_name(&key.metric) {
            return Err(Absence::NotSelected);
        }
        if let Some(slot) = entries.find_key(key) {
            // A restored series has no producer until it is measured again.
            if series.producer.is_some() {
                self.usage.forget(&mut entries[slot]);
                entries.set_series(slot, series);
                self.usage.count(&mut entries[slot]);
            }
            return Ok(slot);
        }

        let attached = node_labels(&self.node, key);
        if !matches_series(selector, key, &attached) || self.host_targets.hides(selector, key) {
            return Err(Absence::NotSelected);
        }
        if !self.has_room_for(series) {
            return Err(Absence::NoRoom);
        }
        let mut entry = Entry::new(series, series_labels(key, &attached));
        self.usage.count(&mut entry);
        Ok(self.tracks[position].entries.insert(entry))
    }

    fn has_room_for(&mut self, series: &Series) -> bool {
        self.memory_bytes() < self.bytes_max
            || self.usage.largest() != *share(series)
            || !goes_first(self.large_instances(share(series).clone()), series)
    }

    fn large_instances(&mut self, producer: Option<Principal>) -> &[String] {
        self.large.entry(producer).or_insert_with_key(|producer| {
            let mut sizes = BTreeMap::<&str, usize>::new();
            let entries = self.tracks.iter().flat_map(|track| track.entries.iter());
            for entry in entries.filter(|entry| share(&entry.series) == producer) {
                *sizes.entry(&entry.series.key.target).or_default() += entry.bytes;
            }
            sizes.retain(|_, bytes| *bytes > self.bytes_max / LARGE_DIVISOR);
            sizes.into_keys().map(String::from).collect()
        })
    }

    /// Summarises and then removes series of the largest producers, until the memory is within its
    /// limit.
    fn evict(&mut self) {
        while self.memory_bytes() > self.bytes_max {
            let producer = self.usage.largest();
            self.retain_entries(|_, _, entry| {
                if *share(&entry.series) == producer {
                    entry.recent.roll_up(entry.series.kind);
                }
                true
            });

            if self.usage.largest() != producer {
                continue;
            }
            let mut excess = self.memory_bytes().saturating_sub(self.bytes_max);
            let mut removed = 0;
            let large = self.large_instances(producer.clone()).to_vec();
            self.retain_entries(|_, _, entry| {
                let is_removed = excess > 0
                    && *share(&entry.series) == producer
                    && goes_first(&large, &entry.series);
                if is_removed {
                    excess = excess.saturating_sub(entry.bytes);
                    removed += 1;
                }
                !is_removed
            });
            self.dropped += removed;
            self.has_dropped_built_in |= producer.is_none() && removed > 0;
        }
    }

    /// Keeps the entries that `keep` accepts, which may change them, and recounts the memory.
    fn retain_entries(&mut self, mut keep: impl FnMut(&Read, &Retention, &mut Entry) -> bool) {
        self.large.clear();
        for track in &mut self.tracks {
            track.entries.retain(|entry| {
                let is_kept = keep(&track.read, &track.retention, entry);
                match is_kept {
                    true => self.usage.count(entry),
                    false => self.usage.forget(entry),
                }
                is_kept
            });
        }
    }
}

impl Storage for Buffer {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), Error> {
        self.view(|_| true).select(read, visit)
    }

    fn lend(&self, read: &Read, visit: &mut Borrower<'_>) -> Result<(), Error> {
        self.view(|_| true).lend(read, visit)
    }
}

struct View<'a, F> {
    buffer: &'a Buffer,
    is_visible: F,
}

impl<F: Fn(&Series) -> bool> Storage for View<'_, F> {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), Error> {
        self.lend(read, &mut |series| visit(series.to_stored()))
    }

    fn lend(&self, read: &Read, visit: &mut Borrower<'_>) -> Result<(), Error> {
        let mut tracks = self.buffer.tracks.iter();
        let Some(track) = tracks.find(|track| track.indices.contains(&read.index)) else {
            return Err(Error::Storage("the buffer is for another query".into()));
        };
        for entry in track.entries.iter() {
            if (self.is_visible)(&entry.series) {
                entry.lend(read, &track.retention, visit)?;
            }
        }
        Ok(())
    }
}

impl Track {
    fn new(read: Read, reach: Millis) -> Track {
        Track {
            retention: Retention {
                length: reach,
                detail: read.detail,
            },
            indices: vec![read.index],
            read,
            entries: Entries::default(),
        }
    }

    /// Returns whether `other` would keep the same samples, and ask for the same stored ones.
    fn can_serve(&self, other: &Track) -> bool {
        let read = Read {
            index: self.read.index,
            ..other.read.clone()
        };
        self.retention == other.retention && self.read == read
    }
}

impl Matching {
    /// Returns whether the query does not select the series.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Tracks can share a bit, because each also tests its own selector.
    fn bit(position: usize) -> u64 {
        1 << (position % u64::BITS as usize)
    }
}

/// Appends, for each selector, how long before the evaluation time its oldest window starts.
fn collect_reaches(expr: &Expr, outer: Millis, reaches: &mut Vec<Millis>) {
    let reach = match expr {
        Expr::Instant(one) if one.timing.edges == Some(Edges::Smoothed) => {
            outer + one.timing.offset + LOOKBACK
        }
        Expr::Instant(one) => outer + one.timing.offset,
        Expr::Range(one, range) => {
            outer + one.timing.offset + range + one.timing.edges.map_or(0, |_| LOOKBACK)
        }
        Expr::Subquery(subquery) => outer + subquery.timing.offset + subquery.range,
        _ => outer,
    };
    if matches!(expr, Expr::Instant(_) | Expr::Range(..)) {
        reaches.push(reach.max(0));
    }
    for child in expr.children() {
        collect_reaches(child, reach, reaches);
    }
}

fn node_labels(node: &(String, LabelSet), key: &SeriesKey) -> LabelSet {
    if key.target == node.0 {
        node.1.clone()
    } else {
        LabelSet::new()
    }
}

/// Returns whether a series is among the first to go of a producer with these `large` instances.
fn goes_first(large: &[String], series: &Series) -> bool {
    large.is_empty() || large.contains(&series.key.target)
}
