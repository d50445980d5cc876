//! Pages of imported history beside those that the store records.

use crate::series;
use peermon_api::archive::ReadLog;
use peermon_model::{Kind, Point, Selector, SeriesKey, Timestamp};
use peermon_storage::{
    Error, ImportError, Limits, SeriesFilter, Store, TierCursor, TierQuery, TieredSeries, import_id,
};
use std::ops::Range;
use std::time::Duration;
use tempfile::TempDir;

const HOUR: u32 = 3600;
const DAY: u32 = 24 * HOUR;
const NOW: u32 = 20_000 * DAY;

/// Imports a sample for every 15 s, and does the work that follows.
fn import(store: &mut Store, keys: &[SeriesKey], seconds: Range<u32>) -> Result<u64, Error> {
    let mut page = store.start_import(import_id("lab"), seconds.clone())?;
    for (key, offset) in keys.iter().zip(0..) {
        let sample = |second| (i64::from(second) * 1000, f64::from(second + offset).sin());
        page.add(
            key,
            &Vec::from_iter(seconds.clone().step_by(15).map(sample)),
        )?;
    }
    let bytes = store.commit_import(page, NOW.into())?;
    store.save(NOW.into())?;
    Ok(bytes)
}

fn read_all(store: &Store) -> Result<Vec<TieredSeries>, Error> {
    let query = TierQuery {
        filter: SeriesFilter {
            selectors: vec![Selector::all()],
            ..SeriesFilter::default()
        },
        times: 0..=i64::MAX,
        resolution: 0,
        lookback: 0,
    };
    let mut cursor = store.start_read(TierCursor::new(query, |_| true));
    let mut all = Vec::new();
    while !cursor.is_done() {
        all.extend(cursor.read(peermon_platform::clock::instant())?);
    }
    Ok(all)
}

#[test]
fn import_ages_like_recorded_history_but_stays_apart_from_it() -> Result<(), Error> {
    let directory = TempDir::new()?;
    let limits = Limits {
        retention: [1, 9, 100].map(|days| Duration::from_hours(24 * days)),
        ..Limits::default()
    };
    let mut store = Store::open(directory.path(), limits)?;
    let series = series("x", Kind::Gauge);
    let keys = [series.key.clone()];
    store.append(&[Point {
        series,
        time: Timestamp::from_seconds((NOW - 1).into()),
        value: 1.0,
    }]);
    let period = NOW - 24 * DAY..NOW;
    for start in period.clone().step_by(2 * HOUR as usize) {
        import(&mut store, &keys, start..start + 2 * HOUR)?;
    }
    store.finish_import();
    store.save(NOW.into())?;
    drop(store);

    let mut store = Store::open(directory.path(), limits)?;
    assert_eq!(store.imported(import_id("lab")), [period]);
    let repeated = import(&mut store, &keys, NOW - 20 * DAY..NOW - 20 * DAY + 1);
    assert!(matches!(
        repeated,
        Err(Error::Import(ImportError::Repeated))
    ));

    let [recorded, imported] = &read_all(&store)?[..] else {
        panic!("there are two recordings");
    };
    assert_eq!((recorded.import, recorded.len()), (None, 1));
    let hours = [3_600_000, 60_000, 0].map(|tier| {
        let buckets = imported.buckets().filter(|(width, _)| *width == tier);
        buckets.map(|(_, bucket)| bucket.count).sum::<u64>() / 240
    });
    // Rollups of minutes would be larger than these samples, which stay in their place.
    assert_eq!(hours, [8 * 24, 0, 16 * 24]);

    let request = ReadLog {
        selectors: vec![Selector::all()],
        ..ReadLog::default()
    };
    let mut export = store.start_export(request, NOW.into());
    while !export.is_done() {
        export.advance(peermon_platform::clock::instant())?;
    }
    assert_eq!(export.finish().series[0].points.len(), 1);
    Ok(())
}

#[test]
fn page_that_would_evict_other_data_is_refused() -> Result<(), Error> {
    let directory = TempDir::new()?;
    let limits = Limits {
        size_max: 4 << 20,
        ..Limits::default()
    };
    let mut store = Store::open(directory.path(), limits)?;
    let keys = Vec::from_iter((1000..1700).map(|n| SeriesKey::new("h", format!("x{n}"))));
    let first = NOW..NOW + 2 * HOUR;
    import(&mut store, &keys, first.clone())?;

    let second = import(&mut store, &keys, NOW + 2 * HOUR..NOW + 4 * HOUR);
    assert!(matches!(second, Err(Error::Import(ImportError::Full))));
    assert_eq!(store.imported(import_id("lab")), [first]);
    assert_eq!(std::fs::read_dir(directory.path())?.count(), 1);
    Ok(())
}
