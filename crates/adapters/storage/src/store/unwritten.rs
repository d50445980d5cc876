//! Limits the memory of the node's own pages while they cannot be written.

use super::logs::Logs;
use crate::page::Page;
use peermon_page_log::Level;
use std::collections::{BTreeMap, VecDeque};

/// Drops unwritten pages of the own log until they take at most `bytes_max` of memory, and returns the number of their
/// samples and records.
///
/// The largest part loses its oldest pages, which the holders normally have. The newest stay, so that rules and queries
/// of the present are right.
pub(super) fn drop_oldest(logs: &mut Logs, bytes_max: usize) -> u64 {
    let own = logs.own_id();
    let mut rows = 0;
    loop {
        let log = logs.own();
        let descriptions: usize = log.unwritten().map(|page| page.info().memory_bytes()).sum();
        let excess = (log.memory_bytes() + descriptions).saturating_sub(bytes_max);
        let pages = oldest_of_largest_parts(log.unwritten(), excess as u64);
        if pages.is_empty() {
            return rows;
        }
        let is_dropped = |page: &Page| {
            let info = page.info();
            !page.is_written()
                && pages
                    .get(&info.part)
                    .is_some_and(|last| info.numbers.last() <= *last)
        };
        let dropped = logs.discard(own, |log| log.remove_if(is_dropped));
        tracing::debug!(
            pages = dropped.len(),
            "dropped pages that could not be written"
        );
        rows += dropped.iter().map(|info| info.rows).sum::<u64>();
    }
}

/// Chooses pages that take at least `bytes`, and returns the last number of those in each part. It leaves the newest
/// page of each part.
fn oldest_of_largest_parts<'a>(
    pages: impl Iterator<Item = &'a Page>,
    bytes: u64,
) -> BTreeMap<String, Option<peermon_page_log::Number>> {
    let mut pages = Vec::from_iter(
        pages
            .map(Page::info)
            .filter(|info| info.level == Level::Saved),
    );
    pages.sort_by_key(|info| info.numbers.last());
    let mut parts = BTreeMap::<&str, (u64, VecDeque<_>)>::new();
    for info in pages {
        let (size, queue) = parts.entry(&info.part).or_default();
        *size += info.cost();
        queue.push_back(info);
    }

    let mut chosen = BTreeMap::new();
    let mut freed = 0;
    while freed < bytes {
        let candidates = parts.values_mut().filter(|(_, queue)| queue.len() > 1);
        let largest = candidates.max_by_key(|(size, _)| *size);
        let Some((size, info)) = largest.and_then(|(size, queue)| Some((size, queue.pop_front()?)))
        else {
            break;
        };
        *size -= info.cost();
        freed += info.cost();
        chosen.insert(info.part.clone(), info.numbers.last());
    }
    chosen
}
