//! Remembers the pages that were lost to damage, until another node has sent them again.

use super::logs::Logs;
use crate::page::{Page, Unreadable};
use peermon_model::NodeId;
use peermon_page_log::PageInfo;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// Seconds for which damage is reported after it was found, and for which a loss is.
const REPAIRED_NOTICE: i64 = 3600;
const LOST_NOTICE: i64 = 86_400;
/// The lost pages that are remembered one by one.
const LOST_MAX: usize = 1024;

/// The damage that a store has found recently.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The number of damaged pages. Those that are lost with one list of series count once.
    pub found: u64,
    /// How many of them are still missing.
    pub missing: u64,
}

#[derive(Debug)]
pub(super) struct Losses {
    /// Tells senders to offer all pages again.
    generation: u64,
    lost: Vec<(NodeId, PageInfo)>,
    /// The lost pages of this node of which nothing else is known.
    unknown: u64,
    found: u64,
    /// The Unix second at which damage was last found.
    found_at: i64,
}

impl Losses {
    pub(super) fn new(generation: u64, unreadable: Unreadable, now: i64) -> Losses {
        Losses {
            generation,
            lost: Vec::new(),
            unknown: unreadable.own,
            found: unreadable.all,
            found_at: now,
        }
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    pub(super) fn change_generation(&mut self) {
        self.generation = self.generation.wrapping_add(1);
    }

    pub(super) fn damage(&self) -> Damage {
        Damage {
            found: self.found,
            missing: self.found.min(self.lost.len() as u64 + self.unknown),
        }
    }

    /// Returns whether the log of this node, `own`, may lack a page within `times`.
    pub(super) fn has_lost(&self, own: NodeId, times: &RangeInclusive<i64>) -> bool {
        let mut lost = self.lost.iter().filter(|(author, _)| *author == own);
        self.unknown > 0 || lost.any(|(_, info)| info.overlaps(times))
    }

    /// Takes the news that a holder has sent all pages of this node's log that it lacked.
    pub(super) fn handle_restored(&mut self) {
        let pages = std::mem::take(&mut self.unknown);
        if pages > 0 {
            tracing::info!(
                pages,
                "a holder has returned its copies of unreadable pages"
            );
        }
    }

    /// Removes the pages that reads have marked as damaged.
    pub(super) fn collect(&mut self, logs: &mut Logs, now: i64) {
        for author in Vec::from_iter(logs.all.keys().copied()) {
            let log = &logs.all[&author];
            for page in Vec::from_iter(log.pages.pages().filter(|page| page.is_damaged())) {
                // This marks them too if the damage is in the list.
                log.with_list_of(page.info())
                    .for_each(|other| drop(other.read_list()));
            }

            let mut lists = BTreeSet::new();
            for info in logs.discard(author, |log| log.remove_if(Page::is_damaged)) {
                // A later page must not rely on a list in that file.
                logs.start_shared_file(author);
                self.found += u64::from(info.list.is_none_or(|list| lists.insert(list)));
                tracing::warn!(
                    author = %author.short(),
                    from_ms = info.first,
                    to_ms = info.last,
                    bytes = info.bytes,
                    "removed a damaged page"
                );
                match self.lost.len() < LOST_MAX {
                    true => self.lost.push((author, info)),
                    false => self.unknown += 1,
                }
                self.found_at = now;
                self.change_generation();
            }
        }
    }

    /// Forgets the pages that have been replaced, and old damage.
    pub(super) fn review(&mut self, logs: &Logs, now: i64) {
        self.lost.retain(|(author, info)| {
            let Some(log) = logs.all.get(author) else {
                return false;
            };
            let is_replaced = log.pages.has(info);
            if is_replaced {
                tracing::info!(
                    author = %author.short(),
                    from_ms = info.first,
                    to_ms = info.last,
                    "repaired a damaged page"
                );
            }
            !is_replaced
        });
        let is_repaired = self.lost.is_empty() && self.unknown == 0;
        let notice = if is_repaired {
            REPAIRED_NOTICE
        } else {
            LOST_NOTICE
        };
        if now.abs_diff(self.found_at) > notice as u64 {
            *self = Losses::new(self.generation, Unreadable::default(), now);
        }
    }
}
