use crate::{event, series};
use peermon_api::ProcessesResponse;
use peermon_model::{Kind, NodeId, Point, Series, Timestamp, float};
use peermon_storage::{
    Error, EventFilter, LOCAL, Limits, Loss, ProcessList, RangeQuery, Recovery, SeriesFilter,
    Store, origin, recover, set_aside_files,
};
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
        self.store.append(LOCAL, &points).expect("append");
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
    (BuildHasherDefault::<DefaultHasher>::new().hash_one(time) >> 24) as f64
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
        let total = |time: i64| (time as f64, 3.0 * (time % 50_020 / 20 + 1) as f64);
        fixture.append(&counter, range.clone().step_by(20).map(total));
        end = range.end;
        fixture.record(range, 20);
        if round % 100 == 0 {
            fixture = Fixture::open(fixture.close(), limits);
        }
    }

    for (days, step) in [(0, DAY), (0, HOUR), (9, 60), (9, 300), (18, 30), (18, 1)] {
        let range = START + days * DAY..end;
        let found = fixture.read("gauge", range.clone(), step);
        assert!(found == brute_force(range.clone(), 20, step), "step {step}");

        let rates = fixture.read("counter", range, step);
        assert!(rates.len() + 1 >= found.len());
        assert!(rates.iter().all(|rate| rate.mean() == 0.15), "step {step}");
    }

    // Expired tiers are replaced by coarser ones. Two minutes of day 10 span two blocks.
    for (day, points) in [(0, 24), (10, 1440 + 2)] {
        let from = START + day * DAY;
        assert_eq!(fixture.read("gauge", from..from + DAY, 0).len(), points);
    }

    let mut from = 0;
    let mut paged = Vec::new();
    while from < end {
        let to = fixture
            .store
            .page_end(&filter("gauge"), timestamp(from), 2000)
            .expect("plan a page")
            .as_seconds() as i64;
        let page = fixture.read("gauge", from..to, 0);
        assert!(page.len() < 4000);
        paged.extend(page);
        from = to;
    }
    assert!(paged == fixture.read("gauge", ALWAYS, 0));
}

