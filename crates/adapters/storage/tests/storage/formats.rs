//! Samples keep their bits in every encoding, and the frozen pages of each version open.

use crate::series;
use peermon_model::float::STALE;
use peermon_model::{Kind, Point, Principal, Selector, Series, SeriesKey, Timestamp};
use peermon_page_log::{Encoding, Level, Link, PageInfo, Receipt};
use peermon_platform::clock::instant;
use peermon_storage::{Error, Limits, SeriesFilter, Store, TierCursor, TierQuery, TieredSeries};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const HOUR: i64 = 3600;
const START: i64 = 20_000 * 24 * HOUR;
const FROZEN: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../peermon/tests/frozen/pages-1.1"
);

/// The Unix milliseconds and the bits of each series' samples.
type Samples = BTreeMap<SeriesKey, Vec<(i64, u64)>>;

fn random(input: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(input)
}

fn polled(target: u64, metric: &str) -> Arc<Series> {
    Arc::new(Series {
        key: SeriesKey::new(format!("h{target}"), metric),
        producer: Some(Principal::Source("fleet".into())),
        ..Series::clone(&series("", Kind::Gauge))
    })
}

fn append(store: &mut Store, all: &mut Samples, series: &Arc<Series>, millis: i64, value: f64) {
    store.append(&[Point {
        series: Arc::clone(series),
        time: Timestamp::from_millis(millis),
        value,
    }]);
    let samples = all.entry(series.key.clone()).or_default();
    samples.push((millis, value.to_bits()));
}

fn read(store: &Store) -> Result<Vec<TieredSeries>, Error> {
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
        all.extend(cursor.read(instant())?);
    }
    Ok(all)
}

fn bits(data: &TieredSeries) -> (SeriesKey, Vec<(i64, u64)>) {
    let samples = data.samples.iter();
    let samples = samples.map(|(time, value)| (*time, value.to_bits()));
    (data.series.key.clone(), samples.collect())
}

/// Reads the files as a crash would leave them.
fn saved(directory: &Path) -> Result<Samples, Error> {
    let copy = crate::copy(directory)?;
    let all = read(&Store::open(copy.path(), Limits::default())?)?;
    Ok(all.iter().map(bits).collect())
}

fn pages(store: &Store) -> Result<Vec<PageInfo>, Error> {
    let shipped = store.ship(store.summaries()[0].author, &Link::new(false, 1))?;
    Ok(shipped.expect("the own log").1.offers)
}

fn has_frames(store: &Store) -> Result<bool, Error> {
    Ok(pages(store)?.iter().any(PageInfo::has_frames))
}

#[test]
fn saved_pages_have_every_bit_while_series_come_and_go() -> Result<(), Error> {
    for seed in 0..4_u64 {
        let directory = TempDir::new()?;
        let mut store = Store::open(directory.path(), Limits::default())?;
        let mut expected = Samples::new();
        // The first seed has several blocks of keys, and the second several sections for one.
        let (metrics, rate_max) = [(300, 2), (8, 900), (20, 3), (20, 3)][seed as usize];
        let all = (0..4).flat_map(|target| (0..metrics).map(move |metric| (target, metric)));
        let all = Vec::from_iter(all.map(|(t, m)| (t, m, polled(t, &format!("m{m}")))));

        for second in (START + 230..START + 370).step_by(14) {
            for (target, metric, series) in &all {
                let is_absent = random((seed, second / 40, target, metric)).is_multiple_of(9);
                let polls = random((seed, second, target)) % rate_max;
                for poll in (0..polls).filter(|_| !is_absent) {
                    let millis = second * 1000 + (poll * 10 + target) as i64;
                    let noise = random((seed, millis, metric));
                    let value = match (metric + u64::from(noise.is_multiple_of(50))) % 6 {
                        0 => 0.0,
                        1 => (millis / 10 + noise as i64 % 3) as f64 / 100.0,
                        2 => (noise % 1000 * 4096) as f64,
                        3 => (noise as f64).sqrt(),
                        4 => [-0.0, f64::NAN, f64::NEG_INFINITY][noise as usize % 3],
                        _ => noise as i64 as f64,
                    };
                    append(&mut store, &mut expected, series, millis, value);
                }
            }
            store.save(second + 14)?;
        }
        assert!(has_frames(&store)?);
        assert!(saved(directory.path())? == expected, "seed {seed}");

        store.merge_frames(START + 390, instant() + Duration::from_mins(1))?;
        assert!(!has_frames(&store)?);
        assert!(saved(directory.path())? == expected, "seed {seed}");
    }
    Ok(())
}

