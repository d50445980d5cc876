//! Decides which pages a full store deletes.
//!
//! The parts with one name form a *group*, whichever logs they are in. The largest group loses its oldest data. A
//! copy is therefore as long as the store's own log, the targets of all pollers begin on the same day, and a small
//! part loses nothing because of a large one.
//!
//! A group shrinks in one of two ways. *Thinning* deletes samples or 1-minute rollups of which there are coarser
//! rollups. *Cutting* deletes a period at all resolutions.

use crate::log::Part;
use crate::page::is_far_ahead;
use crate::{Level, Log, PageId, PageInfo, Tier};
use std::collections::BTreeMap;
use std::time::Duration;

/// The relative sizes that the tiers of a group keep at the size limit. Rollups get more if they
/// would otherwise not reach further back than the finer tier.
const TIER_SHARES: [u64; 3] = [4, 1, 1];

/// All logs of one store, each with the key `K` of its author.
#[derive(Debug)]
pub struct Groups<'a, K, P> {
    logs: Vec<(K, &'a Log<P>)>,
    /// The size of each group, by its name.
    bytes: BTreeMap<&'a str, u64>,
    /// In Unix seconds.
    now: i64,
}

/// One page of a group.
struct Member<'a, K> {
    author: K,
    info: &'a PageInfo,
    /// Whether its log has coarser rollups of all its data.
    has_rollups: bool,
}

/// One way to shrink a group.
struct Step<'a, K> {
    author: K,
    /// The step deletes the pages that this one covers, up to the resolution `tier`.
    period: &'a PageInfo,
    tier: Tier,
    /// The Unix millisecond at which that resolution begins now.
    start: i64,
}

impl<'a, K: Copy + PartialEq, P: AsRef<PageInfo> + Clone> Groups<'a, K, P> {
    /// Groups the parts of `logs` at the Unix second `now`.
    pub fn new(logs: impl IntoIterator<Item = (K, &'a Log<P>)>, now: i64) -> Self {
        let logs = Vec::from_iter(logs);
        let mut bytes = BTreeMap::new();
        for (name, part) in logs.iter().flat_map(|(_, log)| &log.parts) {
            *bytes.entry(name.as_str()).or_default() += part.bytes(..);
        }
        Groups { logs, bytes, now }
    }

    /// Returns the next pages to delete and the author of their log, or `None` if there are no pages.
    pub fn next_eviction(&self) -> Option<(K, Vec<PageId>)> {
        let (name, _) = self.bytes.iter().max_by_key(|(_, bytes)| **bytes)?;
        let members = self.members(name);
        let steps = Tier::ALL.map(|tier| self.step(&members, tier));

        // Pages that are older than the rest of their tier have no rollups, as after their author died. They
        // take the place of 1-hour rollups, and count as such.
        let mut sizes = [0; 3];
        for member in &members {
            let tier = member.info.tier();
            let step = steps[tier as usize].as_ref();
            let is_left_over =
                !member.has_rollups && step.is_some_and(|step| member.info.last < step.start);
            let counts_as = if is_left_over { Tier::Hour } else { tier };
            sizes[counts_as as usize] += member.info.cost();
        }

        let possible = || steps.iter().flatten();
        let outlasts_finer_tiers = |step: &&Step<'_, K>| {
            let rest = step.period.end(self.now).saturating_add(Tier::Hour.width());
            possible().all(|finer| finer.tier >= step.tier || finer.start > rest)
        };
        let excess =
            |step: &&Step<'_, K>| sizes[step.tier as usize] / TIER_SHARES[step.tier as usize];
        let step = possible().filter(outlasts_finer_tiers).max_by_key(excess)?;

        let (log, part) = self.part(step.author, name)?;
        let pages = log.infos(part).filter(|(_, info)| {
            info.tier() <= step.tier && step.period.numbers.covers(&info.numbers)
        });
        Some((step.author, pages.map(|(id, _)| id).collect()))
    }

    /// Returns whether a full store would delete this page of `author` before any that it has.
    pub fn would_evict_first(&self, author: K, info: &PageInfo) -> bool {
        let largest = self.bytes.values().copied().max().unwrap_or_default();
        let own = self.bytes.get(info.part.as_str()).copied();
        if info.level < Level::Block || own.unwrap_or_default() < largest / 4 * 3 {
            return false;
        }
        let part = self.part(author, &info.part);
        let has_rollups = part.is_some_and(|(_, part)| part.has_rollups_of(info));
        let mut rivals = self.members(&info.part);
        rivals.retain(|other| {
            !has_rollups || (other.has_rollups && other.info.tier() == info.tier())
        });
        rivals.iter().all(|other| info.last < other.info.first)
    }