#[test]
fn size_limit_holds_for_a_year_and_can_be_lowered() {
    // Nothing expires, so only the size limit deletes data.
    let mut limits = Limits {
        retention: [Duration::from_hours(10_000); 3],
        size_max: 12 << 20,
    };
    let mut fixture = Fixture::new(limits);
    fs::write(
        fixture.directory.path().join("corrupt-1.db"),
        vec![0; 1 << 20],
    )
    .expect("write");

    let end = START + 365 * DAY;
    for from in (START..end).step_by(DAY as usize) {
        let report = event(from, "report", json!("x".repeat(50_000)));
        fixture
            .store
            .append_events(LOCAL, vec![report])
            .expect("append");
        for job in 0..20 {
            let short_lived = series(&format!("job.{from}.{job}"), Kind::Gauge);
            fixture.append(&short_lived, [(from as f64, 1.0)]);
        }
        fixture.record(from..from + DAY, 30);
        assert!(
            fixture.size() <= limits.size_max,
            "{} bytes",
            fixture.size()
        );
    }

    assert_eq!(fixture.store.take_dropped(), 0);
    assert!(fixture.read("gauge", ALWAYS, HOUR) == brute_force(START..end, 30, HOUR));
    assert_eq!(fixture.read("gauge", START..START + DAY, 0).len(), 24);
    assert_eq!(fixture.read("gauge", end - DAY..end, 0).len(), 2880);

    let tiers = fixture.store.retention(end).expect("retention");
    let limited = tiers.iter().map(|tier| tier.limited_by_size);
    assert_eq!(Vec::from_iter(limited), [true, true, false]);
    assert!((DAY as f64..(300 * DAY) as f64).contains(&tiers[0].achieved_seconds));
    assert!(tiers[2].achieved_seconds >= (364 * DAY) as f64);

    limits.size_max = 1 << 30;
    fixture = Fixture::open(fixture.close(), limits);
    let tiers = fixture.store.retention(end).expect("retention");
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
fn flood_is_thinned_and_its_last_value_is_readable_and_saved() {
    let mut fixture = Fixture::new(Limits::default());
    let flood = (0..6000).map(|i| (f64::from(i) / 100.0, f64::from(i)));
    fixture.append(&series("fast", Kind::Gauge), flood);

    for _unsaved_then_saved in 0..2 {
        let found = fixture.read("fast", ALWAYS, 0);
        assert!((60..70).contains(&found.len()), "{}", found.len());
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
    let mut fixture = Fixture::new(Limits::default());
    let record_hours = |fixture: &mut Fixture, from: i64, hours: i64| {
        for start in (from..from + hours * HOUR).step_by(HOUR as usize) {
            fixture.record(start..start + HOUR, 600);
        }
    };
    record_hours(&mut fixture, START, 24);
    let events = vec![event(START, "x", json!(null))];
    fixture.store.append_events(LOCAL, events)?;
    let segment = peermon_storage::Segment {
        span: peermon_storage::Span {
            resolution: peermon_storage::Resolution::Minutes,
            range: START + DAY - 900..START + DAY,
        },
        data: vec![0],
    };
    let copy = origin::received("n2", NodeId([2; 32]));
    fixture.store.append_segment(&copy, &segment, START + DAY)?;

    fixture = Fixture::open(fixture.close(), Limits::default());
    fixture.store.prune_segments(FUTURE, |_| false)?;
    record_hours(&mut fixture, FUTURE, 12);
    fixture
        .store
        .prune_segments(FUTURE + 12 * HOUR, |_| false)?;
    record_hours(&mut fixture, START + DAY, 1);

    assert_eq!(fixture.read("gauge", START..START + DAY, 0).len(), 24 * 6);
    assert_eq!(fixture.store.events_since(Timestamp(0))?.events.len(), 1);
    assert_eq!(fixture.store.segments()?.len(), 1);

    // Samples expire as usual afterwards, and their rollups remain.
    record_hours(&mut fixture, START + DAY + HOUR, 6 * 24);
    let view = &fixture.store.retention(START + 7 * DAY + HOUR)?[0];
    assert!(view.achieved_seconds < (3 * DAY) as f64, "{view:?}");
    assert_eq!(fixture.sample_count(), (7 * 24 + 1 + 12) * 6);
    Ok(())
}

fn tamper(directory: &TempDir, sql: &str) {
    let db = rusqlite::Connection::open(directory.path().join("history.db")).expect("open");
    db.execute_batch(sql).expect(sql);
}

#[test]
fn damaged_log_entry_does_not_affect_new_samples() {
    let mut fixture = Fixture::new(Limits::default());
    fixture.record(START..START + 10, 1);
    fixture.record(START + 10..START + 20, 1);
    let directory = fixture.close();
    tamper(&directory, "UPDATE chunks SET checksum = 1 WHERE id & 1");

    fixture = Fixture::open(directory, Limits::default());
    assert!(fixture.store.damaged_reads() > 0);
    fixture.record(START + 20..START + 30, 1);
    assert_eq!(
        Fixture::open(fixture.close(), Limits::default()).sample_count(),
        20
    );
}

/// The start and the number of samples of each period in [`filled_store`].
const FILLED_PERIODS: [(i64, i64); 3] = [(START, 250), (START + HOUR, 250), (START + 2 * HOUR, 20)];

/// Returns a closed store with `count` series of 500 samples in blocks, and 20 more in the log.
fn filled_store(count: usize) -> TempDir {
    let mut fixture = Fixture::new(Limits::default());
    for (start, samples) in FILLED_PERIODS {
        fixture.store.save(start).expect("save");
        for part in [0..samples / 2, samples / 2..samples] {
            for number in 0..count {
                let values = part.clone().map(|offset| start + offset);
                let values = values.map(|time| (time as f64, noise(time * (number + 1) as i64)));
                fixture.append(&series(&format!("m{number}"), Kind::Gauge), values);
            }
            fixture.store.save(start + part.end).expect("save");
        }
    }
    fixture.store.sync().expect("sync");
    fixture.close()
}

/// Returns the Unix seconds of the samples of [`filled_store`].
fn filled_times() -> impl Iterator<Item = i64> {
    FILLED_PERIODS
        .into_iter()
        .flat_map(|(start, samples)| start..start + samples)
}

/// Returns whether `recovery` reports that a sample at the Unix second `time` may be lost.
fn admits_loss(recovery: &Recovery, time: i64) -> bool {
    let (Recovery::Copied(losses) | Recovery::Replaced(losses)) = recovery else {
        return true;
    };
    losses.iter().any(|loss| match *loss {
        Loss::Samples { first, last } => {
            first <= timestamp(time) && last.is_none_or(|last| timestamp(time) <= last)
        }
        loss => matches!(loss, Loss::Series | Loss::Periods),
    })
}

fn damage_page(directory: &TempDir, page: usize) -> Vec<u8> {
    let file = directory.path().join("history.db");
    let mut content = fs::read(&file).expect("read");
    content[page * 1024..][..1024].fill(0x55);
    fs::write(file, &content).expect("write");
    content
}

#[test]
fn recovery_keeps_what_any_damaged_page_leaves_readable() {
    const SERIES: usize = 30;
    let original = fs::read(filled_store(SERIES).path().join("history.db")).expect("read");
    let pages = original.len() / 1024;

    let mut kept = Vec::new();
    // The first pages are the roots of the tables and indexes.
    for page in (0..30).chain((30..pages).step_by(5)) {
        let directory = TempDir::new().expect("create a directory");
        fs::write(directory.path().join("history.db"), &original).expect("write");
        let damaged = damage_page(&directory, page);
        let recovery = recover(directory.path(), Limits::default()).expect("recover");
        let files = set_aside_files(directory.path());
        assert!(fs::read(&files[0]).expect("read") == damaged, "page {page}");

        // A new series must not inherit the number, and so the samples, of a lost one.
        let mut fixture = Fixture::open(directory, Limits::default());
        fixture.record(START + 3 * HOUR..START + 3 * HOUR + 10, 1);
        assert_eq!(fixture.sample_count(), 10, "page {page}");

        let mut samples = 0;
        for number in 0..SERIES {
            let buckets = fixture.read(&format!("m{number}"), ALWAYS, 0);
            for time in filled_times() {
                let is_kept = buckets.iter().any(|bucket| bucket.time == time * 1000);
                assert!(
                    is_kept || admits_loss(&recovery, time) || fixture.store.damaged_reads() > 0,
                    "page {page}, time {time}: {recovery:?}"
                );
            }
            for bucket in buckets {
                let time = bucket.time / 1000;
                assert_eq!(bucket.sum, noise(time * (number + 1) as i64), "page {page}");
                samples += 1;
            }
        }
        kept.push(samples * 100 / (SERIES * 520));
    }
    assert!(kept[30..].iter().all(|percent| *percent >= 40), "{kept:?}");
    kept.sort_unstable();
    assert!(kept[kept.len() / 4] >= 90, "{kept:?}");
}

#[test]
fn recovery_drops_malformed_rows() {
    let directory = filled_store(3);
    tamper(&directory, "UPDATE series SET labels = x'ff' WHERE id = 1");
    tamper(&directory, "UPDATE metrics SET type = '[' WHERE id = 2");
    let opened = Store::open(directory.path(), Limits::default());
    assert!(opened.is_err_and(|error| error.is_corruption()));

    let recovery = recover(directory.path(), Limits::default()).expect("recover");
    assert!(matches!(recovery, Recovery::Copied(losses) if losses == [Loss::Series]));
    let mut fixture = Fixture::open(directory, Limits::default());
    assert_eq!(fixture.read("m*", ALWAYS, 0).len(), 520);
}

#[test]
fn samples_outlive_the_loss_of_their_rollup_and_count_once() {
    for hours in [7, 9 * 24] {
        let limits = Limits {
            retention: [Duration::from_hours(24 * 365); 3],
            ..Limits::default()
        };
        let mut fixture = Fixture::new(limits);
        for start in (START..START + hours * HOUR).step_by(HOUR as usize) {
            fixture.record(start..start + HOUR, 60);
        }
        let count = fixture.sample_count();
        let directory = fixture.close();
        tamper(
            &directory,
            "DELETE FROM blocks WHERE id = (SELECT min(id) FROM blocks WHERE width = 60000)",
        );
        recover(directory.path(), limits).expect("recover");

        let mut fixture = Fixture::open(directory, limits);
        assert_eq!(fixture.sample_count(), count, "{hours} hours");
        fixture.store.save(START + hours * HOUR).expect("save");
        assert_eq!(fixture.sample_count(), count, "{hours} hours");
    }
}

#[test]
fn corrupt_file_is_deleted_if_it_would_displace_its_recovered_copy() {
    let limits = Limits {
        size_max: 8 << 20,
        ..Limits::default()
    };
    let directory = filled_store(1100);
    damage_page(&directory, 2000);
    let recovery = recover(directory.path(), limits).expect("recover");
    assert!(matches!(recovery, Recovery::Replaced(_)), "{recovery:?}");

    let mut fixture = Fixture::open(directory, limits);
    assert!(fixture.size() < limits.size_max);
    assert_eq!(fixture.read("m7", ALWAYS, 0).len(), 520);
}

#[test]
fn samples_of_series_that_cannot_be_registered_wait_for_a_save() {
    let directory = Fixture::new(Limits::default()).close();
    // The trigger fails like a full disk, until an event is stored.
    tamper(
        &directory,
        "CREATE TRIGGER fail BEFORE INSERT ON series WHEN NOT EXISTS (SELECT 1 FROM events)
         BEGIN SELECT raise(ABORT, 'full'); END",
    );
    let mut fixture = Fixture::open(directory, Limits::default());
    let gauge = series("gauge", Kind::Gauge);
    for time in START..START + 20 {
        fixture.store.append(LOCAL, &[point(&gauge, time)]).ok();
        assert!(fixture.store.save(time).is_err());
    }

    let events = vec![event(START, "space", json!(null))];
    fixture.store.append_events(LOCAL, events).expect("append");
    fixture.record(START + 20..START + 30, 1);
    assert_eq!(fixture.store.take_dropped(), 0);
    let mut fixture = Fixture::open(fixture.close(), Limits::default());
    assert!(fixture.read("gauge", ALWAYS, 0) == brute_force(START..START + 30, 1, 1));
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
            fixture.store.append(LOCAL, &points)?;
            fixture.store.save(time)?;
        }
        directory = fixture.close();
    }
    assert!(Fixture::open(directory, limits).store.used_bytes()? < 4 << 20);
    Ok(())
}

