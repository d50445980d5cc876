//! Decides which pages the author merges next.
//!
//! Samples are merged into pages of five minutes, an hour and six hours. Rollups of minutes are made
//! only where they are clearly smaller than the samples. Other samples stay in their place.

use crate::completeness::is_gap;
use crate::log::Part;
use crate::page::RANGES_MAX;
use crate::{Choice, Content, Cutoffs, Encoding, Level, Log, Numbers, PageInfo, Tier};

/// Pages of one merge, each of which has a section in memory.
const SOURCES_MAX: usize = 128;
/// A page of an hour is full at this size. Larger ones would take long to send.
const RAW_BYTES_MAX: u64 = 8 << 20;
/// Blocks are joined up to this size, because an export decodes a whole page for each of its batches.
const JOINED_BYTES_MAX: u64 = 16 << 20;
/// The samples of one series in joined blocks, which a read decodes whole. Six hours have 21,600 seconds.
const JOINED_SAMPLES_MAX: u64 = 25_000;
/// Rollups of minutes replace samples only if they have at most this percentage of their size.
pub const ROLLUP_PERCENT_MAX: u8 = 75;
/// Rollups this small are made at once, because long charts read them much faster than their samples.
const EARLY_ROLLUP_PERCENT: u8 = 25;

/// The space in a store.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    /// A merge is due early once its sources are larger than this.
    pub page_bytes: u64,
    /// Whether the store will soon have to delete samples.
    pub is_full: bool,
}

/// The description of a page to make, and its sources.
type Merge<P> = (PageInfo, Vec<Choice<P>>);

/// Consecutive pages that fit in one.
struct Run<'a, P> {
    pages: Vec<&'a P>,
    /// Whether no further page can join them.
    is_closed: bool,
}

/// What the pages of a [`Run`] have together.
#[derive(Clone, Copy, Default)]
struct Totals {
    bytes: u64,
    /// The most samples that one series can have.
    longest: u64,
}

/// Plans the merges of one part.
struct Planner<'a, P, F> {
    log: &'a Log<P>,
    part: &'a Part,
    cutoffs: &'a Cutoffs,
    room: Room,
    is_open: &'a F,
}

impl<P: AsRef<PageInfo> + Clone> Log<P> {
    /// Returns the description and the sources of the next page to make, if one is due at the time of
    /// `cutoffs`. The caller fills in its times, sizes and encoding.
    ///
    /// `is_open` takes a page and a number of seconds. It returns whether the period of that length
    /// around the page is still being recorded, so that the page must wait.
    ///
    /// The smallest pages are due unless they are open. They share a file, so any that waited would
    /// keep the space of all. Others are due once their period has ended, or if they fill a page.
    pub fn next_merge(
        &self,
        cutoffs: &Cutoffs,
        room: Room,
        is_open: impl Fn(&PageInfo, i64) -> bool,
    ) -> Option<Merge<P>> {
        let planner = |part| Planner {
            log: self,
            part,
            cutoffs,
            room,
            is_open: &is_open,
        };
        let planners = || self.parts.values().map(planner);
        let merge_into = |level| planners().find_map(|part| part.merge_into(level));
        merge_into(Level::Recent)
            .or_else(|| merge_into(Level::Block))
            .or_else(|| planners().find_map(|part| part.condense_blocks()))
    }
}

impl<'a, P: AsRef<PageInfo> + Clone, F: Fn(&PageInfo, i64) -> bool> Planner<'a, P, F> {
    /// Plans a page of `level` from those of the level below.
    fn merge_into(&self, level: Level) -> Option<Merge<P>> {
        let below = Level::ALL[level as usize - 1];
        let lowest = match below {
            Level::Saved => Level::Live,
            _ => below,
        };
        let merged = self.part.numbers(level..);
        let sources = self.pages(lowest..=below, level, &merged);
        self.merge_first(level, sources)
    }

    /// Plans the next page that is made from blocks.
    fn condense_blocks(&self) -> Option<Merge<P>> {
        let (_, any) = self.log.infos(self.part).next()?;
        match any.content {
            Content::Samples => self.condense_samples(),
            Content::Events => self
                .merge_into(Level::Minutes)
                .or_else(|| self.merge_into(Level::Hours)),
            Content::Processes => None,
        }
    }

