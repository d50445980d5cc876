//! The table of series, which gives each series the number under which its chunks are stored.
//!
//! Rows are appended, and no index orders them by their labels. Writers find a number in a map of
//! hashes that holds the live series and those that ended recently. A series that returns after it
//! has left the map gets a second row.

mod cursor;
mod hash;
mod rows;

pub use cursor::SeriesFilter;
pub(crate) use cursor::{Restored, SeriesCursor};
pub(crate) use hash::KeyHash;
pub(crate) use rows::{decode_labels, kind};

use crate::blocks::{self, BATCH_BYTES};
use crate::error::Result;
use crate::origin;
use hash::KeyMap;
use peermon_model::Principal;
use peermon_model::{Kind, Point, Series, SeriesKey, Timestamp, Unit};
use rows::{NewRow, Row};
use rusqlite::Connection;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};

/// Rows written per transaction. Each can be on another page, so this bounds the write-ahead log.
const BATCH_ROWS: usize = 1024;
/// A producer's share is one row for this many bytes of the store.
const BYTES_PER_SHARED_ROW: i64 = 4096;
/// Another node has this fraction of a share, because a store has copies of several.
const AUTHOR_SHARE_DIVISOR: i64 = 2;
/// Once the table holds this many shares, a share shrinks by [`CROWDED_SHARE_DIVISOR`]. Many
/// producers therefore cannot fill the store with rows, and a new one still has some.
const SHARES_MAX: i64 = 4;
const CROWDED_SHARE_DIVISOR: i64 = 64;
/// Ended series that the map holds for an hour or two, so that a large source can fail and return.
const ENDED_MAX: usize = 100_000;
/// Ended series that the map holds for any length of time, such as those of a daily job.
const ENDED_KEPT: usize = 16_384;
/// Fewer ended series wait for the next sweep, so that one that comes and goes causes few writes.
const ENDING_MAX: usize = 256;
/// Batches of ended series that one save or step of maintenance writes, which bounds its duration.
const ENDING_BATCHES_MAX: usize = 8;
/// Seconds between sweeps, which end the series that have had no sample since the previous one.
const SWEEP_INTERVAL: i64 = 3600;
/// The first sweep is sooner, because a restart leaves series without an end marker.
const FIRST_SWEEP_DELAY: i64 = 600;
/// Sooner still if such series exceed a share, as on a node that restarts every few minutes.
const CROWDED_SWEEP_DELAY: i64 = 30;

#[derive(Debug)]
struct Entry {
    number: u32,
    /// The time of the newest sample in Unix seconds, rounded up.
    last: i64,
    unit: Unit,
    kind: Kind,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// It has had a sample since the last sweep.
    Active,
    Idle,
    /// It has ended, but its row does not say so yet.
    Ending,
    Ended,
}

#[derive(Debug, Default)]
pub(crate) struct Catalog {
    hasher: RandomState,
    entries: KeyMap<Entry>,
    /// The entries in [`State::Ending`].
    ending: HashSet<KeyHash>,
    /// The entries that reached [`State::Ended`], oldest first, with `sweeps` at that time.
    ended: VecDeque<(KeyHash, u32)>,
    sweeps: u32,
    sweep_due: Option<i64>,
    /// The total weight of each producer's rows, by the producer's ID.
    usage: HashMap<i64, i64>,
    /// The names of the producers whose new series did not fit.
    refused: BTreeSet<String>,
}

impl Catalog {
    /// Reads the live series, and those that ended last.
    pub(crate) fn load(db: &Connection) -> Result<Catalog> {
        let mut catalog = Catalog {
            usage: rows::usage(db)?,
            ..Catalog::default()
        };
        rows::visit_recent(db, ENDED_KEPT, |row| {
            let hash = catalog.hash(&row.origin, &row.key);
            let mut state = State::Idle;
            if row.has_ended {
                state = State::Ended;
                catalog.ended.push_back((hash, 0));
            }
            let entry = Entry {
                number: row.number,
                last: row.last,
                unit: row.unit,
                kind: row.kind,
                state,
            };
            catalog.entries.insert(hash, entry);
        })?;
        Ok(catalog)
    }

    pub(crate) fn hash(&self, origin: &str, key: &SeriesKey) -> KeyHash {
        KeyHash(self.hasher.hash_one((origin, key)))
    }

