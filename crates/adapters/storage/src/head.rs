//! The samples of the last few minutes, from which the smallest pages are made.
//!
//! Queries read them here instead of in those pages, until the head is replaced by an empty one.

use crate::page::{PageWriter, SeriesType, encode_key};
use peermon_log::{Number, PageInfo};
use peermon_model::{Point, Principal, Series};
use peermon_timeseries::{Bucket, Buffer, Throttle};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

/// The part with the host's series that holders get every two seconds.
pub(crate) const MAIN: &str = "main";
/// The parts with the other series of the host and the daemon, and with those of small producers.
pub(crate) const HOST: &str = "host";
const OTHERS: &str = "others";
/// A producer with this many series gets its own part, so that it cannot shorten others' history.
const LARGE_PRODUCER_SERIES: usize = 1000;
/// Holders get a part with more series only when it is saved, because they would write it twice.
const LIVE_SERIES_MAX: usize = 20_000;
/// No further producer gets one if there are this many parts.
const PARTS_MAX: usize = 40;
/// The memory of a series besides its key and samples. It counts once the series has ended, because
/// the bus limits only the live ones.
const SERIES_BYTES: usize = 250;

/// How series are sorted into the head.
#[derive(Debug, Default)]
pub(crate) struct Naming {
    /// The author's name, and the one that it had before.
    pub(crate) name: String,
    pub(crate) former_name: String,
    /// The metrics of the part [`MAIN`].
    pub(crate) main_metrics: BTreeSet<String>,
    /// The parts that the log has.
    pub(crate) parts: BTreeSet<String>,
}

#[derive(Debug)]
pub(crate) struct Head {
    /// The first number. Each sample has its distance from it, in one byte.
    pub(crate) start: Number,
    /// The time of the oldest sample, in Unix milliseconds.
    pub(crate) first: i64,
    entries: Vec<Entry>,
    /// The index of each series in `entries`, by part and key.
    pub(crate) parts: BTreeMap<String, BTreeMap<Box<[u8]>, u32>>,
    /// The same by the address of the series, which is unique because its entry keeps it alive.
    by_address: HashMap<usize, u32>,
    /// The index after that of the last sample. A producer publishes its series in a fixed order.
    next: u32,
    series_of_producer: HashMap<Principal, usize>,
    /// For each part in the order of creation, its name and the number of its newest sample.
    newest: Vec<(String, Number)>,
    bytes: usize,
    rows: u64,
}

#[derive(Debug)]
struct Entry {
    series: Arc<Series>,
    buffer: Buffer,
    throttle: Throttle,
    /// For each sample, the distance of its number from the head's first.
    numbers: Vec<u8>,
    /// The index of its part in [`Head::newest`].
    part: u16,
    has_ended: bool,
}

impl Head {
    /// The numbers that one head can have.
    pub(crate) const NUMBERS_MAX: Number = 1 << u8::BITS;

    pub(crate) fn new(start: Number) -> Head {
        Head {
            start,
            first: i64::MAX,
            entries: Vec::new(),
            parts: BTreeMap::new(),
            by_address: HashMap::new(),
            next: 0,
            series_of_producer: HashMap::new(),
            newest: Vec::new(),
            bytes: 0,
            rows: 0,
        }
    }

    /// Appends a sample or end marker, as far as the series' [`Throttle`] allows.
    pub(crate) fn push(&mut self, point: &Point, number: Number, naming: &Naming) {
        // The series continues under the new name.
        if point.is_end() && naming.is_former(&point.series) {
            return;
        }
        let index = self.find(&point.series);
        let index = index.unwrap_or_else(|| self.register(&point.series, naming));
        self.next = index + 1;
        let time = point.time.as_millis();
        self.first = self.first.min(time);
        self.rows += 1;

        let entry = &mut self.entries[index as usize];
        self.newest[usize::from(entry.part)].1 = number;
        self.bytes += entry.throttle.push(&mut entry.buffer, time, point.value);
        self.bytes += entry.number_new_samples((number - self.start) as u8);
        if point.is_end() && !std::mem::replace(&mut entry.has_ended, true) {
            self.bytes += SERIES_BYTES + 2 * entry.series.key.memory_bytes();
        }
    }

    /// Lists the parts that have samples from the number `from` on, and that holders get at once.
    /// The bulk of the host's series can wait for the next save.
    pub(crate) fn live_parts(&self, from: Number) -> Vec<String> {
        let changed = self.newest.iter().filter(|(_, newest)| *newest >= from);
        let names = changed.map(|(name, _)| name.clone());
        let is_live = |name: &String| name != HOST && self.parts[name].len() <= LIVE_SERIES_MAX;
        names.filter(is_live).collect()
    }

    /// Gives the samples that the throttles of a part hold the open `number`.
    pub(crate) fn flush(&mut self, part: &str, number: Number) {
        for index in self.parts.get(part).into_iter().flat_map(BTreeMap::values) {
            let entry = &mut self.entries[*index as usize];
            self.bytes += entry.throttle.flush(&mut entry.buffer);
            self.bytes += entry.number_new_samples((number - self.start) as u8);
        }
    }