#[test]
fn store_without_room_for_a_rollup_deletes_samples_and_records_again() {
    let mut fixture = Fixture::new(Limits::default());
    for hour in 0..5 {
        fixture.record(START + hour * HOUR..START + (hour + 1) * HOUR - 1, 1);
    }
    let directory = fixture.close();
    // Stands in for series that leave no room, although no block has a rollup yet.
    tamper(
        &directory,
        "UPDATE chunks SET data = zeroblob(3000000) WHERE id >> 32 IN
         (SELECT id FROM blocks WHERE width > 0 LIMIT 3)",
    );
    let limits = Limits {
        size_max: 8 << 20,
        ..Limits::default()
    };

    let mut fixture = Fixture::open(directory, limits);
    let recent = START + 5 * HOUR..START + 5 * HOUR + 600;
    fixture.record(recent.clone(), 1);
    assert!(fixture.store.used_bytes().expect("size") < limits.size_max);
    assert_eq!(fixture.read("gauge", recent, 0).len(), 600);
}

#[test]
fn newer_schema_is_refused() {
    let directory = Fixture::new(Limits::default()).close();
    tamper(&directory, "PRAGMA user_version = 99");
    let result = Store::open(directory.path(), Limits::default());
    assert!(matches!(result, Err(Error::NewerSchema(99))));
}

