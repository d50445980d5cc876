//! Says for which times a store has the samples of each part, so that a query can tell what its answer lacks.

use super::logs::Logs;
use super::recorder::CLOCK_LEAD_MAX;
use crate::error::Result;
use crate::head::{HOST, MAIN, OTHERS};
use crate::page::{Cache, Page};
use crate::read::{Scan, SeriesFilter, Snapshot};
use peermon_model::{NodeId, Selector};
use peermon_page_log::{Choice, Completeness, Content, Numbers};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// What a store has of one part of a log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredPart {
    /// The author of the log.
    pub author: NodeId,
    /// The author's name.
    pub author_name: String,
    /// The name of the part.
    pub name: String,
    /// The times for which the store has its samples.
    pub completeness: Completeness,
}

/// Which series a part can have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartContents {
    /// The built-in series of its author.
    Host,
    /// Those of any number of small producers, which come and go.
    Mixed,
    /// Those of one large producer or one import.
    OneProducer,
}

impl StoredPart {
    /// Lists the [gaps](Completeness::gaps) at the Unix millisecond `now`. It leaves out any before pages from a clock
    /// that was ahead, which would include the present.
    pub fn gaps(&self, now: i64) -> Vec<Range<i64>> {
        let mut gaps = self.completeness.gaps();
        gaps.retain(|gap| gap.end <= now.saturating_add(CLOCK_LEAD_MAX));
        gaps
    }

    /// Returns which series the part can have.
    pub fn contents(&self) -> PartContents {
        match self.name.as_str() {
            MAIN | HOST => PartContents::Host,
            OTHERS => PartContents::Mixed,
            _ => PartContents::OneProducer,
        }
    }
}

/// See [`Store::parts`](super::Store::parts).
pub(super) fn parts(logs: &Logs, is_served: impl Fn(NodeId) -> bool) -> Vec<StoredPart> {
    let mut parts = BTreeMap::new();
    for (&author, log) in logs.all.iter().filter(|(author, _)| is_served(**author)) {
        for name in log.pages.parts() {
            let part = StoredPart {
                author,
                author_name: log.name.clone(),
                name: name.clone(),
                completeness: log.pages.completeness(name),
            };
            parts.insert((author, name), part);
        }
    }

    let is_wanted = |author| is_served(author) || !logs.all.contains_key(&author);
    for tombstone in logs.tombstones.iter().filter(|one| is_wanted(one.author)) {
        let entry = parts.entry((tombstone.author, &tombstone.part));
        let part = entry.or_insert_with(|| StoredPart {
            author: tombstone.author,
            author_name: tombstone.name.clone(),
            name: tombstone.part.clone(),
            completeness: Completeness::default(),
        });
        part.completeness.handle_deletion(tombstone.until);
    }
    parts.into_values().collect()
}

/// See [`Store::has_series_beside`](super::Store::has_series_beside).
pub(super) fn has_series_beside(
    logs: &Logs,
    cache: &Cache,
    part: &StoredPart,
    gap: &Range<i64>,
    selectors: &[Selector],
) -> Result<Option<bool>> {
    let Some(log) = logs.all.get(&part.author) else {
        return Ok(None);
    };
    let is_later = |page: &&Page| {
        let info = page.info();
        info.part == part.name && info.content == Content::Samples && info.last > gap.end
    };
    // Of the pages that begin there, the coarsest covers the longest time.
    let order = |page: &&Page| {
        (
            page.info().follows.max(gap.end),
            std::cmp::Reverse(page.info().level),
        )
    };
    let Some(page) = log.pages.pages().filter(is_later).min_by_key(order) else {
        return Ok(None);
    };

    let snapshot = Snapshot {
        name: part.author_name.clone(),
        pages: vec![Choice {
            page: page.clone(),
            repeated: Numbers::default(),
        }],
        cache: cache.clone(),
        ..Snapshot::default()
    };
    let filter = SeriesFilter {
        selectors: selectors.into(),
        ..SeriesFilter::default()
    };
    let mut scan = Scan::new(&snapshot, &filter, i64::MIN)?;
    while !scan.is_done() {
        if scan.next()?.is_some() {
            return Ok(Some(true));
        }
    }
    Ok(Some(false))
}
