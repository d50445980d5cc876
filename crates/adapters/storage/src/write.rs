//! Appends samples to the store, and saves them.

use crate::blocks::{Block, LOG};
use crate::error::Result;
use crate::journal::Table;
use crate::origin;
use crate::store::Store;
use peermon_model::{NodeId, Point};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The memory beyond the limit that only the host's and the daemon's samples may use.
const BUILT_IN_RESERVE_BYTES: i64 = 4 << 20;
/// Another node may append samples of this fraction of the size limit in each quota period, so
/// that it cannot replace this node's history with its own.
const AUTHOR_BYTES_DIVISOR: i64 = 4;

/// The samples that were not stored because their producer's live series fill its share.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Refused {
    /// The number of samples.
    pub samples: u64,
    /// The names of the producers, such as `user ann`.
    pub producers: BTreeSet<String>,
}

impl Store {
    /// Appends samples and end markers. A flood is thinned to about one sample per series and
    /// second.
    ///
    /// If new series cannot be registered, the samples of the others are still appended. Those of
    /// the new ones wait for a save that can register them, unless they are from another node.
    pub fn append(&mut self, origin: &str, points: &[Point]) -> Result<()> {
        // A backfill has many samples of each series in a row.
        let mut hashed = Vec::with_capacity(points.len());
        for run in points.chunk_by(|a, b| Arc::ptr_eq(&a.series, &b.series)) {
            let hash = self.catalog.hash(origin, &run[0].series.key);
            hashed.extend(run.iter().map(|point| (hash, point)));
        }
        let is_local = origin == origin::LOCAL;
        // A series that is waiting must not be registered here, ahead of its older samples.
        let is_waiting = is_local && !self.unregistered.is_empty();
        let registered = if is_waiting {
            Ok(())
        } else {
            self.catalog
                .register(&self.db, origin, &hashed, self.budget)
        };
        let must_wait = is_waiting || (is_local && registered.is_err());

        let author = origin::author(origin);
        let before = self.head.bytes();
        let head_max = self.memory_max - self.unregistered.bytes();
        let bytes_max = author.map_or(head_max, |author| {
            let appended = self.appended.get(&author).copied().unwrap_or_default();
            head_max.min(before + self.budget / AUTHOR_BYTES_DIVISOR - appended)
        });
        // In a loop of their own, the lookups wait for memory at the same time.
        let record = |(hash, point)| (self.catalog.record(hash, point), hash, point);
        let numbered: Vec<_> = hashed.into_iter().map(record).collect();
        for (number, hash, point) in numbered {
            match number {
                Some(number) if self.head.bytes() < bytes_max + reserve_for(point) => {
                    self.head.push(number, point.time, point.value);
                }
                None if must_wait => {
                    let room = self.memory_max - self.head.bytes() + reserve_for(point);
                    self.dropped += u64::from(!self.unregistered.push(hash, point, room));
                }
                None if point.is_end() => {}
                None if registered.is_ok() => self.refused += 1,
                _ => self.dropped += 1,
            }
        }
        if let Some(author) = author {
            *self.appended.entry(author).or_default() += self.head.bytes() - before;
        }
        registered
    }

    /// Registers the series that [`Store::append`] could not, and appends their samples.
    pub(crate) fn register_again(&mut self) -> Result<()> {
        let first_samples = self.unregistered.first_samples();
        let registered =
            self.catalog
                .register(&self.db, origin::LOCAL, &first_samples, self.budget);

        let mut hashes = Vec::from_iter(first_samples.into_iter().map(|(hash, _)| hash));
        hashes.retain(|hash| registered.is_ok() || self.catalog.is_registered(*hash));
        for hash in hashes {
            for point in self.unregistered.take(hash) {
                match self.catalog.record(hash, &point) {
                    Some(number) => self.head.push(number, point.time, point.value),
                    None => self.refused += u64::from(!point.is_end()),
                }
            }
        }
        registered
    }

    /// Returns what was refused since the last call.
    pub fn take_refused(&mut self) -> Refused {
        Refused {
            samples: std::mem::take(&mut self.refused),
            producers: self.catalog.take_refused(),
        }
    }

    /// Deletes everything that these nodes have sent. Their most recent samples become unreadable at
    /// once, and leave the file within an hour. It reads whole tables, so call it rarely.
    pub fn withdraw(&mut self, authors: &BTreeSet<NodeId>) -> Result<()> {
        self.journal
            .withdraw(|origin| origin::is_from(origin, authors));
        self.withdraw_segments(authors)?;
        let db = &self.db;
        let all = "SELECT origin FROM series UNION SELECT origin FROM events
                   UNION SELECT origin FROM processes";
        let mut origins: Vec<String> = (db.prepare(all)?)
            .query_map([], |row| row.get(0))?
            .collect::<rusqlite::Result<_>>()?;
        origins.retain(|origin| origin::is_from(origin, authors));

        for origin in origins {
            Table::Events.withdraw(db, &origin)?;
            Table::Processes.withdraw(db, &origin)?;
            self.catalog.withdraw(db, &origin)?;
        }
        Ok(())
    }

    /// Writes the unsaved samples to `log`, together with the process lists, and then the events
    /// and the changes to the table of series.
    pub(crate) fn write_log(&mut self, log: &Block, now: i64) -> Result<()> {
        let db = &self.db;
        let lists = self.journal.due_lists(now);
        let write_lists = || self.journal.write_lists(db, &lists);
        self.head.save(db, log, now, write_lists)?;
        self.journal.forget_lists(&lists);
        self.journal.save_lists(db, now)?;
        self.journal.save_events(db)?;

        let stored = self.blocks.times();
        let newest = stored.as_ref().map_or(now, |times| times.end() / 1000 + 1);
        self.catalog.save(db, now, newest.max(now), self.budget)?;

        // While a head is being sealed, the times of its samples are not known here.
        if let Some(times) = stored
            && self.blocks.tier(LOG).count() == 1
        {
            let oldest = self.head.oldest().unwrap_or(i64::MAX).min(*times.start());
            self.catalog.expire(db, oldest.div_euclid(1000))?;
        }
        Ok(())
    }
}

fn reserve_for(point: &Point) -> i64 {
    BUILT_IN_RESERVE_BYTES * i64::from(point.series.is_built_in())
}
