//! The samples of the last few minutes, from which the smallest pages are made.
//!
//! Queries read them here instead of in those pages, until the head is replaced by an empty one.

use crate::page::key::{LabelIndex, encode_key};
use crate::page::{KeyList, PageWriter, Rows, SeriesType};
use foldhash::fast::RandomState;
use peermon_model::{Point, Principal, Series, float};
use peermon_page_log::{Number, PageInfo};
use peermon_timeseries::frame::Forecast;
use peermon_timeseries::{Bucket, Buffer, next_time};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, OnceLock};

/// The part with the host's series that holders also get between saves.
pub(crate) const MAIN: &str = "main";
/// The parts with the other series of the host and the daemon, and with those of small producers.
pub(crate) const HOST: &str = "host";
pub(crate) const OTHERS: &str = "others";
/// The start of the name of a part that has one producer.
const OF_PRODUCER: &str = "of ";
/// A producer with this many series gets its own part, so that it cannot shorten others' history.
const LARGE_PRODUCER_SERIES: usize = 1000;
/// So does one with this many samples in one head. That many series have them after ten scrapes.
const LARGE_PRODUCER_SAMPLES: usize = 10 * LARGE_PRODUCER_SERIES;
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
    /// For each entry, all that most saves need of it. This is small enough for the CPU's cache.
    latest: Vec<Latest>,
    /// For the entries that continue from the previous head. They count from the Unix millisecond `origin`.
    forecasts: Vec<Forecast>,
    origin: Option<i64>,
    parts: Vec<Part>,
    /// The index of each series by its address, which is unique because its entry keeps it alive.
    by_address: HashMap<usize, u32, RandomState>,
    /// The index after that of the last sample. A producer publishes its series in a fixed order.
    next: u32,
    series_of_producer: HashMap<Principal, usize, RandomState>,
    bytes: usize,
    rows: u64,
}

#[derive(Debug)]
struct Entry {
    series: Arc<Series>,
    buffer: Buffer,
    /// For each sample, the distance of its number from the head's first.
    numbers: SmallVec<u8, 24>,
    /// The index of its part.
    part: u16,
    /// Whether its key has the author as the target.
    is_own: bool,
    has_ended: bool,
}

/// The last sample of a series.
#[derive(Clone, Copy, Debug, Default)]
struct Latest {
    time: i64,
    value: f64,
    /// Its entry in [`Entry::numbers`], and that of the sample before it.
    number: Option<u8>,
    previous: Option<u8>,
}

/// The series of one part of the log.
#[derive(Debug, Default)]
struct Part {
    name: String,
    /// The number of the newest sample.
    newest: Option<Number>,
    /// The series of the list with which its pages begin. Without a list, the next page makes one.
    listed: Arc<SortedKeys>,
    list: Option<KeyList>,
    /// The series that have appeared since, and the same for readers. Each page has their keys.
    added: BTreeMap<Arc<[u8]>, u32>,
    sorted_added: OnceLock<Arc<SortedKeys>>,
    /// How many of those keys the pages have had.
    written_keys: usize,
}

/// Keys in ascending order, each with the index of its series in the head.
#[derive(Debug, Default)]
pub(crate) struct SortedKeys {
    pub(crate) keys: Vec<(Arc<[u8]>, u32)>,
    labels: OnceLock<LabelIndex>,
}

impl Head {
    /// The numbers that one head can have.
    pub(crate) const NUMBERS_MAX: Number = 1 << u8::BITS;

    pub(crate) fn new(start: Number) -> Head {
        Head {
            start,
            first: i64::MAX,
            entries: Vec::new(),
            latest: Vec::new(),
            forecasts: Vec::new(),
            origin: None,
            parts: Vec::new(),
            by_address: HashMap::default(),
            next: 0,
            series_of_producer: HashMap::default(),
            bytes: 0,
            rows: 0,
        }
    }

