use crate::{event, series};
use peermon_api::ProcessesResponse;
use peermon_model::{Kind, Point, Series, Timestamp, float};
use peermon_storage::{Error, EventFilter, Limits, ProcessList, RangeQuery, SeriesFilter, Store};
use peermon_timeseries::Bucket;
use serde_json::json;
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
const START: i64 = 20_000 * DAY;
const ALWAYS: Range<i64> = 0..i64::MAX;

struct Fixture {
    store: Store,
    directory: TempDir,
}

impl Fixture {
    fn new(limits: Limits) -> Fixture {
        Fixture::open(TempDir::new().expect("create a directory"), limits)
    }

    fn open(directory: TempDir, limits: Limits) -> Fixture {
        Fixture {
            store: Store::open(directory.path(), limits).expect("open"),
            directory,
        }
    }

    fn close(self) -> TempDir {
        self.directory
    }

    fn append(&mut self, series: &Arc<Series>, samples: impl IntoIterator<Item = (f64, f64)>) {
        let point = |(time, value)| Point {
            series: Arc::clone(series),
            time: Timestamp::from_seconds(time),
            value,
        };
        let points: Vec<_> = samples.into_iter().map(point).collect();
        self.store.append(&points);
    }

    /// Appends [`noise`] to a gauge and saves at the end of the range.
    fn record(&mut self, range: Range<i64>, interval: usize) {
        let samples = range
            .clone()
            .step_by(interval)
            .map(|time| (time as f64, noise(time)));
        self.append(&series("gauge", Kind::Gauge), samples);
        self.store.save(range.end).expect("save");
    }

    fn read(&mut self, metric: &str, range: Range<i64>, step: i64) -> Vec<Bucket> {
        let query = RangeQuery {
            filter: filter(metric),
            range: timestamp(range.start)..timestamp(range.end),
            step: Duration::from_secs(step as u64),
            totals: false,
        };
        let result = self.store.read(&query, usize::MAX).expect("read");
        result.into_iter().flat_map(|data| data.buckets).collect()
    }

    fn sample_count(&mut self) -> u64 {
        self.read("gauge", ALWAYS, DAY)
            .iter()
            .map(|bucket| bucket.count)
            .sum()
    }

    fn size(&self) -> u64 {
        let files = fs::read_dir(self.directory.path()).expect("list").flatten();
        files.map(|file| file.metadata().expect("stat").len()).sum()
    }
}

fn timestamp(seconds: i64) -> Timestamp {
    Timestamp(seconds.saturating_mul(1_000_000))
}

fn filter(metric: &str) -> SeriesFilter {
    SeriesFilter {
        selectors: vec![metric.parse().expect("selector")],
        ..Default::default()
    }
}

/// Returns an incompressible integer that is small enough for sums to be exact.
fn noise(time: i64) -> f64 {
    (BuildHasherDefault::<DefaultHasher>::new().hash_one(time) >> 25) as f64
}

fn brute_force(range: Range<i64>, interval: usize, step: i64) -> Vec<Bucket> {
    let times: Vec<_> = range.step_by(interval).collect();
    let summarise = |times: &[i64]| {
        let values = || times.iter().copied().map(noise);
        let pairs = values().zip(values().skip(1));
        Bucket {
            first_time: times[0] * 1000,
            time: times[times.len() - 1] * 1000,
            first: noise(times[0]),
            last: noise(times[times.len() - 1]),
            reset_sum: pairs.filter(|(a, b)| b < a).map(|(a, _)| a).sum(),
            min: values().fold(f64::MAX, f64::min),
            max: values().fold(f64::MIN, f64::max),
            sum: values().sum(),
            count: times.len() as u64,
        }
    };
    times
        .chunk_by(|a, b| a / step == b / step)
        .map(summarise)
        .collect()
}