    fn condense_samples(&self) -> Option<Merge<P>> {
        let blocks = |level, merged| self.pages(Level::Block..=Level::Block, level, merged);
        let rolled_up = self.part.numbers(Level::Minutes..);
        let bytes_max = self.room.page_bytes.min(JOINED_BYTES_MAX);
        let fit = |_, all: Totals| all.bytes <= bytes_max && all.longest <= JOINED_SAMPLES_MAX;
        let mut unfinished = Numbers::default();
        for run in self.runs(Level::Minutes, blocks(Level::Minutes, &rolled_up), fit) {
            if !run.is_closed {
                unfinished = run.pages.iter().map(|p| &P::as_ref(p).numbers).collect();
            } else if run.pages.len() > 1 {
                return describe(Level::Block, &run.pages);
            }
        }

        let mut excluded = self.part.numbers(Level::Minutes..=Level::Minutes);
        excluded.add(&unfinished);
        let hours = self.part.numbers(Level::Hours..);
        let mut finished = blocks(Level::Minutes, &excluded).into_iter();
        if let Some(block) = finished.find(|page| self.needs_minutes(page.as_ref(), &hours)) {
            return describe(Level::Minutes, &[block]);
        }

        let mut sources = self.pages(Level::Block..=Level::Minutes, Level::Hours, &hours);
        sources.retain(|page| {
            let info = page.as_ref();
            info.level == Level::Minutes || !excluded.covers(&info.numbers)
        });
        self.merge_first(Level::Hours, sources)
    }

    /// Returns whether rollups of minutes are due for a block that has none. The part has rollups of
    /// `hours` for those numbers.
    fn needs_minutes(&self, block: &PageInfo, hours: &Numbers) -> bool {
        let Some(Encoding::Chunks { rollup_percent, .. }) = block.encoding else {
            return !hours.covers(&block.numbers);
        };
        let is_expiring = self.room.is_full || self.cutoffs.has_passed(block, Tier::Raw);
        let percent_max = match is_expiring {
            true => ROLLUP_PERCENT_MAX,
            false => EARLY_ROLLUP_PERCENT,
        };
        rollup_percent <= percent_max && !self.cutoffs.has_passed(block, Tier::Minute)
    }

    /// Plans a page of `level` from the first of `sources`, if that is due.
    fn merge_first(&self, level: Level, sources: Vec<&'a P>) -> Option<Merge<P>> {
        let bytes_max = match level {
            Level::Minutes | Level::Hours => self.room.page_bytes,
            _ => self.room.page_bytes.min(RAW_BYTES_MAX),
        };
        let fit = |before: Totals, _| before.bytes <= bytes_max;
        let run = self.runs(level, sources, fit).next()?;
        let bytes: u64 = run.pages.iter().map(|page| page.as_ref().bytes).sum();
        let is_due = level == Level::Recent || run.is_closed || bytes > bytes_max;
        describe(level, &run.pages).filter(|_| is_due)
    }

    /// Lists the pages of some `levels` that can become one of `level`, in the order of recording. It leaves out
    /// those whose numbers are `excluded`.
    fn pages(
        &self,
        levels: std::ops::RangeInclusive<Level>,
        level: Level,
        excluded: &Numbers,
    ) -> Vec<&'a P> {
        let is_source = |page: &&P| {
            let info = page.as_ref();
            !excluded.covers(&info.numbers) && !(self.is_open)(info, level.span())
        };
        let pages = self.part.ids(levels).map(|id| &self.log.pages[&id]);
        let mut sources = Vec::from_iter(pages.filter(is_source));
        sources.sort_by_key(|page| page.as_ref().numbers.first());
        sources
    }

    /// Divides pages by the periods of `level`. `fit` takes the totals of a run before and after a further page.
    fn runs(
        &self,
        level: Level,
        sources: Vec<&'a P>,
        fit: impl Fn(Totals, Totals) -> bool,
    ) -> impl Iterator<Item = Run<'a, P>> {
        let period = move |time: i64| time.div_euclid(level.span());
        let now = self.cutoffs.now;
        let mut sources = sources.into_iter().peekable();
        std::iter::from_fn(move || {
            let mut pages = vec![sources.next()?];
            let oldest: &PageInfo = P::as_ref(pages[0]);
            let mut numbers = oldest.numbers.clone();
            let mut totals = Totals::default().with(oldest);
            let mut end = oldest.follows.max(oldest.last);
            while pages.len() < SOURCES_MAX
                && let Some(page) = sources.next_if(|page| {
                    let info = P::as_ref(page);
                    // A page covers one period, so that it expires soon after its oldest data.
                    period(info.created) == period(oldest.created)
                        && numbers.ranges().len() + info.numbers.ranges().len() <= RANGES_MAX
                        // One page over both sides of a gap would hide it.
                        && !(info.content == Content::Samples && is_gap(&(end..info.follows)))
                        && fit(totals, totals.with(info))
                })
            {
                let info = page.as_ref();
                numbers.add(&info.numbers);
                totals = totals.with(info);
                end = end.max(info.last);
                pages.push(page);
            }
            let is_closed = sources.peek().is_some()
                || pages.len() == SOURCES_MAX
                || period(oldest.created) != period(now)
                || !fit(totals, totals);
            Some(Run { pages, is_closed })
        })
    }
}

