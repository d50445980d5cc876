//! The history store of a node whose containers and replicated peers come and go.

use super::fleet::{Fleet, Member};
use super::measurements::Measurements;
use super::{DAY, EPOCH};
use crate::heap;
use peermon_api::JournalEvent;
use peermon_model::{Kind, NodeId, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use peermon_page_log::Link;
use peermon_sim::Rng;
use peermon_storage::{
    Author, Delivery, Error, Keys, Limits, RangeQuery, SeriesFilter, Store, TierCursor, TierQuery,
};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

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
    let directory = temporary_directory()?;
    let mark = heap::Mark::now();
    let mut site = Site::new(
        seed,
        retention,
        open(&directory, retention, NodeId([0; 32]), "local")?,
    );
    for days_before in (1..=retention.warm_up_days()).rev() {
        site.pass_day(EPOCH - DAY * days_before)?;
    }

    for day in 0..measurements.days() {
        let start = EPOCH + DAY * day;
        let (steps, bytes) = heap::allocated_by(|| site.pass_day(start));
        measurements.record(day, "store-day-maintenance-steps", steps?);
        let name = match retention {
            Retention::Short => "store-day-allocated-bytes",
            Retention::Default => "filling-store-day-allocated-bytes",
        };
        measurements.record(day, name, bytes);

        let store = &mut site.store;
        let lost = store.take_dropped();
        if lost > 0 {
            measurements.fail(day, "refused", "store", &format!("{lost} samples"));
        }
        if !measurements.is_measured(day) {
            continue;
        }

        measure_recent_read(store, day, start + DAY, measurements)?;
        if retention == Retention::Short {
            store.sync()?;
            let files = std::fs::read_dir(directory.path())?.count();
            measurements.record(day, "store-files", files);
            measurements.record(day, "store-logs", store.summaries().len());
            measurements.record(day, "store-used-bytes", store.used_bytes() as usize);
            measurements.record(day, "store-memory-bytes", mark.retained());
        }
    }
    Ok(())
}

/// Accepts every signature.
struct AnyKeys;

impl Keys for AnyKeys {
    fn sign(&self, _: &[u8]) -> [u8; 64] {
        [0; 64]
    }

    fn verify(&self, _: NodeId, _: &[u8], _: &[u8]) -> bool {
        true
    }
}

fn open(directory: &TempDir, retention: Retention, id: NodeId, name: &str) -> Result<Store, Error> {
    let author = Author {
        id,
        name: name.into(),
        keys: Arc::new(AnyKeys),
    };
    Store::open_as(directory.path(), retention.limits(), author, 0)
}

/// Reads the containers' last hour. With a deadline that has passed, each page visits one series.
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
    let tiers = TierQuery {
        filter: query.filter.clone(),
        times: (now - HOUR).as_millis()..=now.as_millis(),
        resolution: 0,
        lookback: 0,
    };
    let mut cursor = store.start_read(TierCursor::new(tiers, |_| true));
    let mut steps = 0;
    while !cursor.is_done() {
        cursor.read(Instant::now())?;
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
    retention: Retention,
    peers: Fleet,
    /// The store of each peer, and its link to this one.
    peer_stores: BTreeMap<NodeId, (Store, Link, TempDir)>,
    /// The series of the running containers, oldest first.
    containers: VecDeque<Arc<Series>>,
}

impl Site {
    fn new(seed: u64, retention: Retention, store: Store) -> Site {
        let mut rng = Rng::new(seed);
        Site {
            peers: Fleet::new(&mut rng, PEERS),
            containers: (0..CONTAINERS).map(|_| container(&mut rng)).collect(),
            peer_stores: BTreeMap::new(),
            retention,
            rng,
            store,
        }
    }

    /// Records a day, and returns the number of steps that its maintenance took.
    fn pass_day(&mut self, start: Timestamp) -> Result<usize, Error> {
        self.peers.pass_day(&mut self.rng);
        self.copy_peers(start)?;

        let mut steps = 0;
        for hour in 0..24 {
            let start = start + HOUR * hour;
            if self.rng.random_bool(REPLACEMENT_PROBABILITY) {
                self.replace_container(start);
            }
            for sample in 0..SAMPLES_PER_HOUR {
                self.record(start + HOUR * sample / SAMPLES_PER_HOUR);
            }

            self.store.save_log((start + HOUR).as_millis() / 1000)?;
            while self.store.maintain(Instant::now())? {
                steps += 1;
            }
        }
        Ok(steps)
    }

    fn replace_container(&mut self, time: Timestamp) {
        let old = self.containers.pop_front().expect("there are containers");
        self.containers.push_back(container(&mut self.rng));

        let event = JournalEvent {
            time,
            kind: "workload.end".into(),
            node: old.key.target.clone(),
            message: format!("container {} ended", old.key.label("container")),
            data: serde_json::Value::Null,
        };
        self.store.append_events(vec![event]);
        self.store.append(&[Point::end(old, time)]);
    }

    fn record(&mut self, time: Timestamp) {
        let point = |series| Point {
            series,
            time,
            value: time.as_seconds(),
        };
        let points = Vec::from_iter(self.containers.iter().cloned().map(point));
        self.store.append(&points);
    }

    /// Has each peer record a sample, and send its new pages.
    fn copy_peers(&mut self, time: Timestamp) -> Result<(), Error> {
        let now = time.as_millis() / 1000;
        let mut previous = std::mem::take(&mut self.peer_stores);
        for peer in &self.peers.members {
            let (mut store, mut link, directory) = match previous.remove(&peer.id()) {
                Some(known) => known,
                None => {
                    let directory = temporary_directory()?;
                    let store = open(&directory, self.retention, peer.id(), &peer.name)?;
                    (store, Link::new(true, 1 << 20), directory)
                }
            };
            let series = host_series(peer);
            store.append(&[Point {
                series,
                time,
                value: 1.0,
            }]);
            store.save(now)?;

            let delivery = Delivery {
                sender: peer.id(),
                is_author_known: true,
                now,
            };
            while let Some((plan, shipment)) = store.ship(peer.id(), &link)? {
                link.handle_receipt(&plan, &self.store.receive(shipment, delivery)?);
                if !link.has_work() {
                    break;
                }
            }
            self.peer_stores.insert(peer.id(), (store, link, directory));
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
        has_own_time: false,
        producer: None,
    })
}

/// Returns a directory in memory, because a store waits for the disk after each merge.
fn temporary_directory() -> std::io::Result<TempDir> {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())
}
