//! Merges pages, deletes them to meet the limits, and checks them for damage.
//!
//! The work consists of short steps. The store can be read and appended to between any two. A page
//! appears in one step, so after a crash its merge is simply repeated.

use super::logs::Logs;
use super::recorder::Recorder;
use crate::error::{Error, Result};
use crate::merge::Merge;
use crate::page::{Author, Page, ROLLUP_SAMPLES, UNSIGNED};
use peermon_api::RetentionView;
use peermon_page_log::{
    Content, Cutoffs, Level, Log, PageInfo, ROLLUP_PERCENT_MAX, Room, Tier, seconds_that_fit,
};
use std::time::{Duration, Instant};

/// The names of the tiers in the configuration.
const TIER_NAMES: [&str; 3] = ["raw", "minute", "hour"];
/// The pages may use this much even if other files fill the size limit.
const BUDGET_MIN: u64 = 4 << 20;
/// The fraction of the size limit that is kept free for merges and for replaced pages in shared files.
const HEADROOM_DIVISOR: u64 = 16;
/// Pages are merged early if they take this fraction of the budget, or this size.
const MERGE_DIVISOR: u64 = 32;
const MERGE_BYTES_MAX: u64 = 64 << 20;
const HEAD_BYTES_MAX: u64 = 8 << 20;
/// A store that uses less of its budget has room to grow, whatever it had to delete earlier.
const FULL_RATIO: f64 = 0.75;
/// Seconds between checks of all pages, of which the first is at the start.
const CHECK_INTERVAL: i64 = 7 * 86_400;
/// The bytes that are checked after each save, which keeps the check from competing with jobs.
const CHECK_BYTES: u64 = 16 << 20;
/// Seconds after its last page at which an import counts as interrupted.
const IMPORT_PAUSE_MAX: u64 = 300;
/// The usual size of a sample, for the series of hosts.
const SAMPLE_BYTES: f64 = 1.0;

/// How much a store keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The retention of samples, of 1-minute rollups and of 1-hour rollups. Samples that 1-minute rollups would not
    /// shrink are kept in their place. Process lists are kept for the first period, and events for the last.
    pub retention: [Duration; 3],
    /// The size of all files in the directory, in bytes. A store that is larger deletes pages.
    pub size_max: u64,
}

/// An estimate of what a store will keep.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Forecast {
    /// The seconds of samples, of 1-minute rollups and of 1-hour rollups.
    pub seconds: [f64; 3],
    /// The size limit at which each of them reaches its retention, in bytes.
    pub size_needed: u64,
}

impl Limits {
    /// Estimates what fits. The arguments include the copies that the store has of other nodes.
    pub fn forecast(&self, series: f64, samples_per_second: f64) -> Forecast {
        let mut rates = Tier::ALL.map(|tier| {
            let rollups = series * 1000.0 / tier.width() as f64;
            samples_per_second.min(rollups * ROLLUP_SAMPLES as f64) * SAMPLE_BYTES
        });
        let mut retention = self.retention;
        if rates[1] * 100.0 > rates[0] * f64::from(ROLLUP_PERCENT_MAX) {
            (rates[1], retention[0]) = (0.0, retention[1]);
        }
        let usable = 1.0 - 1.0 / HEADROOM_DIVISOR as f64;
        let tiers = rates.into_iter().zip(retention);
        let needed: f64 = tiers.map(|(rate, time)| rate * time.as_secs_f64()).sum();
        let mut seconds = seconds_that_fit(self.size_max as f64 * usable, rates, retention);
        seconds[0] = seconds[0].min(self.retention[0].as_secs_f64());
        Forecast {
            seconds,
            size_needed: (needed / usable).ceil() as u64,
        }
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            retention: [15, 60, 730].map(|days| Duration::from_hours(days * 24)),
            size_max: 1 << 30,
        }
    }
}

#[derive(Debug)]
pub(super) struct Maintenance {
    limits: Limits,
    /// The bytes that [`Limits::size_max`] leaves for pages.
    budget_max: u64,
    /// The bytes to which the pages may grow. See [`Store::set_growth_max`](super::Store::set_growth_max).
    growth_max: u64,
    /// The most that the pages have taken within their budget. They may always take that much again.
    attained: u64,
    cutoffs: Cutoffs,
    /// The time of the last save, in Unix seconds. No work is due before the first.
    now: Option<i64>,
    merge: Option<Merge>,
    is_merge_due: bool,
    is_expiry_due: bool,
    /// The last page of a running import, and the Unix second at which it arrived.
    import: Option<(PageInfo, i64)>,
    /// For each tier, the Unix second of the newest own data that the size limit has deleted.
    evicted: [Option<i64>; 3],
    /// Whether the size limit has deleted pages since the store last had room.
    is_limited: bool,
    /// The pages that the present check has not read, newest last, and when it began.
    unchecked: Vec<Page>,
    checked_at: Option<i64>,
    check_allowance: u64,
}

