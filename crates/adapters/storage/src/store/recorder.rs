//! Numbers what the node records, and makes the smallest pages of it.

use crate::head::{Head, MAIN, Naming};
use crate::page::{Author, Page, PageWriter, Record};
use crate::read::ProcessList;
use parking_lot::Mutex;
use peermon_api::JournalEvent;
use peermon_api::hardware::KERNEL_WARNING;
use peermon_api::history::JOB_EVENTS;
use peermon_model::{Point, Timestamp};
use peermon_page_log::{Content, Encoding, Epoch, Level, Log, Number, PageInfo};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The memory beyond the limit that only the host's and the daemon's samples may use.
const BUILT_IN_RESERVE_BYTES: usize = 4 << 20;
/// The events and process lists that can wait for a page.
const RECORD_BYTES_MAX: usize = 4 << 20;
/// Of the process lists between two saves, one is kept for each period of this length.
const LIST_INTERVAL: i64 = 15_000;
/// A head is replaced once it has used so many numbers that the next save could find none.
const HEAD_NUMBERS: Number = Head::NUMBERS_MAX - 64;
/// Data that is further ahead of the clock, in milliseconds, is from before the clock stepped back.
pub(super) const CLOCK_LEAD_MAX: i64 = 60_000;
/// The saves without frames after a start, in which the holders answer, and after a holder has refused frames.
/// Each link makes a request at least every third save.
const SAVES_AFTER_START: u32 = 2;
const SAVES_AFTER_REFUSAL: u32 = 20;
const PROCESSES: &str = "processes";

#[derive(Debug)]
pub(super) struct Recorder {
    pub(super) naming: Naming,
    pub(super) memory_max: usize,
    pub(super) dropped: u64,
    epoch: Epoch,
    /// The number of what is appended now. All lower ones are final.
    open: Number,
    is_open_used: bool,
    head: Arc<Mutex<Head>>,
    /// The head before that, until its pages have been merged.
    retired: Option<Arc<Mutex<Head>>>,
    /// The Unix second of the head's first page, or of its creation.
    head_created: Option<i64>,
    /// The saves before pages may have frames, and whether a page of the head has them.
    saves_without_frames: Cell<u32>,
    has_frames: bool,
    /// The first number that is in no saved page, and the first that is in no page at all.
    unsaved: Number,
    unsent: Number,
    /// For each part, the time of its newest data before each of those, in Unix milliseconds.
    saved_until: BTreeMap<String, i64>,
    sent_until: BTreeMap<String, i64>,
    /// The end of each part's last saved page. The next one starts there, so that the numbers of
    /// a part stay one range even if it is often empty.
    part_ends: BTreeMap<String, Number>,
    /// The events that are in no page, by part.
    events: BTreeMap<&'static str, Vec<Record>>,
    lists: Vec<Record>,
    record_bytes: usize,
}

impl Recorder {
    pub(super) fn new(epoch: Epoch, name: &str, own: &Log<Page>) -> Recorder {
        let mut until = BTreeMap::<String, i64>::new();
        for info in own.pages().map(Page::info) {
            let known = until.entry(info.part.clone()).or_default();
            *known = info.last.max(*known);
        }
        let start = epoch.numbers().start;
        Recorder {
            naming: Naming {
                name: name.into(),
                former_name: name.into(),
                ..Naming::default()
            },
            memory_max: usize::MAX / 2,
            dropped: 0,
            epoch,
            open: start,
            is_open_used: false,
            head: Arc::new(Mutex::new(Head::new(start))),
            retired: None,
            head_created: None,
            saves_without_frames: Cell::new(SAVES_AFTER_START),
            has_frames: false,
            unsaved: start,
            unsent: start,
            saved_until: until.clone(),
            sent_until: until,
            part_ends: BTreeMap::new(),
            events: BTreeMap::new(),
            lists: Vec::new(),
            record_bytes: 0,
        }
    }

    pub(super) fn epoch(&self) -> Range<Number> {
        self.epoch.numbers()
    }

    pub(super) fn head(&self) -> &Arc<Mutex<Head>> {
        &self.head
    }

    /// Returns the previous head if it has all samples of these pages, which are slower to read.
    pub(super) fn retired_with(&self, pages: &[Page]) -> Option<Arc<Mutex<Head>>> {
        let numbers = self.retired.as_ref()?.lock().start..self.head.lock().start;
        let is_within = |info: &PageInfo| {
            info.level <= Level::Saved
                && info
                    .numbers
                    .last()
                    .is_some_and(|last| numbers.contains(&last))
        };
        self.retired
            .clone()
            .filter(|_| pages.iter().map(Page::info).all(is_within))
    }