#[test]
fn rollups_equal_a_brute_force_calculation() {
    let retention = [24, 72, 2400].map(Duration::from_hours);
    let limits = Limits {
        retention,
        ..Limits::default()
    };
    let mut fixture = Fixture::new(limits);
    let counter = series("counter", Kind::Counter);

    // The saves are not aligned with minutes, so some rollups span two blocks.
    let mut end = START;
    for round in 0..330 {
        let range = end..end + 4840;
        let total = |time: i64| (time as f64, 0.75 * (time % 50_020 / 5 + 1) as f64);
        fixture.append(&counter, range.clone().step_by(5).map(total));
        end = range.end;
        fixture.record(range, 5);
        if round % 100 == 0 {
            fixture = Fixture::open(fixture.close(), limits);
        }
    }

    for (days, step) in [(0, DAY), (0, HOUR), (9, 60), (9, 300), (18, 30), (18, 1)] {
        let range = START + days * DAY..end;
        let found = fixture.read("gauge", range.clone(), step);
        assert!(found == brute_force(range.clone(), 5, step), "step {step}");

        let rates = fixture.read("counter", range, step);
        assert!(rates.len() + 1 >= found.len());
        assert!(rates.iter().all(|rate| rate.mean() == 0.15), "step {step}");
    }

    // Expired tiers are replaced by coarser ones. Two minutes of day 10 span two blocks.
    for (day, points) in [(0, 24), (10, 1440 + 2)] {
        let from = START + day * DAY;
        assert_eq!(fixture.read("gauge", from..from + DAY, 0).len(), points);
    }
}

#[test]
#[ignore = "system: slow simulation"]
fn size_limit_holds_for_a_year_and_can_be_lowered() {
    // Nothing expires, so only the size limit deletes data.
    let mut limits = Limits {
        retention: [Duration::from_hours(10_000); 3],
        size_max: 12 << 20,
    };
    let mut fixture = Fixture::new(limits);
    fs::write(
        fixture.directory.path().join("other-file"),
        vec![0; 1 << 20],
    )
    .expect("write");

    let end = START + 365 * DAY;
    for from in (START..end).step_by(DAY as usize) {
        let report = event(from, "report", json!("x".repeat(50_000)));
        fixture.store.append_events(vec![report]);
        for job in 0..20 {
            let short_lived = series(&format!("job.{from}.{job}"), Kind::Gauge);
            fixture.append(&short_lived, [(from as f64, 1.0)]);
        }
        fixture.record(from..from + DAY, 15);
        assert!(
            fixture.size() <= limits.size_max,
            "{} bytes",
            fixture.size()
        );
    }

    assert_eq!(fixture.store.take_dropped(), 0);
    assert!(fixture.read("gauge", ALWAYS, HOUR) == brute_force(START..end, 15, HOUR));
    assert_eq!(fixture.read("gauge", START..START + DAY, 0).len(), 24);
    assert_eq!(fixture.read("gauge", end - DAY..end, 0).len(), 5760);

    let tiers = fixture.store.retention(end);
    let limited = tiers.iter().map(|tier| tier.limited_by_size);
    assert_eq!(Vec::from_iter(limited), [true, true, false]);
    assert!(
        (DAY as f64..(360 * DAY) as f64).contains(&tiers[0].achieved_seconds),
        "{tiers:?}"
    );
    assert!(tiers[2].achieved_seconds >= (364 * DAY) as f64);

    limits.size_max = 1 << 30;
    fixture = Fixture::open(fixture.close(), limits);
    let tiers = fixture.store.retention(end);
    assert!(tiers.iter().all(|tier| !tier.limited_by_size));

    limits.size_max = 8 << 20;
    assert!(fixture.size() > limits.size_max);
    fixture = Fixture::open(fixture.close(), limits);
    fixture.store.save(end).expect("save");
    assert!(fixture.size() <= limits.size_max);
}

#[test]
fn milliseconds_special_values_and_end_markers_survive_the_log_and_blocks() {
    let values = [
        0.0,
        -0.0,
        f64::NAN,
        f64::INFINITY,
        f64::NEG_INFINITY,
        float::STALE,
        1.5,
    ];
    let times = (0..).map(|i| START * 1000 + i * 1000 + i * 379 % 1000);
    let expected: Vec<_> = times.zip(values.map(f64::to_bits)).collect();
    let mut fixture = Fixture::new(Limits::default());
    let samples = expected.iter();
    let samples = samples.map(|&(time, bits)| (time as f64 / 1e3, f64::from_bits(bits)));
    fixture.append(&series("gauge", Kind::Gauge), samples);

    // The samples are in memory, then in the log, and then in a block.
    for time in [START + 10, START + HOUR, START + HOUR] {
        let found = fixture.read("gauge", ALWAYS, 0);
        let found = found
            .iter()
            .map(|bucket| (bucket.time, bucket.sum.to_bits()));
        assert_eq!(Vec::from_iter(found), expected);
        fixture.store.save(time).expect("save");
        fixture = Fixture::open(fixture.close(), Limits::default());
    }
}