impl Maintenance {
    pub(super) fn new(logs: &Logs, limits: Limits, now: i64) -> Maintenance {
        Maintenance {
            limits,
            budget_max: budget_max(logs, limits),
            growth_max: u64::MAX,
            attained: logs.written_bytes(),
            cutoffs: Cutoffs::new(&logs.own().pages, limits.retention, now),
            now: None,
            merge: None,
            is_merge_due: true,
            is_expiry_due: true,
            import: None,
            evicted: [None; 3],
            is_limited: false,
            unchecked: Vec::new(),
            checked_at: None,
            check_allowance: 0,
        }
    }

    pub(super) fn saved_at(&self) -> Option<i64> {
        self.now
    }

    /// Returns the bytes that the pages may take.
    pub(super) fn budget(&self) -> u64 {
        let allowed = self.growth_max.max(self.attained);
        allowed.min(self.budget_max).max(BUDGET_MIN)
    }

    /// Returns the bytes beyond the budget that unfinished pages may take.
    pub(super) fn headroom(&self) -> u64 {
        self.budget() / HEADROOM_DIVISOR
    }

    pub(super) fn free_bytes(&self, logs: &Logs) -> u64 {
        self.budget().saturating_sub(logs.written_bytes())
    }

    pub(super) fn set_growth_max(&mut self, logs: &Logs, bytes: u64) {
        self.attained = self.attained.max(logs.written_bytes().min(self.budget()));
        self.growth_max = without_headroom(bytes);
    }

    /// Returns the size of all files at which the store deletes pages now, in bytes.
    pub(super) fn size_limit(&self) -> u64 {
        match self.budget() {
            budget if budget >= self.budget_max => self.limits.size_max,
            budget => budget + budget / (HEADROOM_DIVISOR - 1),
        }
    }

    pub(super) fn cutoffs(&self) -> &Cutoffs {
        &self.cutoffs
    }

    pub(super) fn head_bytes_max(&self) -> usize {
        HEAD_BYTES_MAX.min(self.budget() / MERGE_DIVISOR) as usize
    }

    pub(super) fn is_full(&self, logs: &Logs) -> bool {
        logs.written_bytes() as f64 > self.budget() as f64 * FULL_RATIO
    }

    pub(super) fn handle_save(&mut self, now: i64, has_new_head: bool) {
        self.now = Some(now);
        self.is_merge_due |= has_new_head;
        self.is_expiry_due |= has_new_head;
        self.check_allowance = CHECK_BYTES;
    }

    /// Takes an imported page and the Unix second, or `None` at the end of an import.
    pub(super) fn handle_import(&mut self, last: Option<(&PageInfo, i64)>) {
        self.import = last.map(|(info, now)| (info.clone(), now));
        self.is_merge_due = true;
        self.is_expiry_due = true;
    }

    /// Returns whether a running import is still filling the period of `span` seconds around a page.
    /// That period is in the past, so each page would otherwise get rollups of its own at once.
    fn awaits_import(&self, info: &PageInfo, span: i64, now: i64) -> bool {
        self.import.as_ref().is_some_and(|(last, arrived)| {
            last.part == info.part
                && last.created / span == info.created / span
                && now.abs_diff(*arrived) < IMPORT_PAUSE_MAX
        })
    }

    pub(super) fn cancel(&mut self) {
        self.merge = None;
    }

    /// Deletes the oldest data of whatever exceeds its share most, until `extra` bytes fit. Pages that could not be
    /// written do not count, so a full disk deletes nothing.
    pub(super) fn make_room(&mut self, logs: &mut Logs, extra: u64, now: i64) {
        let budget = self.budget();
        while logs.bytes() + extra > budget && logs.written_bytes() + extra > budget {
            let Some((author, pages)) = logs.groups(now).next_eviction() else {
                break;
            };
            let evicted = logs.delete_pages(author, now, |log| log.remove(&pages));
            let own_samples =
                |info: &&PageInfo| author == logs.own_id() && info.content == Content::Samples;
            for info in evicted.iter().filter(own_samples) {
                let newest = &mut self.evicted[info.tier() as usize];
                *newest = (*newest).max(Some(now.min(info.last / 1000)));
            }

            if !std::mem::replace(&mut self.is_limited, true) {
                tracing::info!(
                    size_limit = self.size_limit(),
                    "the history is full; deleting the oldest pages"
                );
            }
            tracing::debug!(
                author = %author.short(),
                part = evicted.first().map(|info| &info.part),
                pages = evicted.len(),
                "deleted pages to meet the size limit"
            );
        }
    }

    fn expire(&mut self, logs: &mut Logs, now: i64) {
        self.budget_max = budget_max(logs, self.limits);
        self.cutoffs = Cutoffs::new(&logs.own().pages, self.limits.retention, now);
        for author in Vec::from_iter(logs.all.keys().copied()) {
            logs.delete_pages(author, now, |log| log.expire(&self.cutoffs));
            let log = &logs.all[&author];
            if log.pages.pages().len() == 0 && !log.is_author_running {
                logs.delete(author);
            }
        }

        if self.is_limited && !self.is_full(logs) {
            self.is_limited = false;
            tracing::info!(bytes = logs.bytes(), "the history has room again");
        }
    }