    pub(super) fn free_retired(&mut self) {
        self.retired = None;
    }

    /// Returns the final numbers of the head.
    pub(super) fn head_numbers(&self) -> Range<Number> {
        self.head.lock().start..self.open
    }

    /// Returns a test for the pages of the head's period. It also has their samples.
    pub(super) fn is_in_head(&self) -> impl Fn(&PageInfo) -> bool + use<> {
        let numbers = self.head.lock().start..self.epoch().end;
        move |info| {
            info.numbers
                .last()
                .is_some_and(|last| numbers.contains(&last))
        }
    }

    pub(super) fn unsaved_events(&self) -> impl Iterator<Item = &Record> {
        self.events.values().flatten()
    }

    pub(super) fn unsaved_lists(&self) -> &[Record] {
        &self.lists
    }

    /// See [`Store::has_urgent_data`](super::Store::has_urgent_data).
    pub(super) fn has_urgent_data(&self) -> bool {
        let parts = self.head.lock().changed_parts(self.unsent, false);
        !self.events.is_empty() || parts.iter().any(|part| part != MAIN)
    }

    /// Makes the next pages the first of a new log.
    pub(super) fn start_log(&mut self) {
        self.saved_until.clear();
        self.sent_until.clear();
    }

    /// Makes the next pages readable by version 1.0. The next save starts to merge those that are not.
    pub(super) fn avoid_frames(&self) {
        self.saves_without_frames.set(SAVES_AFTER_REFUSAL);
    }

    pub(super) fn rename(&mut self, name: &str) {
        self.naming.former_name = std::mem::replace(&mut self.naming.name, name.into());
    }

    pub(super) fn append(&mut self, points: &[Point], own: &Log<Page>) {
        if !own.parts().eq(&self.naming.parts) {
            self.naming.parts = own.parts().cloned().collect();
        }
        let mut head = self.head.lock();
        for point in points {
            let used = head.bytes();
            let has_room = used < self.memory_max
                || (point.series.is_built_in() && used < self.memory_max + BUILT_IN_RESERVE_BYTES);
            match has_room {
                true => head.push(point, self.open, &self.naming),
                false => self.dropped += 1,
            }
        }
        self.is_open_used |= !points.is_empty();
    }

    pub(super) fn append_event(&mut self, event: &JournalEvent) {
        // Any user can cause many job summaries, and a noisy kernel many warnings.
        let part = match &event.kind {
            kind if kind.starts_with(JOB_EVENTS) => "job events",
            kind if kind.starts_with(KERNEL_WARNING) => "kernel events",
            _ => "events",
        };
        let json = serde_json::to_vec(event).expect("API types serialise to JSON");
        if let Some(record) = self.admit(event.time, json) {
            self.events.entry(part).or_default().push(record);
        }
    }

    pub(super) fn append_processes(&mut self, list: ProcessList) {
        let time = Timestamp::from_millis(list.time.saturating_mul(1000));
        let record = self.admit(time, list.json);
        self.lists.extend(record);
    }

    /// Makes the open number final, and returns the pages of the events. With a `level`, it also
    /// returns pages of the live parts and the processes, or of everything for [`Level::Saved`].
    pub(super) fn cut(&mut self, level: Option<Level>, author: &Author, now: i64) -> Vec<Page> {
        let is_save = level == Some(Level::Saved);
        // The head's last number is kept for the save that replaces it.
        if !is_save && (self.head_numbers().count() as Number) + 1 >= Head::NUMBERS_MAX {
            return Vec::new();
        }
        let head = Arc::clone(&self.head);
        let mut head = head.lock();
        let from = if is_save { self.unsaved } else { self.unsent };
        let parts = level
            .map(|_| head.changed_parts(from, is_save))
            .unwrap_or_default();
        if std::mem::take(&mut self.is_open_used) || level.is_some() {
            self.open += 1;
        }

        let mut writers = Vec::new();
        for (part, records) in std::mem::take(&mut self.events) {
            writers.push(self.write_records(part, Content::Events, Level::Saved, &records, now));
        }
        if let Some(level) = level {
            let created = *self.head_created.get_or_insert(now);
            for part in parts {
                let mut info = self.describe(&part, Content::Samples, level, created);
                info.encoding = (self.saves_without_frames.get() == 0).then_some(Encoding::Frames);
                self.has_frames |= info.has_frames();
                writers.push(head.write(info, from));
            }
            let lists = self.take_lists(from, is_save);
            writers.push(self.write_records(PROCESSES, Content::Processes, level, &lists, now));
            self.unsent = self.open;
            self.unsaved = if is_save { self.open } else { self.unsaved };
        }
        self.record_bytes = self.lists.iter().map(|list| list.json.len()).sum();

        let pages = writers
            .into_iter()
            .filter_map(|w| w.finish_in_memory(author));
        let pages = Vec::from_iter(pages);
        for info in pages.iter().map(Page::info) {
            advance(&mut self.sent_until, info, now);
            if info.level == Level::Saved {
                advance(&mut self.saved_until, info, now);
                self.part_ends.insert(info.part.clone(), self.open);
            }
        }
        pages
    }

