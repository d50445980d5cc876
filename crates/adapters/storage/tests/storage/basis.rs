//! What a [`Basis`] says about the samples of a store that changes.

use crate::series;
use peermon_model::{Kind, Point, Selector, Timestamp};
use peermon_storage::{
    Basis, Error, Limits, SeriesFilter, Store, TierCursor, TierQuery, import_id,
};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;
use tempfile::TempDir;

const HOUR: i64 = 3600;
const START: i64 = 20_000 * 24 * HOUR;

/// Whether it is imported, and the time and the text of a sample or rollup.
type Row = (bool, i64, String);

fn read(store: &Store, start: i64, end: i64) -> Result<(Basis, Vec<Row>), Error> {
    let query = TierQuery {
        filter: SeriesFilter {
            selectors: vec![Selector::all()],
            ..SeriesFilter::default()
        },
        times: start * 1000..=end * 1000,
        resolution: 0,
        lookback: 0,
    };
    let mut cursor = store.start_read(TierCursor::new(query, |_| true));
    let basis = Basis::of(&cursor);
    let mut rows = Vec::new();
    while !cursor.is_done() {
        for data in cursor.read(peermon_platform::clock::instant())? {
            let row = |one: (_, peermon_timeseries::Bucket)| {
                (data.import.is_some(), one.1.time, format!("{one:?}"))
            };
            rows.extend(data.buckets().map(row));
        }
    }
    Ok((basis, rows))
}

#[test]
fn samples_before_the_first_change_are_the_same() -> Result<(), Error> {
    let limits = Limits {
        retention: [8, 14, 20].map(Duration::from_hours),
        ..Limits::default()
    };
    let series = series("x", Kind::Gauge);
    let point = |second: i64, value: i64| Point {
        series: series.clone(),
        time: Timestamp::from_millis(second * 1000),
        value: value as f64,
    };
    let (mut same_rows, mut changes) = (0, 0);
    for seed in 0..3 {
        let directory = TempDir::new()?;
        let mut store = Store::open(directory.path(), limits)?;
        let mut now = START;
        let mut earlier = read(&store, now - 24 * HOUR, now)?;
        for round in 0..120 {
            let random = BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, round));
            let past = now - (random / 8 % (10 * HOUR) as u64) as i64;
            match random % 8 {
                0 => store.append(&[point(past, -1)]),
                1 => {
                    let seconds = past as u32..past as u32 + 600;
                    // A period that has been imported before is refused.
                    if let Ok(mut page) = store.start_import(import_id("lab"), seconds) {
                        page.add(&series.key, &[(past * 1000, 0.5)])?;
                        store.commit_import(page, now)?;
                        store.finish_import();
                    }
                }
                2 => store.save(now)?,
                _ => {
                    let seconds = (now + 1..now + 1800).step_by(20);
                    store.append(&Vec::from_iter(seconds.map(|second| point(second, round))));
                    now += 1800;
                    store.save(now)?;
                }
            }

            let start = now - 24 * HOUR;
            let present = read(&store, start, now)?;
            let until = present.0.same_before(&earlier.0);
            let [before, after] = [&earlier.1, &present.1].map(|rows| {
                let is_same = |row: &&Row| start * 1000 <= row.1 && row.1 < until;
                Vec::from_iter(rows.iter().filter(is_same))
            });
            assert_eq!(before, after, "seed {seed}, round {round}");
            same_rows += after.len();
            changes += usize::from(until < (now - HOUR) * 1000);
            earlier = present;
        }
    }
    assert!(same_rows > 10_000 && changes > 30, "{same_rows} {changes}");
    Ok(())
}
