//! Counts the work of one round and of one query, so that a regression fails without a timer.

use crate::heap::allocated_by;
use peermon_collector::{Config, Demand, Root, Runner, Source};
use peermon_model::{
    Instant, Kind, Point, Selector, Series, SeriesId, SeriesKey, Timestamp, Unit, vitals,
};
use peermon_storage::{Limits, SeriesFilter, Store, TierCursor, TierQuery};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

type TestResult<T = ()> = Result<T, Box<dyn Error>>;

const START: i64 = 1_800_000_000;
const SERIES: usize = 500;

#[test]
fn idle_round_measures_little_more_than_the_vitals() -> TestResult {
    let mut runner = Runner::new(&Root::host(), Config::default())?;
    runner.set_wanted(&[(Selector::all(), Duration::from_secs(15))]);
    runner.set_demand(Demand {
        has_readers: false,
        cpu_share: None,
    });

    let mut counts = Vec::from_iter((0..20).map(|second| {
        let mut round = runner.round(Instant::from_millis(second * 1000));
        // Each failure makes the metrics about the collectors new, and some always fail in a container.
        round.list.drain(round.reused);
        let is_measured = |sample: &&peermon_model::Sample| sample.label("collector").is_none();
        round.list.iter().filter(is_measured).count()
    }));
    counts.sort_unstable();
    assert!(counts[10] < vitals::VITALS.len() + 30, "{counts:?}");
    Ok(())
}

#[test]
fn recording_a_round_allocates_less_than_its_samples_take() -> TestResult {
    let (_directory, mut store, series) = store_with_hours(0)?;
    store.append(&round(&series, 0));
    let rounds = Vec::from_iter((1..=100).map(|second| round(&series, second)));
    let ((), bytes) = allocated_by(|| rounds.iter().for_each(|points| store.append(points)));
    assert!(bytes < 100 * SERIES * 16, "{bytes}");
    Ok(())
}

#[test]
fn repeated_query_reads_no_file_and_allocates_in_proportion_to_its_samples() -> TestResult {
    let (_directory, store, _) = store_with_hours(3)?;
    let query = TierQuery {
        filter: SeriesFilter {
            selectors: vec![Selector::named("metric_7")],
            ..SeriesFilter::default()
        },
        times: START * 1000..=i64::MAX,
        resolution: 0,
        lookback: 0,
    };
    let count_samples = || {
        let mut cursor = store.start_read(TierCursor::new(query.clone(), |_| true));
        let mut count = 0;
        while !cursor.is_done() {
            let page = cursor
                .read(std::time::Instant::now())
                .expect("a sound store");
            count += page.iter().map(|data| data.samples.len()).sum::<usize>();
        }
        count
    };
    assert_eq!(count_samples(), 10 * 3 * 240);

    let (idle, before) = (read_calls()?, read_calls()?);
    let (samples, bytes) = allocated_by(count_samples);
    assert_eq!(read_calls()? - before, before - idle);
    assert!(bytes < samples * 200, "{bytes} bytes for {samples} samples");
    Ok(())
}

/// Returns a store with 50 metrics of ten series, and a sample of each every 15 s.
fn store_with_hours(hours: i64) -> TestResult<(TempDir, Store, Vec<Arc<Series>>)> {
    let directory = TempDir::new()?;
    let mut store = Store::open(directory.path(), Limits::default())?;
    let series = Vec::from_iter((0..SERIES).map(|index| {
        let key = SeriesKey::new("n0", format!("metric_{}", index / 10));
        Arc::new(Series {
            id: SeriesId(index as u64),
            key: key.with_label("device", &(index % 10).to_string()),
            unit: Unit::None,
            kind: Kind::Counter,
            has_own_time: false,
            producer: None,
        })
    }));
    for second in (0..hours * 3600).step_by(15) {
        store.append(&round(&series, second));
        if (second + 15) % 3600 == 0 {
            store.save(START + second)?;
            store.save(START + second + 15)?;
        }
    }
    Ok((directory, store, series))
}

fn round(series: &[Arc<Series>], second: i64) -> Vec<Point> {
    let point = |one: &Arc<Series>| Point {
        series: Arc::clone(one),
        time: Timestamp::from_millis((START + second) * 1000),
        value: (second * 100 + second * second * one.id.0 as i64 % 97) as f64,
    };
    series.iter().map(point).collect()
}

/// Returns how often this thread has called `read` and its relatives.
fn read_calls() -> TestResult<u64> {
    let text = std::fs::read_to_string("/proc/thread-self/io")?;
    let count = text.lines().find_map(|line| line.strip_prefix("syscr: "));
    Ok(count.ok_or("no count of reads")?.parse()?)
}
