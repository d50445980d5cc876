//! The history store of a node whose containers and replicated peers come and go.

use super::fleet::{Fleet, Member, Removal};
use super::measurements::Measurements;
use super::{DAY, EPOCH, heap};
use peermon_api::JournalEvent;
use peermon_model::{Kind, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use peermon_sim::Rng;
use peermon_storage::{Cursor, Error, LOCAL, Limits, RangeQuery, SeriesFilter, Store, origin};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

const DATABASE: &str = "history.db";
const HOUR: Duration = Duration::from_hours(1);
const PEERS: usize = 2;
const CONTAINERS: usize = 3;
const CONTAINER_METRIC: &str = "container_cpu_usage_seconds_total";
/// The probability that the oldest container is replaced in a given hour: about six a day.
const REPLACEMENT_PROBABILITY: f64 = 0.25;
/// Few samples keep the run short. They make as many blocks and rows as many would.
const SAMPLES_PER_HOUR: u32 = 2;

/// How long the store keeps data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Retention {
    /// A few days, which pass before the first week is measured. From then on nothing may grow.
    Short,
    /// Two years. The store is meant to grow, so only the use of recent data is measured.
    Default,
}

pub(super) fn run(seed: u64, retention: Retention, measurements: &mut Measurements) {
    try_run(seed, retention, measurements).expect("the store works");
}

fn try_run(seed: u64, retention: Retention, measurements: &mut Measurements) -> Result<(), Error> {
    let directory = tempfile::tempdir()?;
    let mark = heap::Mark::now();
    let mut site = Site::new(seed, Store::open(directory.path(), retention.limits())?);
    for days_before in (1..=retention.warm_up_days()).rev() {
        site.pass_day(EPOCH - DAY * days_before)?;
    }

    for day in 0..measurements.days() {
        let start = EPOCH + DAY * day;
        let (steps, bytes) = heap::allocated_by(|| site.pass_day(start));
        measurements.record(day, "store-day-maintenance-steps", steps?);
        measurements.record(day, "store-day-allocated-bytes", bytes);

        let store = &mut site.store;
        let lost = store.take_refused().samples + store.take_dropped();
        if lost > 0 {
            measurements.fail(day, "refused", "store", &format!("{lost} samples"));
        }
        if !measurements.is_measured(day) {
            continue;
        }

        measure_recent_read(store, day, start + DAY, measurements)?;
        if retention == Retention::Short {
            store.sync()?;
            count_rows(directory.path(), day, measurements)?;
            measurements.record(day, "store-used-bytes", store.used_bytes()? as usize);
            measurements.record(day, "store-memory-bytes", mark.retained());
        }
    }
    Ok(())
}

/// Counts the rows of a copy of the database, because the store has locked the original.
fn count_rows(directory: &Path, day: u32, measurements: &mut Measurements) -> Result<(), Error> {
    let copy = tempfile::tempdir()?;
    let file = copy.path().join(DATABASE);
    std::fs::copy(directory.join(DATABASE), &file)?;
    let database = rusqlite::Connection::open(file)?;
    for (quantity, table) in [
        ("store-block-rows", "blocks"),
        ("store-chunk-rows", "chunks"),
        ("store-event-rows", "events"),
        ("store-producer-rows", "producers"),
        ("store-series-rows", "series"),
    ] {
        let sql = format!("SELECT count(*) FROM {table}");
        let rows: u32 = database.query_row(&sql, [], |row| row.get(0))?;
        measurements.record(day, quantity, rows as usize);
    }
    Ok(())
}