    /// Returns an empty head that knows the series which are likely to continue. This one can then
    /// only be read.
    pub(crate) fn successor(&mut self, start: Number, naming: &Naming) -> Head {
        let mut next = Head::new(start);
        next.by_address = std::mem::take(&mut self.by_address);
        next.by_address.clear();

        for producer in self.fast_producers() {
            if self.has_room_for_part(naming) {
                let part = format!("{OF_PRODUCER}{producer}");
                self.part_index(&part);
                next.part_index(&part);
            }
        }

        // The median is near the present even if some series have times of their own.
        let mut times = Vec::from_iter(self.latest.iter().map(|latest| latest.time));
        let middle = times.len() / 2;
        next.origin = (!times.is_empty()).then(|| *times.select_nth_unstable(middle).1);

        let mut samples = Vec::new();
        let mut indices = Vec::with_capacity(self.entries.len());
        for entry in &self.entries {
            let part = &self.parts[usize::from(entry.part)].name;
            let continues = entry
                .buffer
                .last()
                .is_some_and(|(_, value)| !float::is_stale(value))
                && entry.is_own == naming.is_own(&entry.series)
                && (part.starts_with(OF_PRODUCER)
                    || *part == self.choose_part(&entry.series, naming));
            indices.push(continues.then(|| {
                let part = next.part_index(part);
                let origin = next.origin.unwrap_or_default();
                next.forecasts.push(entry.forecast(origin, &mut samples));
                next.add_entry(&entry.series, part, entry.is_own)
            }));
        }
        next.by_address.shrink_to_fit();

        for part in &mut next.parts {
            let old = self.parts.iter().filter(|old| old.name == part.name);
            let kept = old
                .flat_map(Part::all_keys)
                .filter_map(|(key, index)| Some((key, indices[index as usize]?)));
            part.listed = SortedKeys::new(kept.collect());
        }
        next
    }

