//! The table of series: shares, expiry, and what constants cost.

use peermon_model::Principal;
use peermon_model::{Kind, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use peermon_storage::{Error, LOCAL, Limits, Listing, RangeQuery, Refused, SeriesFilter, Store};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
const START: i64 = 20_000 * DAY;
/// The rows of one producer in a store of 8 MiB.
const SHARE: usize = 1280;

fn open(directory: &TempDir) -> Result<Store, Error> {
    let limits = Limits {
        retention: [1, 2, 20].map(|days| Duration::from_hours(days * 24)),
        size_max: 8 << 20,
    };
    Store::open(directory.path(), limits)
}

/// Returns one sample for each ID, of a metric that is named after its producer.
fn points(name: &str, ids: Range<usize>, time: i64) -> Vec<Point> {
    let producer = match name {
        "host" => Principal::Host,
        _ => name.into(),
    };
    let point = |id: usize| Point {
        series: Arc::new(Series {
            id: SeriesId(0),
            key: SeriesKey::new("n1", name).with_label("id", &id.to_string()),
            unit: Unit::Count,
            kind: Kind::Gauge,
            producer: Some(producer.clone()),
        }),
        time: Timestamp::from_millis(time * 1000),
        value: 1.0,
    };
    ids.map(point).collect()
}

fn append_and_end(store: &mut Store, points: &[Point]) -> Result<(), Error> {
    store.append(LOCAL, points)?;
    let end = |point: &Point| Point::end(Arc::clone(&point.series), point.time);
    store.append(LOCAL, &Vec::from_iter(points.iter().map(end)))
}

fn filter(selector: &str) -> SeriesFilter {
    SeriesFilter {
        selectors: vec![selector.parse().expect("selector")],
        ..SeriesFilter::default()
    }
}

/// Returns the label `id` of each row, in ascending order.
fn ids(store: &Store, selector: &str) -> Result<Vec<usize>, Error> {
    let id = |series: &Arc<Series>| series.key.label("id").parse().expect("an ID");
    let mut ids: Vec<_> = store.series(&filter(selector))?.iter().map(id).collect();
    ids.sort_unstable();
    Ok(ids)
}

#[test]
fn a_producer_at_its_share_replaces_only_its_own_longest_ended_series() -> Result<(), Error> {
    let directory = TempDir::new()?;
    let mut store = open(&directory)?;
    append_and_end(&mut store, &points("ann", 0..300, START))?;

    for round in 0..20 {
        let time = START + 1 + round as i64;
        let churn = points("bob", round * 320..(round + 1) * 320, time);
        append_and_end(&mut store, &churn)?;
        store.save(time)?;
        if round == 10 {
            drop(store);
            store = open(&directory)?;
        }
    }

    assert_eq!(store.take_refused(), Refused::default());
    assert_eq!(ids(&store, "ann")?.len(), 300);
    assert_eq!(ids(&store, "bob")?, Vec::from_iter(6400 - SHARE..6400));
    Ok(())
}

#[test]
fn live_series_beyond_a_share_are_refused_except_for_the_host() -> Result<(), Error> {
    let directory = TempDir::new()?;
    let mut store = open(&directory)?;
    for producer in ["bob", "host"] {
        store.append(LOCAL, &points(producer, 0..SHARE + 7, START))?;
    }

    let expected = Refused {
        samples: 7,
        producers: ["user bob".into()].into(),
    };
    assert_eq!(store.take_refused(), expected);
    assert_eq!(store.take_dropped(), 0);
    assert_eq!(ids(&store, "host")?.len(), SHARE + 7);
    Ok(())
}

#[test]
fn many_producers_leave_room_for_a_new_one() -> Result<(), Error> {
    let directory = TempDir::new()?;
    let mut store = open(&directory)?;
    for user in 0..8 {
        store.append(LOCAL, &points(&format!("user{user}"), 0..SHARE, START))?;
    }
    store.append(LOCAL, &points("ann", 0..10, START))?;

    assert!(ids(&store, "user*")?.len() < 5 * SHARE);
    assert_eq!(ids(&store, "ann")?.len(), 10);
    Ok(())
}

#[test]
fn a_series_keeps_its_row_after_an_end_a_restart_and_a_change_of_kind() -> Result<(), Error> {
    let directory = TempDir::new()?;
    let mut store = open(&directory)?;
    append_and_end(&mut store, &points("ann", 0..300, START))?;
    store.save(START)?;
    drop(store);

    let mut store = open(&directory)?;
    let mut returned = points("ann", 0..SHARE + 1, START + 60);
    Arc::make_mut(&mut returned[0].series).kind = Kind::Counter;
    store.append(LOCAL, &returned)?;

    assert_eq!(ids(&store, "ann")?, Vec::from_iter(0..SHARE));
    let changed = store.series(&filter(r#"ann{id="0"}"#))?;
    assert_eq!(changed[0].kind, Kind::Counter);
    Ok(())
}

#[test]
fn a_row_is_deleted_with_its_last_sample() -> Result<(), Error> {
    let directory = TempDir::new()?;
    let mut store = open(&directory)?;
    append_and_end(&mut store, &points("ann", 1..2, START))?;
    // This one stops without an end marker.
    store.append(LOCAL, &points("ann", 2..3, START))?;

    for time in (START..START + 50 * DAY).step_by(6 * HOUR as usize) {
        store.append(LOCAL, &points("ann", 0..1, time))?;
        store.save(time)?;
        if time == START + 19 * DAY {
            assert_eq!(ids(&store, "ann")?, [0, 1, 2]);
        }
    }
    assert_eq!(ids(&store, "ann")?, [0]);
    Ok(())
}

#[test]
fn listings_resume_after_each_deadline() -> Result<(), Error> {
    let directory = TempDir::new()?;
    let mut store = open(&directory)?;
    for (producer, ids) in [("anna", 2..4), ("ann", 0..2), ("bob", 4..5), ("cy", 5..6)] {
        store.append(LOCAL, &points(producer, ids, START))?;
    }
    let mut overlapping = filter("ann*");
    overlapping.selectors.extend(filter("anna").selectors);
    overlapping.selectors.extend(filter("cy").selectors);

    let mut listing = Listing::new(overlapping.clone());
    let mut names = Vec::new();
    while !listing.is_done() {
        names.extend(store.list_metrics(&mut listing, Instant::now())?);
    }
    assert_eq!(names, ["ann", "anna", "cy"]);

    let mut listing = Listing::new(overlapping);
    let mut values = Vec::new();
    while !listing.is_done() {
        values.extend(store.list_label_values(&mut listing, "id", Instant::now())?);
    }
    assert_eq!(values, ["0", "1", "2", "3", "5"]);
    Ok(())
}

#[test]
fn constants_with_irregular_times_take_little_space_and_lose_no_sample() -> Result<(), Error> {
    let directory = TempDir::new()?;
    let mut store = Store::open(directory.path(), Limits::default())?;
    let mut round = points("host", 0..200, START);
    store.append(LOCAL, &round)?;
    store.save(START)?;
    let before = store.used_bytes()?;

    let mut times = vec![START * 1000];
    for second in 1..600 {
        let time = (START + second) * 1000 + second.pow(3) % 251;
        for point in &mut round {
            point.time = Timestamp::from_millis(time);
        }
        times.push(time);
        store.append(LOCAL, &round)?;
        if second % 10 == 9 {
            store.save(START + second)?;
        }
    }

    // The samples are in the log, and then in a block. Their times alone have 8 bits of jitter.
    for now in [START + 600, START + HOUR] {
        store.save(now)?;
        drop(store);
        store = Store::open(directory.path(), Limits::default())?;
        assert!(store.used_bytes()? - before < 200 * 600 / 6);

        let query = RangeQuery {
            filter: filter("host"),
            range: Timestamp(0)..Timestamp(i64::MAX),
            step: Duration::ZERO,
            totals: false,
        };
        let found = store.read(&query, usize::MAX)?;
        assert_eq!(found.len(), 200);
        for data in found {
            assert!(data.buckets.iter().map(|b| b.time).eq(times.clone()));
        }
    }
    Ok(())
}
