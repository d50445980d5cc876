//! Decides which pages to delete, by their age and by the size limit.
//!
//! A page of rollups is read in place of finer pages that no longer have all its numbers. Those
//! finer pages are therefore deleted together.

use crate::log::Part;
use crate::page::is_far_ahead;
use crate::{Content, Level, Log, Numbers, PageId, PageInfo, Tier};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The relative sizes that the tiers of a part keep at the size limit. Rollups get more if they
/// would otherwise not reach further back than the finer tier.
const TIER_SHARES: [u64; 3] = [4, 1, 1];
/// Milliseconds of process lists that outlast samples, because they show why a node stopped.
const LAST_PROCESSES: i64 = 86_400_000;

/// The times before which the data of each tier expires.
#[derive(Clone, Copy, Debug)]
pub struct Cutoffs {
    /// In Unix seconds.
    now: i64,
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
            let starts = BTreeSet::from_iter(recorded.map(|info| info.created));

            let mut position = now;
            let mut remaining = retention[tier as usize].as_secs() as i64;
            for &start in starts.range(..now).rev() {
                let in_use = position.saturating_sub(start).min(level.span());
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

    fn has_passed(&self, info: &PageInfo, tier: Tier) -> bool {
        info.end(self.now) < self.tiers[tier as usize]
    }
}

impl<P: AsRef<PageInfo> + Clone> Log<P> {
    /// Returns whether the log should take a page. If it `is_full`, it takes none that it would
    /// delete first.
    pub fn wants(&self, info: &PageInfo, cutoffs: &Cutoffs, is_full: bool) -> bool {
        let Some(part) = self.parts.get(&info.part) else {
            return !cutoffs.has_passed(info, Tier::Hour);
        };
        if self.has(info) || self.is_expired(part, info, cutoffs) {
            return false;
        }
        let pages = self.infos(part).map(|(_, own)| own);
        let same_tier = pages.filter(|own| own.tier() == info.tier());
        let oldest = same_tier.map(|own| own.first).min();
        !is_full || info.level < Level::Block || oldest.is_none_or(|oldest| info.last >= oldest)
    }

    /// Removes the pages that have expired, and returns them.
    pub fn expire(&mut self, cutoffs: &Cutoffs) -> Vec<P> {
        let mut expired = Vec::new();
        for part in self.parts.values() {
            let pages = self.infos(part);
            let old = pages.filter(|(_, info)| self.is_expired(part, info, cutoffs));
            expired.extend(old.map(|(id, _)| id));
        }
        self.remove(&expired)
    }

    /// Removes the oldest data of the largest part, from the tier that exceeds its share most.
    /// A small part therefore loses nothing because of a large one. `now` is in Unix seconds.
    pub fn evict(&mut self, now: i64) -> Vec<P> {
        let Some(part) = self.parts.values().max_by_key(|part| part.bytes(..)) else {
            return Vec::new();
        };
        let excess = |tier: Tier| part.bytes(tier.levels()) / TIER_SHARES[tier as usize];
        let candidates = Tier::ALL.map(|tier| Some((excess(tier), self.oldest(part, tier, now)?)));
        let (_, ids) = candidates.into_iter().flatten().max().unwrap_or_default();
        self.remove(&ids)
    }

    /// Returns the Unix millisecond from which there is data in every part that [`Log::evict`] may have shortened. Those
    /// are the parts whose size is near that of the largest.
    pub fn start_of_large_parts(&self) -> Option<i64> {
        let largest = self.parts.values().map(|part| part.bytes(..)).max()?;
        let large = self
            .parts
            .values()
            .filter(|part| part.bytes(..) >= largest / 4);
        large
            .filter_map(|part| self.infos(part).map(|(_, info)| info.first).min())
            .max()
    }

    /// Lists the pages that go with the oldest one of a tier, unless the tier needs them to reach
    /// further back than the finer ones.
    fn oldest(&self, part: &Part, tier: Tier, now: i64) -> Option<Vec<PageId>> {
        let pages = || self.infos(part).map(|(_, info)| info);
        let of_tier = || pages().filter(|info| info.tier() == tier);
        let oldest =
            of_tier().min_by_key(|info| (!is_far_ahead(info.first, now), info.end(now)))?;
        let is_parent = |info: &&PageInfo| {
            info.tier() as usize == tier as usize + 1 && info.numbers.covers(&oldest.numbers)
        };
        let numbers = &pages().find(is_parent).unwrap_or(oldest).numbers;

        let kept = of_tier().filter(|info| !numbers.covers(&info.numbers));
        let start = kept.map(|info| info.first).min().unwrap_or(i64::MAX);
        if pages().any(|info| info.tier() < tier && info.first <= start) {
            return None;
        }
        let family = self
            .infos(part)
            .filter(|(_, info)| info.tier() <= tier && numbers.covers(&info.numbers));
        Some(family.map(|(id, _)| id).collect())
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
            let mut coarser = pages().filter(|info| info.tier() > tier);
            Some(Reach {
                since: fine.map(|info| info.first / 1000).min()?,
                is_shortened: coarser
                    .any(|info| !cutoffs.has_passed(info, tier) && !numbers.covers(&info.numbers)),
            })
        };
        let all = Vec::from_iter(self.parts.values().filter_map(of_part));
        let shortened = all.iter().filter(|reach| reach.is_shortened);
        let shortest = shortened.max_by_key(|reach| reach.since);
        shortest.or(all.iter().min_by_key(|r| r.since)).copied()
    }