    /// Gives the series of `points` a live row, as far as their producers' shares of a store of
    /// `budget` bytes allow.
    pub(crate) fn register(
        &mut self,
        db: &Connection,
        origin: &str,
        points: &[(KeyHash, &Point)],
        budget: i64,
    ) -> Result<()> {
        let mut seen = HashSet::new();
        let mut changed = Vec::new();
        let mut new = Vec::new();
        for &(hash, point) in points.iter().filter(|(_, point)| !point.is_end()) {
            let series = &*point.series;
            let Some(entry) = self.entries.get_mut(&hash) else {
                new.extend(seen.insert(hash).then_some((hash, point)));
                continue;
            };
            if entry.state == State::Ending {
                entry.state = State::Active;
                self.ending.remove(&hash);
            }
            let is_changed = entry.state == State::Ended
                || entry.unit != series.unit
                || entry.kind != series.kind;
            if is_changed && seen.insert(hash) {
                changed.push((hash, series));
            }
        }

        // Series that have returned come first, so that new ones do not replace them.
        for batch in changed.chunks(BATCH_ROWS / 2) {
            self.reopen(db, batch)?;
        }

        // In this order, a transaction extends few pages of the index.
        new.sort_by_key(|&(_, point)| (&point.series.producer, &point.series.key.metric));
        for group in new.chunk_by(|a, b| a.1.series.producer == b.1.series.producer) {
            let owner = Share::find(db, origin, &group[0].1.series, budget)?;
            let mut group = group.iter().peekable();
            while group.peek().is_some() {
                let mut batch = Vec::new();
                let mut bytes = 0;
                while batch.len() < BATCH_ROWS
                    && bytes < BATCH_BYTES
                    && let Some(&(hash, point)) = group.next()
                {
                    let row = NewRow::new(origin, &point.series, ceil_seconds(point.time));
                    bytes += row.bytes();
                    batch.push((hash, row));
                }
                self.insert(db, &owner, &batch)?;
            }
        }
        Ok(())
    }

    /// Returns whether [`Catalog::record`] accepts the samples of a series.
    pub(crate) fn is_registered(&self, hash: KeyHash) -> bool {
        let entry = self.entries.get(&hash);
        entry.is_some_and(|entry| entry.state != State::Ended)
    }

    /// Notes a sample or end marker, and returns the number of its series if that is registered.
    pub(crate) fn record(&mut self, hash: KeyHash, point: &Point) -> Option<u32> {
        let entry = self.entries.get_mut(&hash)?;
        match (entry.state, point.is_end()) {
            (State::Ended, _) => return None,
            (_, true) => {
                entry.state = State::Ending;
                self.ending.insert(hash);
            }
            (State::Ending, false) => {
                entry.state = State::Active;
                self.ending.remove(&hash);
            }
            (_, false) => entry.state = State::Active,
        }
        entry.last = entry.last.max(ceil_seconds(point.time));
        Some(entry.number)
    }

    /// Writes which series have ended. No stored sample is after `newest`, in Unix seconds.
    pub(crate) fn save(
        &mut self,
        db: &Connection,
        now: i64,
        newest: i64,
        budget: i64,
    ) -> Result<()> {
        let due = *self.sweep_due.get_or_insert_with(|| {
            let idle = self.entries.values().filter(|e| e.state == State::Idle);
            if idle.count() as i64 > budget / BYTES_PER_SHARED_ROW {
                now + CROWDED_SWEEP_DELAY
            } else {
                now + FIRST_SWEEP_DELAY
            }
        });
        // The second case is a clock that has stepped back.
        let should_sweep = now >= due || now < due - 2 * SWEEP_INTERVAL;
        if should_sweep {
            self.sweep_due = Some(now + SWEEP_INTERVAL);
            self.sweep(newest);
        }
        if should_sweep || self.ending.len() >= ENDING_MAX {
            self.write_ends(db, ENDING_BATCHES_MAX)?;
        }
        self.entries.shrink_to(self.entries.len() + BATCH_ROWS);
        self.ended.shrink_to(self.ended.len() + BATCH_ROWS);
        Ok(())
    }

    /// Writes some ended series if more are waiting than the next save would write, and returns
    /// whether it did. Only those that have been written can leave the memory.
    pub(crate) fn reduce_backlog(&mut self, db: &Connection) -> Result<bool> {
        let has_backlog = self.ending.len() > ENDING_BATCHES_MAX * BATCH_ROWS;
        if has_backlog {
            self.write_ends(db, ENDING_BATCHES_MAX)?;
        }
        Ok(has_backlog)
    }