    /// Appends a sample or end marker, unless it repeats the previous one.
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
        if let Some(time) = next_time(entry.buffer.last(), time, point.value) {
            self.bytes += entry.buffer.push(time, point.value);
        }
        if point.is_end() && !std::mem::replace(&mut entry.has_ended, true) {
            self.bytes += SERIES_BYTES + 2 * entry.series.key.memory_bytes();
        }
        self.number_new_samples(index, number);
    }

    /// Lists the parts that have samples from the number `from` on. Unless it `is_save`, it lists only
    /// those that holders get at once. The bulk of the host's series can wait.
    pub(crate) fn changed_parts(&self, from: Number, is_save: bool) -> Vec<String> {
        let is_live = |part: &Part| {
            part.name != HOST && part.listed.keys.len() + part.added.len() <= LIVE_SERIES_MAX
        };
        let changed = self
            .parts
            .iter()
            .filter(|part| part.newest >= Some(from) && (is_save || is_live(part)));
        changed.map(|part| part.name.clone()).collect()
    }

    /// Writes the samples that a part has from the number `from` on.
    pub(crate) fn write(&mut self, info: PageInfo, from: Number) -> PageWriter {
        let position = self.part_index(&info.part);
        let origin = *self.origin.get_or_insert(self.first);
        let mut samples = Vec::new();
        let list = self.parts[position].update_list(from, origin, |index| {
            let entry = &self.entries[index];
            let inherited = self.forecasts.get(index).copied();
            let forecast = inherited.unwrap_or_else(|| entry.forecast(origin, &mut samples));
            (SeriesType::of(&entry.series), forecast)
        });
        let part = &self.parts[position];
        let read = |index: u32, rows: &mut Rows| {
            rows.clear();
            self.rows(index, &(from..Number::MAX), |number, bucket| {
                rows.push(number, bucket);
            });
        };
        let mut writer = PageWriter::with_list(info, &list, |position, rows| {
            read(part.listed.keys[position].1, rows);
        });

        let mut rows = Rows::default();
        let mut written_keys = 0;
        for (key, &index) in &part.added {
            read(index, &mut rows);
            if !rows.buckets.is_empty() {
                writer.add_series(
                    key,
                    &SeriesType::of(&self.entries[index as usize].series),
                    &rows,
                );
                written_keys += 1;
            }
        }
        self.parts[position].written_keys += written_keys;
        writer
    }

    /// Returns the keys of one part, or of all.
    pub(crate) fn keys(&self, only: Option<&str>) -> Vec<Arc<SortedKeys>> {
        let parts = self
            .parts
            .iter()
            .filter(|part| only.is_none_or(|name| part.name == name));
        parts.flat_map(Part::sorted).cloned().collect()
    }

    /// Returns a series, unless it has no sample yet.
    pub(crate) fn series(&self, index: u32) -> Option<Arc<Series>> {
        let entry = &self.entries[index as usize];
        (!entry.buffer.is_empty()).then(|| Arc::clone(&entry.series))
    }

    /// Visits the samples that a series has at some numbers.
    pub(crate) fn rows(
        &self,
        index: u32,
        wanted: &Range<Number>,
        mut visit: impl FnMut(Number, Bucket),
    ) {
        let to_number = |distance: u8| self.start + Number::from(distance);
        let latest = &self.latest[index as usize];
        if latest.previous.map(to_number) < Some(wanted.start) {
            if let Some(number) = latest.number.map(to_number).filter(|n| wanted.contains(n)) {
                visit(number, Bucket::sample(latest.time, latest.value));
            }
            return;
        }

        let entry = &self.entries[index as usize];
        let mut numbers = entry.numbers.iter().copied().map(to_number);
        entry.buffer.scan(|time, value| {
            if let Some(number) = numbers.next().filter(|number| wanted.contains(number)) {
                visit(number, Bucket::sample(time, value));
            }
        });
    }

    /// Appends the samples that a series has within `times`.
    pub(crate) fn samples(
        &self,
        index: u32,
        times: &RangeInclusive<i64>,
        samples: &mut Vec<(i64, f64)>,
    ) {
        let entry = &self.entries[index as usize];
        samples.reserve(entry.buffer.len());
        entry
            .buffer
            .scan(|time, value| samples.extend(times.contains(&time).then_some((time, value))));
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
        let is_own = naming.is_own(series);
        let key = encode_key(&series.key, is_own);
        let part = self.part_index(&self.choose_part(series, naming));
        let Some(index) = self.parts[part].find(&key) else {
            let index = self.add_entry(series, part, is_own);
            self.parts[part].added.insert(key.into(), index);
            self.parts[part].sorted_added.take();
            return index;
        };

        let old = std::mem::replace(&mut self.entries[index as usize].series, Arc::clone(series));
        if SeriesType::of(&old) != SeriesType::of(series) {
            self.parts[part].list = None;
        }
        self.by_address.remove(&address(&old));
        self.by_address.insert(address(series), index);
        index
    }

    fn add_entry(&mut self, series: &Arc<Series>, part: usize, is_own: bool) -> u32 {
        let index = self.entries.len() as u32;
        self.entries.push(Entry {
            series: Arc::clone(series),
            buffer: Buffer::default(),
            numbers: SmallVec::new(),
            part: part as u16,
            is_own,
            has_ended: false,
        });
        self.latest.push(Latest::default());
        self.by_address.insert(address(series), index);
        if let Some(producer) = &series.producer {
            *self.series_of_producer.entry(producer.clone()).or_default() += 1;
        }
        index
    }

    /// Returns the index of a part, which it creates if necessary.
    fn part_index(&mut self, name: &str) -> usize {
        let found = self.parts.iter().position(|part| part.name == name);
        found.unwrap_or_else(|| {
            self.parts.push(Part {
                name: name.into(),
                ..Part::default()
            });
            self.parts.len() - 1
        })
    }

    fn number_new_samples(&mut self, index: u32, number: Number) {
        let entry = &mut self.entries[index as usize];
        let latest = &mut self.latest[index as usize];
        let distance = (number - self.start) as u8;
        while entry.numbers.len() < entry.buffer.len() {
            entry.numbers.push(distance);
            latest.previous = latest.number.replace(distance);
            self.bytes += 1;
        }
        (latest.time, latest.value) = entry.buffer.last().unwrap_or_default();
        self.parts[usize::from(entry.part)].newest = Some(number);
    }

    /// Lists the producers in the part [`OTHERS`] whose series have more than two samples a second, and many in all.
    fn fast_producers(&self) -> Vec<Principal> {
        let mut samples = BTreeMap::<&Principal, usize>::new();
        for entry in &self.entries {
            let count = entry.buffer.len();
            let last = entry.buffer.last().map_or(self.first, |(time, _)| time);
            let is_fast = count as i64 > last.saturating_sub(self.first) / 500 + 2;
            if let Some(producer) = &entry.series.producer
                && is_fast
                && self.parts[usize::from(entry.part)].name == OTHERS
            {
                *samples.entry(producer).or_default() += count;
            }
        }
        samples.retain(|_, count| *count >= LARGE_PRODUCER_SAMPLES);
        samples.into_keys().cloned().collect()
    }

    fn has_room_for_part(&self, naming: &Naming) -> bool {
        naming.parts.len().max(self.parts.len()) < PARTS_MAX
    }

    fn choose_part(&self, series: &Series, naming: &Naming) -> String {
        let Some(producer) = series.producer.as_ref().filter(|one| !one.is_built_in()) else {
            let is_main = naming.main_metrics.contains(&series.key.metric);
            return if is_main { MAIN } else { HOST }.into();
        };
        let own = format!("{OF_PRODUCER}{producer}");
        let is_large = self.series_of_producer.get(producer) >= Some(&LARGE_PRODUCER_SERIES);
        let exists = naming.parts.contains(&own) || self.parts.iter().any(|part| part.name == own);
        match exists || (is_large && self.has_room_for_part(naming)) {
            true => own,
            false => OTHERS.into(),
        }
    }
}

