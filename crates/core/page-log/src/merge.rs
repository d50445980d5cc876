//! Decides which pages the author merges next.

use crate::completeness::is_gap;
use crate::log::Part;
use crate::page::RANGES_MAX;
use crate::{Choice, Content, Level, Log, Numbers, PageInfo};

/// Pages of one merge, each of which has a section in memory.
const SOURCES_MAX: usize = 128;
/// A page of samples is full at this size. Larger ones would take long to send.
const RAW_BYTES_MAX: u64 = 8 << 20;

impl<P: AsRef<PageInfo> + Clone> Log<P> {
    /// Returns the description and the sources of the next page to make, if one is due at the Unix
    /// second `now`. The caller fills in its times and sizes.
    ///
    /// The smallest pages are due unless their period `is_open`. They share a file, so any that
    /// waited would keep the space of all. Others are due once the period of the next level has
    /// ended, or if they have more than `bytes_max`.
    pub fn next_merge(
        &self,
        now: i64,
        bytes_max: u64,
        is_open: impl Fn(&PageInfo) -> bool,
    ) -> Option<(PageInfo, Vec<Choice<P>>)> {
        let levels = [Level::Recent, Level::Block, Level::Minutes, Level::Hours];
        levels.into_iter().find_map(|level| {
            self.parts.values().find_map(|part| {
                let sources = self.sources(part, level, &is_open);
                plan(level, &sources, now, bytes_max)
            })
        })
    }

    /// Lists the pages below `level` that no page at or above it has, in the order of recording.
    fn sources(&self, part: &Part, level: Level, is_open: impl Fn(&PageInfo) -> bool) -> Vec<&P> {
        let below = Level::ALL[level as usize - 1];
        let lowest = if below == Level::Saved {
            Level::Live
        } else {
            below
        };
        let merged = part.numbers(level..);
        let is_source = |page: &&P| {
            let info = page.as_ref();
            let is_final = info.content == Content::Processes && level > Level::Block;
            !is_final && !is_open(info) && !merged.covers(&info.numbers)
        };
        let pages = part.ids(lowest..=below).map(|id| &self.pages[&id]);
        let mut sources = Vec::from_iter(pages.filter(is_source));
        sources.sort_by_key(|page| page.as_ref().numbers.first());
        sources
    }
}

fn plan<P: AsRef<PageInfo> + Clone>(
    level: Level,
    sources: &[&P],
    now: i64,
    bytes_max: u64,
) -> Option<(PageInfo, Vec<Choice<P>>)> {
    let oldest = sources.first()?.as_ref();
    let bytes_max = match level {
        Level::Minutes | Level::Hours => bytes_max,
        _ => bytes_max.min(RAW_BYTES_MAX),
    };
    let period = |time: i64| time.div_euclid(level.span());

    let mut numbers = Numbers::default();
    let mut chosen = Vec::new();
    let mut bytes = 0;
    let mut end = oldest.follows;
    let mut is_due = level == Level::Recent || period(oldest.created) != period(now);
    for page in sources {
        // A page covers one period, so that it expires soon after its oldest data.
        let info = page.as_ref();
        let ranges = numbers.ranges().len() + info.numbers.ranges().len();
        // One page over both sides of a gap would hide it.
        let is_apart = info.content == Content::Samples && is_gap(&(end..info.follows));
        if period(info.created) != period(oldest.created) || ranges > RANGES_MAX || is_apart {
            is_due = true;
            break;
        }
        chosen.push(Choice::take(*page, &mut numbers));
        bytes += info.bytes;
        end = end.max(info.last);
        if bytes > bytes_max || chosen.len() == SOURCES_MAX {
            is_due = true;
            break;
        }
    }

    let info = PageInfo {
        level,
        numbers,
        list: None,
        ..oldest.clone()
    };
    is_due.then_some((info, chosen))
}