    fn is_expired(&self, part: &Part, info: &PageInfo, cutoffs: &Cutoffs) -> bool {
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
            // The last hours of a dead node have no rollups, so they stay as long as those would.
            Content::Samples => {
                let is_old_parent = |parent: &&PageInfo| {
                    parent.tier() > info.tier()
                        && parent.numbers.overlaps(&info.numbers)
                        && cutoffs.has_passed(parent, Tier::ALL[parent.tier() as usize - 1])
                };
                let parents = pages().filter(is_old_parent);
                Numbers::from_iter(parents.map(|parent| &parent.numbers)).covers(&info.numbers)
            }
        }
    }

    fn infos<'a>(&'a self, part: &'a Part) -> impl Iterator<Item = (PageId, &'a PageInfo)> {
        part.ids(..).map(|id| (id, self.pages[&id].as_ref()))
    }
}

/// Returns the seconds of each tier that [`Log::evict`] leaves in `bytes`, up to its `retention`.
/// `rates` has the bytes by which each tier grows in a second.
pub fn seconds_that_fit(bytes: f64, rates: [f64; 3], retention: [Duration; 3]) -> [f64; 3] {
    let reach = |bytes_per_share: f64| {
        let mut finer = 0.0_f64;
        [0, 1, 2].map(|tier: usize| {
            let own = bytes_per_share * TIER_SHARES[tier] as f64 / rates[tier];
            finer = own.max(finer).min(retention[tier].as_secs_f64());
            finer
        })
    };

    // A bisection finds the size of one share.
    let mut bounds = 0.0..bytes;
    for _ in 0..f64::MANTISSA_DIGITS {
        let middle = f64::midpoint(bounds.start, bounds.end);
        let tiers = reach(middle).into_iter().zip(rates);
        match tiers.map(|(seconds, rate)| seconds * rate).sum::<f64>() <= bytes {
            true => bounds.start = middle,
            false => bounds.end = middle,
        }
    }
    reach(bounds.end)
}

/// Returns the copy that must shrink when a store is full, or `None` if its own log must.
///
/// The own log keeps half of the space, and what the copies do not need. Each copy is given with
/// the node that it is charged to and its size. The node with the most loses first.
pub fn largest_log<K: Copy + Ord>(own_bytes: u64, copies: &[(K, K, u64)]) -> Option<K> {
    let mut charged = BTreeMap::<K, u64>::new();
    for (_, node, bytes) in copies {
        *charged.entry(*node).or_default() += bytes;
    }
    if own_bytes >= charged.values().sum() {
        return None;
    }
    let largest = copies
        .iter()
        .max_by_key(|(_, node, bytes)| (charged[node], *bytes));
    largest.map(|(log, ..)| *log)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;
    const RETENTION: [Duration; 3] = [Duration::from_hours(1 << 20); 3];

    fn page(level: Level, end: i64, rate: f64) -> PageInfo {
        let start = end - level.span();
        PageInfo {
            part: "host".into(),
            content: Content::Samples,
            level,
            numbers: (start as u128..end as u128).into(),
            first: start * 1000,
            last: end * 1000 - 1,
            created: start,
            rows: 1,
            bytes: (rate * level.span() as f64) as u64,
            follows: 0,
            list: None,
        }
    }

    #[test]
    fn coarser_tiers_reach_further_and_samples_as_far_as_forecast() {
        const BYTES: u64 = 4 << 30;
        for rates in [[1000.0, 2000.0, 50.0], [2000.0, 100.0, 5.0], [500.0; 3]] {
            let mut log = Log::default();
            let now = 64 * DAY;
            for end in (3600..=now).step_by(3600) {
                for (level, rate) in Level::ALL[Level::Block as usize..].iter().zip(rates) {
                    if end % level.span() == 0 {
                        log.insert(page(*level, end, rate));
                    }
                }
                while log.bytes() > BYTES {
                    assert!(!log.evict(end).is_empty());
                }
            }

            let cutoffs = Cutoffs::new(&log, RETENTION, now);
            let since = Tier::ALL.map(|tier| log.reach(tier, &cutoffs).expect("data").since);
            assert!(
                since.is_sorted_by(|finer, coarser| coarser < finer || *finer == 0),
                "{since:?}"
            );
            let forecast = seconds_that_fit(BYTES as f64, rates, RETENTION)[0] as i64;
            assert!(
                (now - since[0] - forecast).abs() <= Level::Hours.span(),
                "{since:?} {forecast}"
            );
        }
    }
}