    /// Returns how the group would lose the oldest data of `tier`. For [`Tier::Hour`] that is a cut.
    fn step(&self, members: &[Member<'a, K>], tier: Tier) -> Option<Step<'a, K>> {
        let is_candidate = |member: &&Member<'a, K>| match tier {
            Tier::Hour => !member.has_rollups,
            _ => member.has_rollups && member.info.tier() == tier,
        };
        let age = |member: &&Member<'a, K>| {
            (
                !is_far_ahead(member.info.first, self.now),
                member.info.end(self.now),
            )
        };
        let oldest = members.iter().filter(is_candidate).min_by_key(age)?;

        // A page of rollups is read in place of finer pages that no longer have all its numbers, so those go together.
        let is_parent = |other: &&Member<'a, K>| {
            other.author == oldest.author
                && other.info.tier() > tier
                && other.info.numbers.covers(&oldest.info.numbers)
        };
        let parents = members.iter().filter(is_parent);
        let parent = parents.min_by_key(|parent| parent.info.tier());
        Some(Step {
            author: oldest.author,
            period: parent.unwrap_or(oldest).info,
            tier,
            start: oldest.info.first,
        })
    }

    fn members(&self, name: &str) -> Vec<Member<'a, K>> {
        let mut members = Vec::new();
        for &(author, log) in &self.logs {
            let Some(part) = log.parts.get(name) else {
                continue;
            };
            members.extend(log.infos(part).map(|(_, info)| Member {
                author,
                info,
                has_rollups: part.has_rollups_of(info),
            }));
        }
        members
    }

    fn part(&self, author: K, name: &str) -> Option<(&'a Log<P>, &'a Part)> {
        let (_, log) = self.logs.iter().find(|(key, _)| *key == author)?;
        Some((log, log.parts.get(name)?))
    }
}

/// Returns the seconds of each tier that eviction leaves in `bytes`, up to its `retention`.
/// `rates` has the bytes by which each tier grows in a second.
pub fn seconds_that_fit(bytes: f64, rates: [f64; 3], retention: [Duration; 3]) -> [f64; 3] {
    let reach = |bytes_per_share: f64| {
        let mut finer = 0.0_f64;
        [0, 1, 2].map(|tier: usize| {
            let own = match rates[tier] == 0.0 && tier > 0 {
                true => finer,
                false => bytes_per_share * TIER_SHARES[tier] as f64 / rates[tier],
            };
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Content, Cutoffs};

    const DAY: i64 = 86_400;
    const RETENTION: [Duration; 3] = [Duration::from_hours(1 << 20); 3];
    const BYTES: u64 = 4 << 30;

    /// Adds the pages that an author completes at the Unix second `end`. `rates` has the bytes per second of each tier.
    fn record(log: &mut Log<PageInfo>, part: &str, end: i64, rates: [f64; 3]) {
        for (&level, rate) in Level::ALL[Level::Block as usize..].iter().zip(rates) {
            let start = end - level.span();
            if end % level.span() == 0 {
                log.insert(PageInfo {
                    part: part.into(),
                    content: Content::Samples,
                    level,
                    numbers: (start as u128..end as u128).into(),
                    first: start * 1000,
                    last: end * 1000 - 1,
                    created: start,
                    rows: 1,
                    bytes: (rate * level.span() as f64) as u64,
                    follows: (start * 1000 - 1).max(0),
                    list: None,
                    encoding: None,
                });
            }
        }
    }

    fn shrink(logs: &mut [Log<PageInfo>], now: i64) {
        while logs.iter().map(Log::bytes).sum::<u64>() > BYTES {
            let eviction = Groups::new(logs.iter().enumerate(), now).next_eviction();
            let (index, pages) = eviction.expect("something to delete");
            assert!(!logs[index].remove(&pages).is_empty());
        }
    }

    #[test]
    fn coarser_tiers_reach_further_and_samples_as_far_as_forecast() {
        for rates in [[1000.0, 2000.0, 50.0], [2000.0, 100.0, 5.0], [500.0; 3]] {
            let mut logs = [Log::default()];
            let now = 64 * DAY;
            for end in (3600..=now).step_by(3600) {
                record(&mut logs[0], "host", end, rates);
                shrink(&mut logs, end);
            }

            let [log] = logs;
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

    #[test]
    fn logs_of_any_size_begin_together_and_a_small_part_loses_nothing() {
        let mut logs = [Log::default(), Log::default(), Log::default()];
        let now = 48 * DAY;
        for end in (3600..=now).step_by(3600) {
            record(&mut logs[0], "others", end, [2000.0, 1600.0, 1200.0]);
            record(&mut logs[0], "main", end, [1.0; 3]);
            record(&mut logs[1], "others", end, [200.0, 160.0, 120.0]);
            // This author dies with days that have no 1-hour rollups.
            if end < now - 3 * DAY {
                record(&mut logs[2], "others", end, [500.0, 400.0, 300.0]);
            }
            shrink(&mut logs, end);
        }

        let mut starts = logs
            .each_ref()
            .map(|log| log.whole_since().expect("a cut") / 1000);
        starts.sort_unstable();
        let spread = starts[2] - starts[0];
        assert!(spread <= Level::Hours.span(), "{starts:?}");
        assert_eq!(logs[0].completeness("main").gaps(), []);
        assert_eq!(logs[2].completeness("others").gaps().len(), 1);
    }
}
