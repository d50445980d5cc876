//! Decides which pages to delete, by their age.
//!
//! A page of rollups is read in place of finer pages that no longer have all its numbers. Those
//! finer pages are therefore deleted together.

use crate::log::Part;
use crate::page::is_far_ahead;
use crate::{Content, Level, Log, Numbers, PageInfo, Tier};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// Milliseconds of process lists that outlast samples, because they show why a node stopped.
const LAST_PROCESSES: i64 = 86_400_000;

/// The times before which the data of each tier expires.
#[derive(Clone, Copy, Debug)]
pub struct Cutoffs {
    /// In Unix seconds.
    pub(crate) now: i64,
    /// In Unix milliseconds.
    tiers: [i64; 3],
}

/// How far back a log reaches in one tier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reach {
    /// The Unix second from which it has this resolution or a finer one.
    pub since: i64,
    /// Whether data is missing that has not expired. `since` is then that of the shortest part.
    pub is_shortened: bool,
}

impl Cutoffs {
    /// Returns the cutoffs of a store at the Unix second `now`.
    ///
    /// Only the periods in which the store's `own` log was recording count. A clock that jumps
    /// ahead, or a long stop, therefore ages a tier by at most one of its pages.
    pub fn new<P: AsRef<PageInfo> + Clone>(
        own: &Log<P>,
        retention: [Duration; 3],
        now: i64,
    ) -> Cutoffs {
        let cutoff = |tier: Tier| {
            let level = *tier.levels().end();
            let pages = own.at_levels(Level::Live..=level).map(P::as_ref);
            let recorded = pages.filter(|info| info.import().is_none());
            let mut spans = BTreeMap::new();
            for info in recorded {
                // A block that joins others counts for as many hours as they did.
                let hour = Level::Block.span();
                let length = (info.last / 1000).saturating_sub(info.created);
                let joined = (length.clamp(0, Level::Minutes.span()) + hour / 2) / hour * hour;
                let span = spans.entry(info.created).or_insert(level.span());
                *span = joined.max(*span);
            }

            let mut position = now;
            let mut remaining = retention[tier as usize].as_secs() as i64;
            for (&start, &span) in spans.range(..now).rev() {
                let in_use = position.saturating_sub(start).min(span);
                if in_use >= remaining {
                    break;
                }
                remaining -= in_use;
                position = start;
            }
            position.saturating_sub(remaining).saturating_mul(1000)
        };
        let tiers = Tier::ALL.map(cutoff);
        Cutoffs { now, tiers }
    }

    pub(crate) fn has_passed(&self, info: &PageInfo, tier: Tier) -> bool {
        info.end(self.now) < self.tiers[tier as usize]
    }
}

impl<P: AsRef<PageInfo> + Clone> Log<P> {
    /// Returns whether the log lacks a page that has not expired.
    pub fn wants(&self, info: &PageInfo, cutoffs: &Cutoffs) -> bool {
        match self.parts.get(&info.part) {
            Some(part) => {
                !self.has(info) && !self.is_expired(part, info, cutoffs, &OnceCell::new())
            }
            None => !cutoffs.has_passed(info, Tier::Hour),
        }
    }

    /// Removes the pages that have expired, and returns them.
    pub fn expire(&mut self, cutoffs: &Cutoffs) -> Vec<P> {
        let mut expired = Vec::new();
        for part in self.parts.values() {
            let (pages, replaced) = (self.infos(part), OnceCell::new());
            let old = pages.filter(|(_, info)| self.is_expired(part, info, cutoffs, &replaced));
            expired.extend(old.map(|(id, _)| id));
        }
        self.remove(&expired)
    }

    /// Returns how far back the samples reach in `tier`, if there are any.
    pub fn reach(&self, tier: Tier, cutoffs: &Cutoffs) -> Option<Reach> {
        let is_usual = |info: &&PageInfo| {
            info.content == Content::Samples && !is_far_ahead(info.first, cutoffs.now)
        };
        let of_part = |part: &Part| {
            let pages = || self.infos(part).map(|(_, info)| info).filter(is_usual);
            let fine = pages().filter(|info| info.tier() <= tier);
            let numbers = part.numbers(..=*tier.levels().end());
            let replacing =
                || pages().filter(|info| info.tier() > tier && !numbers.covers(&info.numbers));
            let reach = Reach {
                since: fine.map(|info| info.first / 1000).min()?,
                is_shortened: replacing().any(|info| !cutoffs.has_passed(info, tier)),
            };
            // A part without 1-minute rollups keeps its samples for longer than the others.
            let outlasts =
                tier == Tier::Raw && !replacing().any(|info| info.tier() == Tier::Minute);
            Some((outlasts, reach))
        };
        let all = Vec::from_iter(self.parts.values().filter_map(of_part));
        let shortened = all.iter().filter(|(_, reach)| reach.is_shortened);
        let shortest = shortened.max_by_key(|(_, reach)| reach.since);
        let longest = all
            .iter()
            .min_by_key(|(outlasts, reach)| (*outlasts, reach.since));
        shortest.or(longest).map(|(_, reach)| *reach)
    }

    /// `replaced` keeps, for each tier of this part, the numbers that old enough rollups replace.
    fn is_expired(
        &self,
        part: &Part,
        info: &PageInfo,
        cutoffs: &Cutoffs,
        replaced: &OnceCell<[Numbers; 3]>,
    ) -> bool {
        if cutoffs.has_passed(info, Tier::Hour) {
            return true;
        }
        let mut coarser = Tier::ALL[info.tier() as usize..].iter();
        if !coarser.any(|tier| cutoffs.has_passed(info, *tier)) {
            return false;
        }
        let pages = || self.infos(part).map(|(_, info)| info);
        match info.content {
            Content::Events => false,
            Content::Processes => {
                let newest = pages().map(|info| info.end(cutoffs.now)).max();
                let is_last =
                    newest.is_none_or(|end| end.saturating_sub(info.last) < LAST_PROCESSES);
                !is_last || cutoffs.has_passed(info, Tier::Minute)
            }
            // Samples without rollups stay as long as those would, as do the last days of a dead node.
            Content::Samples => {
                let replaced_in = |tier: Tier| {
                    let is_old_parent = |parent: &&PageInfo| {
                        parent.tier() > tier
                            && cutoffs.has_passed(parent, Tier::ALL[parent.tier() as usize - 1])
                    };
                    let parents = pages().filter(is_old_parent);
                    parents.map(|parent| &parent.numbers).collect()
                };
                let replaced = replaced.get_or_init(|| Tier::ALL.map(replaced_in));
                replaced[info.tier() as usize].covers(&info.numbers)
            }
        }
    }
}