    /// Checks one page, and returns whether there was one to check.
    pub(super) fn check_next(&mut self, logs: &Logs, now: i64) -> Result<bool> {
        if self
            .checked_at
            .is_none_or(|time| now.abs_diff(time) > CHECK_INTERVAL as u64)
        {
            self.checked_at = Some(now);
            let pages = logs.all.values().flat_map(|log| log.pages.pages());
            self.unchecked = pages.cloned().collect();
            self.unchecked.sort_by_key(|page| page.info().last);
        }
        let Some(page) = self.unchecked.pop_if(|_| self.check_allowance > 0) else {
            self.unchecked.shrink_to_fit();
            return Ok(false);
        };
        self.check_allowance = self.check_allowance.saturating_sub(page.info().bytes);
        page.check(0).map(|()| true)
    }

    /// See [`Store::retention`](super::Store::retention).
    pub(super) fn retention(&self, logs: &Logs, now: i64) -> Vec<RetentionView> {
        let Maintenance {
            limits, cutoffs, ..
        } = self;
        let own: &Log<Page> = &logs.own().pages;
        let is_full = self.is_full(logs);
        let describe = |tier: Tier| {
            let reach = own.reach(tier, cutoffs);
            let evicted = self.evicted[tier as usize];
            let since = reach.map_or(now, |reach| reach.since.max(evicted.unwrap_or(i64::MIN)));
            let achieved_seconds = (now - since).max(0) as f64;
            let configured_seconds = limits.retention[tier as usize].as_secs_f64();
            let was_early = evicted.is_some() || reach.is_some_and(|reach| reach.is_shortened);
            RetentionView {
                tier: TIER_NAMES[tier as usize].into(),
                configured_seconds,
                achieved_seconds,
                limited_by_size: is_full && was_early && achieved_seconds < configured_seconds,
            }
        };
        Tier::ALL.map(describe).into()
    }

    /// Does the most urgent merging or deleting. Returns false if there is none to do.
    pub(super) fn step(
        &mut self,
        logs: &mut Logs,
        author: &Author,
        recorder: &mut Recorder,
        now: i64,
        deadline: Instant,
    ) -> Result<bool> {
        let unfinished = self.merge.as_ref().map_or(0, Merge::bytes);
        self.make_room(logs, unfinished, now);

        let merged = match self.merge.take() {
            Some(merge) => self
                .continue_merge(logs, author, merge, deadline)
                .map(|()| true),
            None if self.is_merge_due => self.start_merge(logs, recorder, now).map(|()| true),
            None => Ok(false),
        };
        // Pages also expire while merges fail, as they do on a full disk.
        if matches!(merged, Ok(false) | Err(Error::Io(_)))
            && std::mem::take(&mut self.is_expiry_due)
        {
            self.expire(logs, now);
            return merged.map(|_| true);
        }
        merged
    }

    fn start_merge(&mut self, logs: &mut Logs, recorder: &mut Recorder, now: i64) -> Result<()> {
        let room = Room {
            page_bytes: MERGE_BYTES_MAX.min(self.budget() / MERGE_DIVISOR),
            is_full: self.is_full(logs),
        };
        let own = &logs.own().pages;
        let is_in_head = recorder.is_in_head();
        let is_open =
            |info: &PageInfo, span| is_in_head(info) || self.awaits_import(info, span, now);
        let cutoffs = Cutoffs::new(own, self.limits.retention, now);
        let next = own.next_merge(&cutoffs, room, is_open);
        if next
            .as_ref()
            .is_none_or(|(info, _)| info.level > Level::Recent)
        {
            recorder.free_retired();
        }
        let Some((info, sources)) = next else {
            self.is_merge_due = false;
            return Ok(());
        };
        let pages = Vec::from_iter(sources.iter().map(|choice| choice.page.clone()));
        let author = logs.own_id();
        let file = logs.files.create(author)?;
        let merge = Merge::new(info, sources, recorder.retired_with(&pages), file);
        self.merge = Some(merge.map_err(|error| blame(error, &pages))?);
        Ok(())
    }

    fn continue_merge(
        &mut self,
        logs: &mut Logs,
        author: &Author,
        mut merge: Merge,
        deadline: Instant,
    ) -> Result<()> {
        let is_complete = merge.advance(deadline);
        if is_complete.map_err(|error| blame(error, merge.sources()))? {
            let page = merge.finish(author, author.id != UNSIGNED)?;
            logs.insert(author.id, page);
        } else {
            self.merge = Some(merge);
        }
        Ok(())
    }
}

/// Treats a malformed source as damaged, because it would keep the others from ever being merged.
fn blame(error: Error, sources: &[Page]) -> Error {
    let is_malformed = |page: &&Page| page.decode_all().is_err();
    match error {
        Error::Malformed => sources
            .iter()
            .find(is_malformed)
            .map_or(error, Page::mark_damaged),
        _ => error,
    }
}

fn budget_max(logs: &Logs, limits: Limits) -> u64 {
    without_headroom(limits.size_max.saturating_sub(logs.files.other_bytes()))
}

fn without_headroom(bytes: u64) -> u64 {
    bytes - bytes / HEADROOM_DIVISOR
}