    /// Writes the samples that a part has from the number `from` on.
    pub(crate) fn write(&self, info: PageInfo, from: Number) -> PageWriter {
        let series = self.parts.get(&info.part).into_iter().flatten();
        let mut writer = PageWriter::new(info);
        let (mut buckets, mut numbers) = (Vec::new(), Vec::new());
        for (key, index) in series {
            buckets.clear();
            numbers.clear();
            self.rows(*index, &(from..Number::MAX), |number, bucket| {
                numbers.push(number);
                buckets.push(bucket);
            });
            writer.add_series(key, &self.series_type(*index), &buckets, &numbers);
        }
        writer
    }

    /// Visits the samples that a series has at some numbers.
    pub(crate) fn rows(
        &self,
        index: u32,
        wanted: &Range<Number>,
        mut visit: impl FnMut(Number, Bucket),
    ) {
        let entry = &self.entries[index as usize];
        let mut numbers = entry.numbers.iter().map(|n| self.start + Number::from(*n));
        if numbers
            .clone()
            .next_back()
            .is_some_and(|last| last >= wanted.start)
        {
            entry.buffer.scan(|time, value| {
                if let Some(number) = numbers.next().filter(|number| wanted.contains(number)) {
                    visit(number, Bucket::sample(time, value));
                }
            });
        }
    }

    /// Visits the times and values of a series, including those that its throttle holds.
    pub(crate) fn samples(&self, index: u32, mut visit: impl FnMut(i64, f64)) {
        let entry = &self.entries[index as usize];
        entry.buffer.scan(&mut visit);
        (entry.throttle.held()).for_each(|(time, value)| visit(time, value));
    }

    pub(crate) fn series_type(&self, index: u32) -> SeriesType {
        let series = &self.entries[index as usize].series;
        SeriesType {
            unit: series.unit,
            kind: series.kind,
            producer: series.producer.clone(),
            flags: u32::from(series.has_own_time) * SeriesType::OWN_TIME,
        }
    }

    /// Returns the size of the samples, plus the memory of the series that have ended.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns about how many samples there are.
    pub(crate) fn row_count(&self) -> u64 {
        self.rows
    }

    fn find(&self, series: &Arc<Series>) -> Option<u32> {
        match self.entries.get(self.next as usize) {
            Some(expected) if Arc::ptr_eq(&expected.series, series) => Some(self.next),
            _ => self.by_address.get(&address(series)).copied(),
        }
    }

    fn register(&mut self, series: &Arc<Series>, naming: &Naming) -> u32 {
        let is_own = series.key.target == naming.name || naming.is_former(series);
        let part = self.choose_part(series, naming);
        let position = self.newest.iter().position(|(name, _)| *name == part);
        let position = position.unwrap_or_else(|| {
            self.newest.push((part.clone(), self.start));
            self.newest.len() - 1
        });
        let keys = self.parts.entry(part).or_default();
        let next = self.entries.len() as u32;
        let index = *keys.entry(encode_key(&series.key, is_own)).or_insert(next);

        if let Some(entry) = self.entries.get_mut(index as usize) {
            let old = std::mem::replace(&mut entry.series, Arc::clone(series));
            self.by_address.remove(&address(&old));
        } else {
            self.entries.push(Entry {
                series: Arc::clone(series),
                buffer: Buffer::default(),
                throttle: Throttle::default(),
                numbers: Vec::new(),
                part: position as u16,
                has_ended: false,
            });
            if let Some(producer) = &series.producer {
                *self.series_of_producer.entry(producer.clone()).or_default() += 1;
            }
        }
        self.by_address.insert(address(series), index);
        index
    }

    fn choose_part(&self, series: &Series, naming: &Naming) -> String {
        let Some(producer) = series.producer.as_ref().filter(|one| !one.is_built_in()) else {
            let is_main = naming.main_metrics.contains(&series.key.metric);
            return if is_main { MAIN } else { HOST }.into();
        };
        let own = format!("of {producer}");
        let is_large = self.series_of_producer.get(producer) >= Some(&LARGE_PRODUCER_SERIES);
        let has_room = naming.parts.len().max(self.parts.len()) < PARTS_MAX;
        let exists = naming.parts.contains(&own) || self.parts.contains_key(&own);
        match exists || (is_large && has_room) {
            true => own,
            false => OTHERS.into(),
        }
    }
}

impl Entry {
    /// Returns how many samples had no number.
    fn number_new_samples(&mut self, number: u8) -> usize {
        let added = self.buffer.len() - self.numbers.len();
        self.numbers.resize(self.buffer.len(), number);
        added
    }
}

impl Naming {
    fn is_former(&self, series: &Series) -> bool {
        series.is_built_in()
            && series.key.target == self.former_name
            && self.former_name != self.name
    }
}

/// Returns whether a page can have series that another node would continue.
pub(crate) fn can_move(page: &PageInfo) -> bool {
    page.content == peermon_log::Content::Samples && ![MAIN, HOST].contains(&page.part.as_str())
}

fn address(series: &Arc<Series>) -> usize {
    Arc::as_ptr(series).addr()
}