/// Reads the containers' last hour. With a deadline that has passed, each page visits one row.
fn measure_recent_read(
    store: &Store,
    day: u32,
    now: Timestamp,
    measurements: &mut Measurements,
) -> Result<(), Error> {
    let query = RangeQuery {
        filter: SeriesFilter {
            selectors: vec![CONTAINER_METRIC.parse().expect("a valid selector")],
            ..SeriesFilter::default()
        },
        range: now - HOUR..now,
        step: Duration::ZERO,
        totals: true,
    };
    let mut cursor = Cursor::new(query.clone());
    let mut steps = 0;
    while !cursor.is_done() {
        store.read_page(&mut cursor, Instant::now())?;
        steps += 1;
    }
    measurements.record(day, "store-recent-read-steps", steps);

    let (series, bytes) = heap::allocated_by(|| store.read(&query, usize::MAX));
    measurements.record(day, "store-recent-read-allocated-bytes", bytes);
    let series = series?;
    let samples: usize = series.iter().map(|data| data.measurements().count()).sum();
    if samples != CONTAINERS * SAMPLES_PER_HOUR as usize {
        let detail = format!("the last hour has {samples} samples");
        measurements.fail(day, "wrong-samples", "store", &detail);
    }
    Ok(())
}

impl Retention {
    fn limits(self) -> Limits {
        match self {
            Retention::Short => Limits {
                retention: [DAY, DAY * 2, DAY * 8],
                ..Limits::default()
            },
            Retention::Default => Limits::default(),
        }
    }

    /// Returns the days until the first data is deleted. A block of hours covers eight days.
    fn warm_up_days(self) -> u32 {
        match self {
            Retention::Short => 16,
            Retention::Default => 0,
        }
    }
}

struct Site {
    rng: Rng,
    store: Store,
    peers: Fleet,
    /// The series of the running containers, oldest first.
    containers: VecDeque<Arc<Series>>,
}

impl Site {
    fn new(seed: u64, store: Store) -> Site {
        let mut rng = Rng::new(seed);
        Site {
            peers: Fleet::new(&mut rng, PEERS),
            containers: (0..CONTAINERS).map(|_| container(&mut rng)).collect(),
            rng,
            store,
        }
    }

    /// Records a day, and returns the number of steps that its maintenance took.
    fn pass_day(&mut self, start: Timestamp) -> Result<usize, Error> {
        if let Some(replacement) = self.peers.pass_day(&mut self.rng)
            && replacement.removal == Removal::Revoked
        {
            self.store.withdraw(&[replacement.old.id()].into())?;
        }

        let mut steps = 0;
        for hour in 0..24 {
            let start = start + HOUR * hour;
            if self.rng.random_bool(REPLACEMENT_PROBABILITY) {
                self.replace_container(start)?;
            }
            for sample in 0..SAMPLES_PER_HOUR {
                self.record(start + HOUR * sample / SAMPLES_PER_HOUR)?;
            }

            self.store.save_log((start + HOUR).as_millis() / 1000)?;
            while self.store.maintain(Instant::now())? {
                steps += 1;
            }
        }
        Ok(steps)
    }

    fn replace_container(&mut self, time: Timestamp) -> Result<(), Error> {
        let old = self.containers.pop_front().expect("there are containers");
        self.containers.push_back(container(&mut self.rng));

        let event = JournalEvent {
            time,
            kind: "workload.end".into(),
            node: old.key.target.clone(),
            message: format!("container {} ended", old.key.label("container")),
            data: serde_json::Value::Null,
        };
        self.store.append_events(LOCAL, vec![event])?;
        self.store.append(LOCAL, &[Point::end(old, time)])
    }

    fn record(&mut self, time: Timestamp) -> Result<(), Error> {
        let point = |series| Point {
            series,
            time,
            value: time.as_seconds(),
        };
        let points = Vec::from_iter(self.containers.iter().cloned().map(point));
        self.store.append(LOCAL, &points)?;

        for peer in &self.peers.members {
            let origin = origin::received(&peer.name, peer.id());
            self.store.append(&origin, &[point(host_series(peer))])?;
        }
        Ok(())
    }
}

fn container(rng: &mut Rng) -> Arc<Series> {
    let key = SeriesKey::new("local", CONTAINER_METRIC);
    counter(key.with_label("container", &format!("{:016x}", rng.next_u64())))
}

fn host_series(peer: &Member) -> Arc<Series> {
    counter(SeriesKey::new(&peer.name, "node_cpu_seconds_total"))
}

fn counter(key: SeriesKey) -> Arc<Series> {
    Arc::new(Series {
        id: SeriesId(0),
        key,
        unit: Unit::Seconds,
        kind: Kind::Counter,
        producer: None,
    })
}