    /// Replaces the head if its period has ended or it is full, and returns whether it did. All its
    /// samples must have been saved.
    pub(super) fn renew_head(&mut self, now: i64, bytes_max: usize) -> bool {
        let period = |time: i64| time.div_euclid(Level::Recent.span());
        let is_due = self.head_created.map(period) != Some(period(now))
            || self.is_head_full(bytes_max)
            || self.head_numbers().count() as Number >= HEAD_NUMBERS
            || (self.has_frames && self.saves_without_frames.get() > 0);
        self.saves_without_frames
            .update(|saves| saves.saturating_sub(1));
        self.free_retired();
        if is_due {
            self.has_frames = false;
            let next = self.head.lock().successor(self.open, &self.naming);
            self.retired = Some(std::mem::replace(
                &mut self.head,
                Arc::new(Mutex::new(next)),
            ));
            self.head_created = Some(now);
        }
        is_due
    }

    pub(super) fn is_head_full(&self, bytes_max: usize) -> bool {
        self.head.lock().bytes() > bytes_max.min(self.memory_max / 2)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.head.lock().bytes() + self.record_bytes
    }

    fn admit(&mut self, time: Timestamp, json: Vec<u8>) -> Option<Record> {
        if self.record_bytes + json.len() > RECORD_BYTES_MAX {
            self.dropped += 1;
            return None;
        }
        self.record_bytes += json.len();
        self.is_open_used = true;
        let number = self.open;
        Some(Record { number, time, json })
    }

    /// Returns the newest list from the number `from` on, and those that are well before it.
    fn take_lists(&mut self, from: Number, is_save: bool) -> Vec<Record> {
        let mut kept: Vec<Record> = Vec::new();
        for list in self.lists.iter().rev().filter(|list| list.number >= from) {
            let age = |next: &Record| next.time.as_millis().abs_diff(list.time.as_millis());
            if kept
                .last()
                .is_none_or(|next| age(next) >= LIST_INTERVAL as u64)
            {
                kept.push(list.clone());
            }
        }
        if is_save {
            self.lists.clear();
        }
        kept.reverse();
        kept
    }

    fn write_records(
        &self,
        part: &str,
        content: Content,
        level: Level,
        records: &[Record],
        now: i64,
    ) -> PageWriter {
        let mut writer = PageWriter::new(self.describe(part, content, level, now));
        records.iter().for_each(|record| writer.add_record(record));
        writer
    }

    fn describe(&self, part: &str, content: Content, level: Level, created: i64) -> PageInfo {
        let saved = self.part_ends.get(part).copied();
        let (start, until) = match level {
            Level::Live => (self.unsent, &self.sent_until),
            _ => (saved.unwrap_or(self.epoch().start), &self.saved_until),
        };
        PageInfo {
            part: part.into(),
            content,
            level,
            numbers: (start..self.open).into(),
            first: 0,
            last: 0,
            created,
            rows: 0,
            bytes: 0,
            follows: until.get(part).copied().unwrap_or(0),
            list: None,
            encoding: None,
        }
    }
}

/// Notes the time of the newest data of a part after its page `info`, at the Unix second `now`.
fn advance(until: &mut BTreeMap<String, i64>, info: &PageInfo, now: i64) {
    let known = until.entry(info.part.clone()).or_default();
    let is_ahead = *known > now.saturating_mul(1000).saturating_add(CLOCK_LEAD_MAX);
    if is_ahead || info.last > *known {
        *known = info.last;
    }
}