#[test]
fn every_sample_of_a_fast_series_is_readable_and_saved() {
    let mut fixture = Fixture::new(Limits::default());
    let flood = (0..6000).map(|i| (f64::from(i) / 100.0, f64::from(i)));
    fixture.append(&series("fast", Kind::Gauge), flood);

    for _unsaved_then_saved in 0..2 {
        let found = fixture.read("fast", ALWAYS, 0);
        assert_eq!(found.len(), 6000);
        assert_eq!(found.last(), Some(&Bucket::sample(59_990, 5999.0)));
        fixture.store.save(60).expect("save");
        fixture = Fixture::open(fixture.close(), Limits::default());
    }
}

#[test]
fn selectors_find_any_name() {
    let mut fixture = Fixture::new(Limits::default());
    for name in [
        "peermon_cpu_busy_ratio",
        "a",
        "ab",
        "a*",
        "a\u{10ffff}z",
        "b",
    ] {
        fixture.append(&series(name, Kind::Gauge), [(1.0, 1.0)]);
    }
    for (selector, count) in [
        ("cpu.busy", 1),
        ("a*", 4),
        (r#"{"a*"}"#, 1),
        (r#"{__name__=~"a|ab|b"}"#, 3),
        (r#"{__name__=~"a?b"}"#, 2),
        (r#"{__name__!="a",device=~"sd."}"#, 5),
    ] {
        assert_eq!(fixture.read(selector, ALWAYS, 0).len(), count, "{selector}");
    }
}

#[test]
fn clock_steps_lose_no_samples() {
    let mut fixture = Fixture::new(Limits::default());
    for from in [
        START,
        START + HOUR,
        START + 100,
        START + 365 * DAY,
        START + 2 * HOUR,
    ] {
        fixture.record(from..from + 300, 1);
        fixture.record(from + 300..from + 600, 1);
    }

    fixture = Fixture::open(fixture.close(), Limits::default());
    assert_eq!(fixture.sample_count(), 3000);
    assert!(
        fixture
            .read("gauge", ALWAYS, 0)
            .is_sorted_by(|a, b| a.time < b.time)
    );
}

#[test]
fn clock_that_jumps_years_ahead_and_returns_deletes_nothing() -> Result<(), Error> {
    const FUTURE: i64 = START + 3650 * DAY;
    let mut limits = Limits::default();
    limits.retention[0] = Duration::from_hours(48);
    let mut fixture = Fixture::new(limits);
    let record_hours = |fixture: &mut Fixture, from: i64, hours: i64| {
        for start in (from..from + hours * HOUR).step_by(HOUR as usize) {
            fixture.record(start..start + HOUR, 5);
        }
    };
    record_hours(&mut fixture, START, 24);
    let events = vec![event(START, "x", json!(null))];
    fixture.store.append_events(events);
    fixture.store.save(START + DAY)?;

    fixture = Fixture::open(fixture.close(), limits);
    record_hours(&mut fixture, FUTURE, 12);
    record_hours(&mut fixture, START + DAY, 1);

    assert_eq!(fixture.read("gauge", START..START + DAY, 0).len(), 24 * 720);
    assert_eq!(fixture.store.search_events(&all_events())?.events.len(), 1);

    // Samples expire as usual afterwards, and their rollups remain.
    record_hours(&mut fixture, START + DAY + HOUR, 6 * 24);
    let view = &fixture.store.retention(START + 7 * DAY + HOUR)[0];
    assert!(view.achieved_seconds < (3 * DAY) as f64, "{view:?}");
    assert_eq!(fixture.sample_count(), (7 * 24 + 1 + 12) * 720);
    Ok(())
}

#[test]
fn series_that_frequent_restarts_leave_without_an_end_do_not_fill_the_store() -> Result<(), Error> {
    let limits = Limits {
        size_max: 8 << 20,
        ..Limits::default()
    };
    let mut directory = Fixture::new(limits).close();
    for run in 0..40 {
        let mut fixture = Fixture::open(directory, limits);
        let start = START + run * 120;
        let name = |number| format!("container_{run}_{number}_{}", "x".repeat(60));
        let containers = Vec::from_iter((0..1000).map(|n| series(&name(n), Kind::Gauge)));
        for time in [start, start + 60] {
            let points = Vec::from_iter(containers.iter().map(|series| point(series, time)));
            fixture.store.append(&points);
            fixture.store.save(time)?;
        }
        directory = fixture.close();
    }
    assert!(Fixture::open(directory, limits).store.used_bytes() < 4 << 20);
    Ok(())
}

#[test]
fn newer_format_is_refused_and_left_alone() {
    let directory = TempDir::new().expect("create a directory");
    let mut prefix = b"PMP\x63".to_vec();
    prefix.resize(16, 0);
    let mut crc = flate2::Crc::new();
    crc.update(&prefix);
    prefix.extend(crc.sum().to_le_bytes());
    let file = directory.path().join("new.pages");
    fs::write(&file, prefix).expect("write");

    let result = Store::open(directory.path(), Limits::default());
    assert!(matches!(result, Err(Error::UnknownFormat(99))) && file.exists());
}

#[test]
fn constants_with_irregular_times_take_little_space() {
    let mut fixture = Fixture::new(Limits::default());
    for number in 0..1000 {
        let times = (0..240).map(|round| (START + round * 15) as f64 + noise(round) % 1000.0 / 1e3);
        let constant = series(&format!("m{number}"), Kind::Gauge);
        fixture.append(&constant, times.map(|time| (time, 1.0)));
    }
    fixture.store.save(START).expect("save");
    assert!(fixture.size() < 20_000, "{}", fixture.size());
    assert_eq!(fixture.read("m*", ALWAYS, 0).len(), 240_000);
}

#[test]
fn events_are_filtered() {
    let mut fixture = Fixture::new(Limits::default());
    let report = event(
        2,
        "path.report",
        json!({ "summary": { "ok": true }, "id": "abc" }),
    );
    let events = vec![event(1, "member.down", json!(null)), report];
    fixture.store.append_events(events);

    let search = |change: fn(&mut EventFilter)| {
        let range = Timestamp(0)..Timestamp(i64::MAX);
        let mut filter = EventFilter {
            range,
            limit: 9,
            brief: true,
            ..Default::default()
        };
        change(&mut filter);
        let page = fixture.store.search_events(&filter).expect("search");
        page.events
            .into_iter()
            .map(|stored| stored.event.data)
            .collect::<Vec<_>>()
    };
    let summary = [json!({ "summary": { "ok": true } })];
    assert_eq!(search(|_| {}).len(), 2);
    assert_eq!(search(|f| f.kind = "path.".into()), summary);
    assert_eq!(search(|f| f.except_kinds = vec!["member.".into()]), summary);
    assert_eq!(search(|f| f.contains = "abc".into()), summary);
    assert_eq!(search(|f| f.limit = 1), summary);
    assert!(search(|f| f.nodes = Some(vec!["n2".into()])).is_empty());
}

#[test]
fn closest_process_list_is_found() {
    let mut fixture = Fixture::new(Limits::default());
    for time in [102, 118, 500] {
        let usage = ProcessesResponse {
            tracked: time,
            ..Default::default()
        };
        fixture
            .store
            .append_processes(ProcessList::new(time.into(), &usage));
    }

    for _unsaved_then_saved in 0..2 {
        for (time, expected) in [
            (50, None),
            (106, Some(102)),
            (115, Some(118)),
            (400, Some(118)),
        ] {
            let list = fixture.store.processes_near("", time).expect("read");
            assert_eq!(list.and_then(|list| Some(list.decode()?.tracked)), expected);
        }
        fixture.store.save(500).expect("save");
    }
}

fn small_store() -> Fixture {
    Fixture::new(Limits {
        size_max: 8 << 20,
        ..Limits::default()
    })
}

fn point(series: &Arc<Series>, time: i64) -> Point {
    Point {
        series: Arc::clone(series),
        time: Timestamp::from_seconds(time as f64),
        value: noise(time),
    }
}

fn all_events() -> EventFilter {
    EventFilter {
        range: Timestamp(0)..Timestamp(i64::MAX),
        limit: 10_000,
        ..EventFilter::default()
    }
}

#[test]
fn job_summaries_do_not_replace_older_events() -> Result<(), Error> {
    let mut fixture = small_store();
    let store = &mut fixture.store;
    store.append_events(vec![event(START, "alert.firing", json!(null))]);
    for time in START + 1..START + 100 {
        let large = event(time, "job.finished", json!("x".repeat(100_000)));
        store.append_events(vec![large]);
        store.save(time)?;
    }

    for kind in ["alert.", "job."] {
        let filter = EventFilter {
            kind: kind.into(),
            ..all_events()
        };
        assert!(!store.search_events(&filter)?.events.is_empty(), "{kind}");
    }
    Ok(())
}
