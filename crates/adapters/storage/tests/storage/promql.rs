//! The test files of the PromQL engine, with their samples in a store.

#[path = "../../../../base/promql/tests/promql/recorded.rs"]
mod recorded;
#[path = "../../../../base/promql/tests/promql/runner.rs"]
mod runner;

use peermon_model::float::STALE;
use peermon_model::{LabelSet, Point, Selector, Timestamp};
use peermon_promql::{
    Detail, Error, FixedBudget, Grid, LOOKBACK, LOOKBACK_MAX, MemoryStorage, Query, Read, Storage,
    StoredSeries, Visitor, matches_series, series_labels,
};
use peermon_storage::{Limits, SeriesFilter, Store, TierCursor, TierQuery};
use std::time::Duration;
use tempfile::TempDir;

const HOUR: i64 = 3600;

/// Reads a store as the daemon does.
struct Stored {
    store: Store,
    _directory: TempDir,
}

impl Stored {
    /// Records the samples, and saves at the Unix seconds `saves`.
    fn new(data: &MemoryStorage, limits: Limits, saves: &[i64]) -> Stored {
        let directory = TempDir::new().expect("create a directory");
        let mut store = Store::open(directory.path(), limits).expect("open");
        for (labels, samples) in data.iter() {
            let series = recorded::series(labels);
            let points = samples.iter().map(|sample| Point {
                series: series.clone(),
                time: Timestamp::from_millis(sample.time),
                value: sample.value,
            });
            store.append(&Vec::from_iter(points));
        }
        for time in saves {
            store.save(*time).expect("save");
        }
        Stored {
            store,
            _directory: directory,
        }
    }
}

impl Storage for Stored {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), Error> {
        let query = TierQuery {
            filter: SeriesFilter {
                selectors: vec![Selector::all()],
                ..SeriesFilter::default()
            },
            times: read.start..=read.end,
            resolution: 0,
            lookback: match read.detail {
                Detail::Latest => LOOKBACK_MAX - LOOKBACK,
                Detail::Window => 0,
            },
        };
        let selector = read.selector.clone();
        let mut cursor = self.store.start_read(TierCursor::new(query, move |key| {
            matches_series(&selector, key, &LabelSet::new())
        }));
        while !cursor.is_done() {
            let deadline = peermon_platform::clock::instant() + Duration::from_secs(1);
            for data in cursor.read(deadline).expect("read") {
                let labels = series_labels(&data.series.key, &LabelSet::new());
                visit(StoredSeries::from_parts(
                    labels,
                    &data.rollups,
                    data.samples,
                ))?;
            }
        }
        Ok(())
    }
}

#[test]
fn cases_pass_while_a_block_of_samples_and_its_rollups_exist() {
    let cases = concat!(env!("CARGO_MANIFEST_DIR"), "/../../base/promql/tests/cases");
    let loaded = std::cell::RefCell::new((String::new(), None));
    let totals = runner::run_directory(cases.as_ref(), &|data, query, grid| {
        // NaN makes the samples differ from themselves, unlike their text.
        let text = format!("{data:?}");
        let (loaded_text, stored) = &mut *loaded.borrow_mut();
        if *loaded_text != text {
            *stored = None;
            *loaded_text = text;
        }
        let load = || Stored::new(data, Limits::default(), &[0, 7 * HOUR]);
        let stored: &Stored = stored.get_or_insert_with(load);
        Some(query.evaluate(grid, stored, &FixedBudget::default()))
    });
    let totals = totals.expect("readable cases");
    assert!(totals.failures.is_empty(), "{}", totals.failures.join("\n"));
    assert!(totals.passed > 50 && totals.skipped == 0, "{totals:?}");
}

#[test]
fn series_with_too_many_samples_is_read_from_its_rollups() -> Result<(), Error> {
    let mut data = MemoryStorage::default();
    data.load([("__name__", "x")].into(), 1000, &vec![Some(1.0); 410_000]);
    let limits = Limits {
        retention: [Duration::from_hours(1000); 3],
        ..Limits::default()
    };
    let stored = Stored::new(&data, limits, &[0, 120 * HOUR]);

    for (text, expected, warnings) in [("4d", 345_600.0, 0), ("5d", 410_000.0, 1)] {
        let query = Query::parse(&format!("count_over_time(x[{text}])"))?;
        let grid = Grid::instant(409_999_000)?;
        let answer = query.evaluate(grid, &stored, &FixedBudget::default())?;
        assert_eq!(answer.notes.warnings.len(), warnings);
        assert_eq!(answer.value.into_series()[0].samples[0].value, expected);
    }
    Ok(())
}

/// A read skips the earlier pages in which all series are measured often. Here these have most samples and the end.
#[test]
fn series_that_has_ended_stays_ended() -> Result<(), Error> {
    let pages: [&[(i64, f64)]; 4] = [
        &[(0, 1.0), (30, STALE), (600, 1.0)],
        &[(630, 1.0), (660, 1.0), (690, STALE)],
        &[(1500, 1.0)],
        &[(1530, 1.0), (1560, 1.0), (1590, STALE)],
    ];
    for has_marker in [true, false] {
        let directory = TempDir::new().expect("create a directory");
        let series = recorded::series(&[("__name__", "x"), ("instance", "web")].into());
        for page in pages {
            let mut store = Store::open(directory.path(), Limits::default()).expect("open");
            let samples = page.iter().filter(|(_, value)| has_marker || *value == 1.0);
            let points = samples.map(|&(second, value)| Point {
                series: series.clone(),
                time: Timestamp::from_millis(second * 1000),
                value,
            });
            store.append(&Vec::from_iter(points));
            store.save(page[page.len() - 1].0).expect("save");
        }
        let stored = Stored {
            store: Store::open(directory.path(), Limits::default()).expect("open"),
            _directory: directory,
        };

        let end = if has_marker { 1590 } else { 1860 };
        for second in (1500..4000).step_by(30) {
            let grid = Grid::instant(second * 1000)?;
            let answer = Query::parse("x")?.evaluate(grid, &stored, &FixedBudget::default())?;
            let has_value = !answer.value.into_series().is_empty();
            assert_eq!(has_value, second < end, "at {second} s");
        }
    }
    Ok(())
}