#[test]
fn events_are_filtered_and_not_duplicated() {
    let mut fixture = Fixture::new(Limits::default());
    let report = event(
        2,
        "path.report",
        json!({ "summary": { "ok": true }, "id": "abc" }),
    );
    let events = vec![event(1, "member.down", json!(null)), report.clone(), report];
    fixture.store.append_events(LOCAL, events).expect("append");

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
    for time in [100, 102, 118, 500] {
        let usage = ProcessesResponse {
            tracked: time,
            ..Default::default()
        };
        fixture
            .store
            .append_processes("n2", ProcessList::new(time.into(), &usage));
    }

    for _unsaved_then_saved in 0..2 {
        for (time, expected) in [
            (50, None),
            (106, Some(102)),
            (115, Some(118)),
            (400, Some(118)),
        ] {
            let list = fixture.store.processes_near("n2", time).expect("read");
            assert_eq!(list.and_then(|list| Some(list.decode()?.tracked)), expected);
        }
        fixture.store.save(500).expect("save");
    }
}

const HOSTILE: NodeId = NodeId([1; 32]);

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
fn withdrawal_follows_the_id_of_the_author_and_not_its_name() -> Result<(), Error> {
    let mut fixture = small_store();
    let usage = ProcessesResponse::new("n1".into(), None, None, 0.0);
    for (author, time) in [(HOSTILE, START), (NodeId([2; 32]), START + 60)] {
        let origin = origin::received("n1", author);
        let store = &mut fixture.store;
        store.append(&origin, &[point(&series("gauge", Kind::Gauge), time)])?;
        store.append_events(&origin, vec![event(time, "test", json!(null))])?;
        store.append_processes(&origin, ProcessList::new(time, &usage));
    }
    fixture.store.save(START + 75)?;
    fixture.store.withdraw(&[HOSTILE].into())?;

    let store = Fixture::open(fixture.close(), Limits::default());
    let replicas = SeriesFilter {
        replicas: true,
        ..filter("gauge")
    };
    assert_eq!(store.store.series(&replicas)?.len(), 1);
    let events = store.store.search_events(&all_events())?.events;
    assert_eq!((events.len(), events[0].origin.as_str()), (1, "n1"));
    assert_eq!(store.store.processes("n1", ALWAYS)?.len(), 1);
    Ok(())
}