impl Totals {
    fn with(self, info: &PageInfo) -> Totals {
        let longest = match info.encoding {
            Some(Encoding::Chunks { longest, .. }) => longest,
            _ => u32::MAX,
        };
        Totals {
            bytes: self.bytes + info.bytes,
            longest: self.longest + u64::from(longest),
        }
    }
}

fn describe<P: AsRef<PageInfo> + Clone>(level: Level, sources: &[&P]) -> Option<Merge<P>> {
    let oldest = sources.first()?.as_ref();
    let mut numbers = Numbers::default();
    let chosen = Vec::from_iter(sources.iter().map(|page| Choice::take(*page, &mut numbers)));
    let info = PageInfo {
        level,
        numbers,
        list: None,
        encoding: None,
        ..oldest.clone()
    };
    Some((info, chosen))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const HOUR: i64 = 3600;
    const DAY: i64 = 24 * HOUR;
    const RETENTION: [Duration; 3] = [
        Duration::from_hours(2 * 24),
        Duration::from_hours(10 * 24),
        Duration::from_hours(100 * 24),
    ];

    fn chunks(longest: u32, rollup_percent: u8) -> Option<Encoding> {
        Some(Encoding::Chunks {
            longest,
            rollup_percent,
        })
    }

    /// Records blocks of an hour with this encoding, and merges and expires after each.
    fn aged(hours: i64, encoding: Option<Encoding>, is_full: bool) -> Log<PageInfo> {
        let mut log = Log::default();
        for start in (0..hours * HOUR).step_by(HOUR as usize) {
            let end = start + HOUR;
            log.insert(PageInfo {
                part: "host".into(),
                content: Content::Samples,
                level: Level::Block,
                numbers: (start as u128..end as u128).into(),
                first: start * 1000,
                last: end * 1000 - 1,
                created: start,
                rows: 1,
                bytes: 1000,
                follows: (start * 1000 - 1).max(0),
                list: None,
                encoding,
            });
            let cutoffs = Cutoffs::new(&log, RETENTION, end);
            let room = Room {
                page_bytes: u64::MAX,
                is_full,
            };
            while let Some((info, sources)) = log.next_merge(&cutoffs, room, |_, _| false) {
                let newest = &sources[sources.len() - 1].page;
                log.insert(PageInfo {
                    last: newest.last,
                    encoding: encoding.filter(|_| info.level == Level::Block),
                    ..info
                });
            }
            log.expire(&cutoffs);
        }
        log
    }

    /// Returns the number of pages at a level, and the hours that they cover.
    fn stored(log: &Log<PageInfo>, level: Level) -> (usize, u128) {
        let pages = || log.at_levels(level..=level);
        let seconds: u128 = pages().map(|info| info.numbers.count()).sum();
        (pages().count(), seconds / HOUR as u128)
    }

    #[test]
    fn minutes_are_made_when_and_where_they_save_space() {
        for (case, encoding, is_full, blocks, minutes) in [
            ("no saving", chunks(240, 100), true, (14, 74), (0, 0)),
            ("at expiry", chunks(720, 50), false, (10, 50), (4, 24)),
            ("for room", chunks(720, 50), true, (10, 50), (12, 72)),
            ("at once", chunks(3600, 10), false, (10, 50), (12, 72)),
            ("too long", chunks(36_000, 1), false, (48, 48), (74, 74)),
            ("version 1.0", None, false, (48, 48), (74, 74)),
        ] {
            let log = aged(74, encoding, is_full);
            assert_eq!(stored(&log, Level::Block), blocks, "{case}");
            assert_eq!(stored(&log, Level::Minutes), minutes, "{case}");
        }
    }

    #[test]
    fn samples_without_minutes_last_as_long_as_those_would() {
        for encoding in [chunks(240, 100), chunks(720, 50), chunks(3600, 10)] {
            let log = aged(20 * 24, encoding, false);
            let fine = log.at_levels(Level::Block..=Level::Minutes);
            assert_eq!(fine.map(|info| info.created).min(), Some(8 * DAY));
            assert_eq!(stored(&log, Level::Hours), (2, 16 * 24));
        }
    }
}