#[test]
fn holder_of_version_1_0_gets_no_frames_and_soon_has_their_samples() -> Result<(), Error> {
    let directory = TempDir::new()?;
    let mut store = Store::open(directory.path(), Limits::default())?;
    let series = polled(0, "m");
    let record = |store: &mut Store, save: i64| {
        let second = START + 10 * save;
        append(store, &mut Samples::new(), &series, second * 1000, 1.0);
        store.save(second)
    };
    (0..4).try_for_each(|save| record(&mut store, save))?;
    assert!(has_frames(&store)?);

    let mut link = Link::new(true, 1 << 20);
    let mut count_sent = |store: &Store| -> Result<usize, Error> {
        let mut count = 0;
        for _ in 0..2 {
            let shipped = store.ship(store.summaries()[0].author, &link)?;
            let (plan, shipment) = shipped.expect("the own log");
            count += shipment.pieces.len();
            let receipt = Receipt {
                generation: 0,
                wanted: (0..shipment.offers.len() as u32).collect(),
                reads_frames: false,
            };
            link.handle_receipt(&plan, &receipt);
        }
        Ok(count)
    };
    let readable = pages(&store)?.into_iter().filter(|page| !page.has_frames());
    assert_eq!(count_sent(&store)?, readable.count());

    // The first save merges the pages with frames.
    for save in 4..40 {
        record(&mut store, save)?;
        assert!(!has_frames(&store)?);
        assert_eq!(count_sent(&store)?, 1, "save {save}");
    }
    Ok(())
}

/// Records 13 hours of a fast and a slow series, and then a minute of the slow one. Returns their samples.
fn record_for_freezing(directory: &Path) -> Result<Samples, Error> {
    let mut limits = Limits::default();
    limits.retention[0] = Duration::from_hours(6);
    let mut store = Store::open(directory, limits)?;
    let mut all = Samples::new();
    let [fast, slow] = ["fast", "slow"].map(|metric| polled(0, metric));
    let end = 13 * HOUR;
    for second in (0..end + 70).step_by(2) {
        let millis = (START + second) * 1000;
        let value = (second * second % 1009) as f64 / 100.0;
        if second <= end {
            let value = if second < end { value } else { STALE };
            append(&mut store, &mut all, &fast, millis, value);
        }
        if second % 20 == 0 {
            append(&mut store, &mut all, &slow, millis, value);
        }
        if second % HOUR == 0 || (second > end && second % 10 == 0) {
            store.save(START + second)?;
        }
    }
    Ok(all)
}

#[test]
fn frames_joined_blocks_and_mixed_rollups_of_1_1_open_whole() -> Result<(), Error> {
    let (frozen, fresh) = (Path::new(FROZEN), TempDir::new()?);
    let expected = record_for_freezing(fresh.path())?;
    if std::env::var_os("UPDATE_FROZEN").is_some() && !frozen.exists() {
        std::fs::create_dir(frozen)?;
        for file in std::fs::read_dir(fresh.path())? {
            let file = file?;
            std::fs::copy(file.path(), frozen.join(file.file_name()))?;
        }
    }

    for directory in [frozen, fresh.path()] {
        let copy = crate::copy(directory)?;
        let store = Store::open(copy.path(), Limits::default())?;
        let pages = pages(&store)?;
        let is_joined = |page: &PageInfo| {
            let is_long = page.last - page.first > 5 * HOUR * 1000;
            is_long && matches!(page.encoding, Some(Encoding::Chunks { .. }))
        };
        assert!(pages.iter().any(PageInfo::has_frames) && pages.iter().any(is_joined));
        assert!(pages.iter().any(|page| page.level == Level::Minutes));

        let [fast, slow] = &read(&store)?[..] else {
            panic!("there are two series");
        };
        let [(key, recent), (slow_key, slow_samples)] = [fast, slow].map(bits);
        assert!(slow.rollups.is_empty() && slow_samples == expected[&slow_key]);
        let old = expected[&key]
            .strip_suffix(recent.as_slice())
            .expect("the last samples");
        let rollups = fast.rollups.iter().map(|(_, rollup)| rollup);
        assert_eq!(
            rollups.clone().map(|one| one.count).sum::<u64>(),
            old.len() as u64
        );
        let sum: f64 = old.iter().map(|(_, bits)| f64::from_bits(*bits)).sum();
        assert!(sum > 0.0 && (rollups.map(|one| one.sum).sum::<f64>() - sum).abs() < 1e-6);
    }
    Ok(())
}