#[test]
fn another_node_cannot_take_all_series_under_several_names() -> Result<(), Error> {
    let mut fixture = small_store();
    for name in ["a", "b", "c", "d", "e"] {
        let flood = (0..1000).map(|n| point(&series(&format!("m{n}"), Kind::Gauge), START));
        let origin = origin::received(name, HOSTILE);
        fixture.store.append(&origin, &Vec::from_iter(flood))?;
    }
    fixture.record(START..START + 1, 1);
    assert_eq!(fixture.sample_count(), 1);
    Ok(())
}

#[test]
fn another_node_has_a_quota_of_samples() -> Result<(), Error> {
    let mut fixture = small_store();
    let gauge = series("gauge", Kind::Gauge);
    let origin = origin::received("n1", HOSTILE);
    let flood: Vec<_> = (0..500_000).map(|n| point(&gauge, START + n)).collect();
    fixture.store.append(&origin, &flood)?;
    assert!(fixture.store.take_dropped() > 0);

    fixture.store.save(START + DAY)?;
    fixture.store.append(&origin, &flood[..1])?;
    assert_eq!(fixture.store.take_dropped(), 0);
    Ok(())
}

#[test]
fn events_of_another_node_do_not_replace_older_local_ones() -> Result<(), Error> {
    let mut fixture = small_store();
    let store = &mut fixture.store;
    store.append_events(LOCAL, vec![event(START, "local", json!(null))])?;
    for time in START + 1..START + 100 {
        let large = event(time, "flood", json!("x".repeat(100_000)));
        store.append_events(&origin::received("n1", HOSTILE), vec![large])?;
        store.save(time)?;
    }

    let local = EventFilter {
        kind: "local".into(),
        ..all_events()
    };
    assert_eq!(store.search_events(&local)?.events.len(), 1);
    Ok(())
}

#[test]
fn job_summaries_do_not_replace_older_events() -> Result<(), Error> {
    let mut fixture = small_store();
    let store = &mut fixture.store;
    store.append_events(LOCAL, vec![event(START, "alert.firing", json!(null))])?;
    for time in START + 1..START + 100 {
        let large = event(time, "job.finished", json!("x".repeat(100_000)));
        store.append_events(LOCAL, vec![large])?;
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