impl Entry {
    /// `samples` is scratch space.
    fn forecast(&self, origin: i64, samples: &mut Vec<(i64, f64)>) -> Forecast {
        samples.clear();
        self.buffer.scan(|time, value| samples.push((time, value)));
        Forecast::new(samples, origin)
    }
}

impl Part {
    fn find(&self, key: &[u8]) -> Option<u32> {
        let listed = &self.listed.keys;
        match listed.binary_search_by(|(other, _)| other[..].cmp(key)) {
            Ok(position) => Some(listed[position].1),
            Err(_) => self.added.get(key).copied(),
        }
    }

    fn sorted(&self) -> [&Arc<SortedKeys>; 2] {
        let added = self
            .added
            .iter()
            .map(|(key, index)| (Arc::clone(key), *index));
        [
            &self.listed,
            self.sorted_added
                .get_or_init(|| SortedKeys::new(added.collect())),
        ]
    }

    fn all_keys(&self) -> Vec<(Arc<[u8]>, u32)> {
        let mut keys = self.sorted().map(|sorted| sorted.keys.as_slice()).concat();
        keys.sort();
        keys
    }

    /// Returns the list for the next page. It makes a new one once repeating the keys of the added
    /// series has cost as much as that does. `describe` takes the index of a series.
    fn update_list(
        &mut self,
        number: Number,
        origin: i64,
        mut describe: impl FnMut(usize) -> (SeriesType, Forecast),
    ) -> KeyList {
        if let Some(list) = &self.list
            && self.written_keys + self.added.len() < self.listed.keys.len()
        {
            return list.clone();
        }
        let mut keys = self.all_keys();
        let series = keys.iter().map(|(key, index)| {
            let (series_type, forecast) = describe(*index as usize);
            (&key[..], series_type, forecast)
        });
        let list = KeyList::new(series, number, origin);
        self.added = keys.drain(list.key_count()..).collect();
        self.listed = SortedKeys::new(keys);
        self.sorted_added.take();
        self.written_keys = 0;
        self.list.insert(list).clone()
    }
}

impl SortedKeys {
    /// The keys in each group of [`SortedKeys::labels`].
    pub(crate) const GROUP: usize = 64;

    fn new(keys: Vec<(Arc<[u8]>, u32)>) -> Arc<SortedKeys> {
        let labels = OnceLock::new();
        Arc::new(SortedKeys { keys, labels })
    }

    /// Returns the index of labels, which the first call builds.
    pub(crate) fn labels(&self) -> &LabelIndex {
        self.labels.get_or_init(|| {
            let mut labels = LabelIndex::default();
            for (position, (key, _)) in self.keys.iter().enumerate() {
                labels.insert((position / SortedKeys::GROUP) as u32, key);
            }
            labels
        })
    }
}

impl Naming {
    fn is_own(&self, series: &Series) -> bool {
        series.key.target == self.name || self.is_former(series)
    }

    fn is_former(&self, series: &Series) -> bool {
        series.is_built_in()
            && series.key.target == self.former_name
            && self.former_name != self.name
    }
}

/// Returns whether a page can have series that another node would continue.
pub(crate) fn can_move(page: &PageInfo) -> bool {
    page.content == peermon_page_log::Content::Samples
        && ![MAIN, HOST].contains(&page.part.as_str())
}

fn address(series: &Arc<Series>) -> usize {
    Arc::as_ptr(series).addr()
}