    /// Deletes one batch of the series that ended before `cutoff`, in Unix seconds.
    pub(crate) fn expire(&mut self, db: &Connection, cutoff: i64) -> Result<()> {
        let mut expired = Vec::new();
        for &producer in self.usage.keys() {
            let limit = BATCH_ROWS - expired.len();
            expired.extend(rows::longest_ended(db, producer, cutoff, limit)?);
        }
        self.delete(db, &expired)
    }

    /// Deletes the series of an origin, and their chunks.
    pub(crate) fn withdraw(&mut self, db: &Connection, origin: &str) -> Result<()> {
        let mut after = 0;
        loop {
            let batch = rows::of_origin(db, origin, after, BATCH_ROWS)?;
            let Some(last) = batch.last() else {
                return Ok(());
            };
            after = last.number;
            for row in &batch {
                blocks::erase_series(db, row.number)?;
            }
            self.delete(db, &batch)?;
        }
    }

    /// Returns the producers whose new series were refused since the last call.
    pub(crate) fn take_refused(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.refused)
    }

    /// Marks rows as live, and updates their units and kinds.
    fn reopen(&mut self, db: &Connection, batch: &[(KeyHash, &Series)]) -> Result<()> {
        let transaction = db.unchecked_transaction()?;
        for (hash, series) in batch {
            rows::reopen(db, self.entries[hash].number, series)?;
        }
        transaction.commit()?;

        for (hash, series) in batch {
            let entry = self
                .entries
                .get_mut(hash)
                .expect("only known series change");
            entry.unit = series.unit;
            entry.kind = series.kind;
            entry.state = State::Active;
        }
        Ok(())
    }

    fn insert(
        &mut self,
        db: &Connection,
        owner: &Share,
        batch: &[(KeyHash, NewRow<'_>)],
    ) -> Result<()> {
        let needed = batch.iter().map(|(_, row)| row.weight()).sum();
        let mut room = self.make_room(db, owner, needed)?;

        let transaction = db.unchecked_transaction()?;
        let mut inserted = Vec::new();
        for (hash, row) in batch {
            if (row.weight() <= room || owner.principal.is_built_in())
                && let Some(number) = row.insert(db, owner.id)?
            {
                room -= row.weight();
                inserted.push((*hash, row, number));
            }
        }
        transaction.commit()?;

        if inserted.len() < batch.len() {
            self.refused.insert(owner.principal.describe());
        }
        for (hash, row, number) in inserted {
            *self.usage.entry(owner.id).or_default() += row.weight();
            let entry = Entry {
                number,
                last: row.time,
                unit: row.series.unit,
                kind: row.series.kind,
                state: State::Active,
            };
            self.entries.insert(hash, entry);
        }
        Ok(())
    }

    /// Deletes the owner's longest-ended series until rows of the weight `needed` fit its share.
    /// Returns the weight that it may add, which is less if too few have ended.
    fn make_room(&mut self, db: &Connection, owner: &Share, needed: i64) -> Result<i64> {
        let mut share = owner.weight_max;
        if self.usage.values().sum::<i64>() >= owner.total_max {
            share /= CROWDED_SHARE_DIVISOR;
        }
        let used = self.usage.get(&owner.id).copied().unwrap_or_default();
        let mut room = (share - used).max(0);
        if room >= needed {
            return Ok(room);
        }

        let limit = BATCH_ROWS.min((needed - room) as usize);
        let mut ended = rows::longest_ended(db, owner.id, i64::MAX, limit)?;
        if ended.len() < limit && !self.ending.is_empty() {
            self.write_ends(db, usize::MAX)?;
            ended = rows::longest_ended(db, owner.id, i64::MAX, limit)?;
        }

        let mut count = 0;
        while room < needed
            && let Some(row) = ended.get(count)
        {
            room += row.weight;
            count += 1;
        }
        self.delete(db, &ended[..count])?;
        Ok(room)
    }

    fn delete(&mut self, db: &Connection, batch: &[Row]) -> Result<()> {
        let transaction = db.unchecked_transaction()?;
        for row in batch {
            rows::delete(db, row.number)?;
        }
        transaction.commit()?;

        for row in batch {
            *self.usage.entry(row.producer).or_default() -= row.weight;
            let hash = self.hash(&row.origin, &row.key);
            let entry = self.entries.get(&hash);
            if entry.is_some_and(|entry| entry.number == row.number) {
                self.entries.remove(&hash);
                self.ending.remove(&hash);
            }
        }
        Ok(())
    }

    /// Ends the idle series, and forgets most of those that ended before the previous sweep.
    fn sweep(&mut self, newest: i64) {
        for (hash, entry) in &mut self.entries {
            match entry.state {
                State::Active => entry.state = State::Idle,
                State::Idle => {
                    // The time of a sample from before a restart is not known.
                    entry.last = entry.last.max(newest);
                    entry.state = State::Ending;
                    self.ending.insert(*hash);
                }
                State::Ending | State::Ended => {}
            }
        }

        let old = self
            .ended
            .partition_point(|(_, sweeps)| *sweeps < self.sweeps);
        self.forget(old.min(self.ended.len().saturating_sub(ENDED_KEPT)));
        self.sweeps += 1;
    }

    /// Writes up to `batches` transactions that mark rows as ended.
    fn write_ends(&mut self, db: &Connection, batches: usize) -> Result<()> {
        let numbered = |hash: &KeyHash| (self.entries[hash].number, *hash);
        let mut ending: Vec<_> = self.ending.iter().map(numbered).collect();
        ending.sort_unstable_by_key(|(number, _)| *number);

        for batch in ending.chunks(BATCH_ROWS).take(batches) {
            let transaction = db.unchecked_transaction()?;
            for (number, hash) in batch {
                rows::end(db, *number, self.entries[hash].last)?;
            }
            transaction.commit()?;

            for (_, hash) in batch {
                let entry = self.entries.get_mut(hash).expect("ending series are known");
                entry.state = State::Ended;
                self.ending.remove(hash);
                self.ended.push_back((*hash, self.sweeps));
            }
            self.forget(self.ended.len().saturating_sub(ENDED_MAX));
        }
        self.ending.shrink_to_fit();
        Ok(())
    }

    /// Removes the `count` series that ended first from the map, unless they have returned.
    fn forget(&mut self, count: usize) {
        for (hash, _) in self.ended.drain(..count) {
            let entry = self.entries.get(&hash);
            if entry.is_some_and(|entry| entry.state == State::Ended) {
                self.entries.remove(&hash);
            }
        }
    }
}

/// The part of the catalogue that new rows of one principal count towards.
struct Share {
    /// The principal's row in the table `producers`.
    id: i64,
    principal: Principal,
    weight_max: i64,
    /// The weight of all rows at which shares shrink.
    total_max: i64,
}

impl Share {
    fn find(db: &Connection, origin: &str, series: &Series, budget: i64) -> Result<Share> {
        let full = budget / BYTES_PER_SHARED_ROW;
        // A node can have any number of names, so its share follows its ID.
        let (principal, weight_max) = match origin::author(origin) {
            Some(author) => (Principal::Peer(author), full / AUTHOR_SHARE_DIVISOR),
            None => (series.producer.clone().unwrap_or(Principal::Host), full),
        };
        Ok(Share {
            id: rows::producer_id(db, &principal.to_string())?,
            principal,
            weight_max,
            total_max: full * SHARES_MAX,
        })
    }
}

fn ceil_seconds(time: Timestamp) -> i64 {
    time.as_millis().div_euclid(1000) + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LOCAL, Limits, Store};
    use peermon_model::SeriesId;
    use std::sync::Arc;

    /// Returns a sample and an end marker for each of `count` series.
    fn short_lived(count: usize, time: Timestamp) -> Vec<Point> {
        let points = (0..count).flat_map(|id| {
            let series = Arc::new(Series {
                id: SeriesId(0),
                key: SeriesKey::new("n1", "job").with_label("id", &id.to_string()),
                unit: Unit::Count,
                kind: Kind::Gauge,
                producer: None,
            });
            let end = Point::end(Arc::clone(&series), time);
            [
                Point {
                    series,
                    time,
                    value: 1.0,
                },
                end,
            ]
        });
        points.collect()
    }

    #[test]
    fn ended_series_leave_the_memory_soon() -> Result<()> {
        const START: i64 = 20_000 * 86_400;
        let directory = tempfile::TempDir::new()?;
        let mut store = Store::open(directory.path(), Limits::default())?;
        store.save(START)?;

        let count = 3 * ENDING_BATCHES_MAX * BATCH_ROWS;
        store.append(
            LOCAL,
            &short_lived(count, Timestamp::from_millis(START * 1000)),
        )?;
        store.save(START + 10)?;
        assert_eq!(store.head.series().count(), count);

        store.save(START + 60)?;
        assert_eq!(store.head.series().count(), 0);
        assert_eq!(store.catalog.ending.len(), 0);

        store.catalog.forget(count);
        store.save(START + 70)?;
        assert!(store.catalog.entries.capacity() <= 2 * BATCH_ROWS);
        Ok(())
    }
}
