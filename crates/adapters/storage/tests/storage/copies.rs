//! Pages between stores: copies, damage and repair.

use crate::{event, series};
use peermon_api::ProcessesResponse;
use peermon_model::{Kind, NodeId, Point, Principal, Series, SeriesKey, Timestamp};
use peermon_page_log::Link;
use peermon_storage::{
    Author, Delivery, Error, EventFilter, Keys, Limits, PagesRead, ProcessList, RangeQuery,
    SeriesFilter, Shipment, Store, TierCursor, TierQuery,
};
use serde_json::json;
use std::collections::BTreeMap;
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
const START: i64 = 20_000 * DAY;

/// The number of samples of each target and metric, and the sum of their values.
type Totals = BTreeMap<String, (u64, f64)>;

struct TestKeys(NodeId);

impl Keys for TestKeys {
    fn sign(&self, message: &[u8]) -> [u8; 64] {
        [hash((self.0, message)).to_le_bytes(); 8]
            .concat()
            .try_into()
            .expect("64 bytes")
    }

    fn verify(&self, id: NodeId, message: &[u8], signature: &[u8]) -> bool {
        signature == TestKeys(id).sign(message)
    }
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

fn id(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// The store of the node `nNUMBER`.
struct Node {
    store: Store,
    number: u8,
    limits: Limits,
    now: i64,
    directory: TempDir,
}

impl Node {
    fn new(number: u8, limits: Limits) -> Node {
        Node::open(TempDir::new().expect("a directory"), number, limits, START)
    }

    fn open(directory: TempDir, number: u8, limits: Limits, now: i64) -> Node {
        let author = Author {
            id: id(number),
            name: format!("n{number}"),
            keys: Arc::new(TestKeys(id(number))),
        };
        Node {
            store: Store::open_as(directory.path(), limits, author, now).expect("open"),
            number,
            limits,
            now,
            directory,
        }
    }

    /// Starts another node on a copy of the files.
    fn backup(&self) -> TempDir {
        crate::copy(self.directory.path()).expect("copy")
    }

    fn restored(&self, backup: TempDir) -> Node {
        Node::open(backup, self.number, self.limits, self.now)
    }

    fn own(&self, metric: &str, producer: Principal) -> Arc<Series> {
        let mut own = Series::clone(&series(metric, Kind::Gauge));
        own.key.target = format!("n{}", self.number);
        own.producer = Some(producer);
        Arc::new(own)
    }

    /// Records incompressible samples at these seconds, and saves.
    fn record(&mut self, all: &[Arc<Series>], seconds: Range<i64>, interval: usize) {
        for series in all {
            let points = seconds.clone().step_by(interval).map(|time| Point {
                series: Arc::clone(series),
                time: Timestamp::from_seconds(time as f64),
                value: (hash((time, &series.key.metric)) >> 44) as f64,
            });
            self.store.append(&Vec::from_iter(points));
        }
        self.now = seconds.end;
        self.store.save(self.now).expect("save");
    }

    /// Records a few host series, with an event and a process list for each `step`.
    fn record_host(&mut self, seconds: i64, step: i64) {
        let all = ["a", "b", "c"].map(|name| self.own(name, Principal::Host));
        for start in (self.now..self.now + seconds).step_by(step as usize) {
            self.store
                .append_events(vec![event(start, "test", json!(null))]);
            self.store
                .append_processes(ProcessList::new(start, &ProcessesResponse::default()));
            self.record(&all, start..start + step, (step / 10) as usize);
        }
    }

    /// Returns the Unix millisecond up to which the store has gaps in the log of a node.
    fn whole_since(&self, number: u8) -> Option<i64> {
        let parts = self.store.parts(|_| true).into_iter();
        let of_log = parts.filter(|part| part.author == id(number));
        of_log
            .flat_map(|part| part.completeness.gaps())
            .map(|gap| gap.end)
            .max()
    }

    fn totals(&self, step: i64) -> Result<Totals, Error> {
        let query = RangeQuery {
            filter: SeriesFilter {
                selectors: vec![peermon_model::Selector::all()],
                targets: None,
                replicas: true,
            },
            range: Timestamp(0)..Timestamp(i64::MAX),
            step: Duration::from_secs(step as u64),
            totals: true,
        };
        let mut totals = Totals::new();
        for data in self.store.read(&query, usize::MAX)? {
            let key = &data.series.key;
            let total = totals
                .entry(format!("{} {}", key.target, key.metric))
                .or_default();
            for bucket in data.buckets {
                *total = (total.0 + bucket.count, total.1 + bucket.sum);
            }
        }
        Ok(totals)
    }

    /// Returns the matching series of all logs, and the number of keys that the read looked at.
    fn select(&self, selector: &str) -> Result<(Vec<SeriesKey>, u64), Error> {
        let query = TierQuery {
            filter: SeriesFilter {
                selectors: vec![selector.parse().expect("a selector")],
                targets: None,
                replicas: true,
            },
            times: 0..=i64::MAX,
            resolution: 0,
            lookback: 0,
        };
        let mut cursor = self.store.start_read(TierCursor::new(query, |_| true));
        let mut keys = Vec::new();
        while !cursor.is_done() {
            let page = cursor.read(peermon_platform::clock::instant())?;
            keys.extend(page.iter().map(|data| data.series.key.clone()));
        }
        keys.sort();
        Ok((keys, cursor.keys_read()))
    }

    fn file_bytes(&self) -> u64 {
        self.files()
            .iter()
            .map(|file| fs::metadata(file).expect("stat").len())
            .sum()
    }

    fn events(&self) -> Result<usize, Error> {
        let filter = EventFilter {
            range: Timestamp(0)..Timestamp(i64::MAX),
            limit: usize::MAX,
            ..EventFilter::default()
        };
        Ok(self.store.search_events(&filter)?.events.len())
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.directory.path()).expect("list").flatten();
        let mut files = Vec::from_iter(entries.map(|entry| entry.path()));
        files.sort();
        files
    }

    /// Sends `receiver` all that it lacks of a log, and returns the bytes of data.
    fn send(&self, author: u8, receiver: &mut Node) -> Result<usize, Error> {
        self.send_changed(author, receiver, true, |_| {})
    }

    fn send_changed(
        &self,
        author: u8,
        receiver: &mut Node,
        is_author_known: bool,
        change: fn(&mut Shipment),
    ) -> Result<usize, Error> {
        let mut link = Link::new(false, 20_000);
        let mut bytes = 0;
        let delivery = Delivery {
            sender: id(self.number),
            is_author_known,
            now: self.now,
        };
        loop {
            let was_caught_up = link.is_caught_up();
            let (plan, mut shipment) = self.store.ship(id(author), &link)?.expect("the log");
            change(&mut shipment);
            bytes += shipment
                .pieces
                .iter()
                .map(|piece| piece.2.len())
                .sum::<usize>();
            link.handle_receipt(&plan, &receiver.store.receive(shipment, delivery)?);
            if was_caught_up {
                return Ok(bytes);
            }
        }
    }
}

/// Returns a node with pages of every level, and the holder of its copy.
fn node_and_holder() -> Result<(Node, Node), Error> {
    let mut node = Node::new(1, Limits::default());
    for (seconds, step) in [(9 * DAY, DAY), (7 * HOUR, HOUR), (900, 300), (40, 10)] {
        node.record_host(seconds, step);
    }
    let mut holder = Node::new(2, Limits::default());
    node.send(1, &mut holder)?;
    Ok((node, holder))
}

#[test]
fn second_copy_is_read_only_if_it_has_more_than_the_first() -> Result<(), Error> {
    let (mut node, first) = node_and_holder()?;
    let mut second = Node::new(3, Limits::default());
    let read = |holder: &Node, resolution, until: i64, earlier| {
        let query = TierQuery {
            filter: SeriesFilter {
                selectors: vec![peermon_model::Selector::all()],
                targets: None,
                replicas: true,
            },
            times: 0..=until * 1000 - 1,
            resolution,
            lookback: 0,
        };
        let cursor = TierCursor::new(query, |_| true).of_logs(|author| author == id(1));
        let cursor = holder.store.start_read(cursor.after(earlier));
        cursor.pages_read(id(holder.number))
    };
    let shared_until = node.now;
    node.record_host(10, 10);
    node.send(1, &mut second)?;

    for (first_resolution, until, is_read) in [
        (0, shared_until, false),
        (0, node.now, true),
        (HOUR * 1000, shared_until, true),
    ] {
        let earlier = read(&first, first_resolution, until, PagesRead::default());
        let rest = read(&second, 0, until, earlier);
        assert_eq!(!rest.is_empty(), is_read, "{first_resolution}, {until}");
    }
    Ok(())
}

#[test]
fn copy_has_everything_and_restores_a_lost_store() -> Result<(), Error> {
    let (node, holder) = node_and_holder()?;
    let mut holder = holder.restored(holder.backup());
    let mut empty = node.restored(TempDir::new()?);
    holder.send(1, &mut empty)?;

    for store in [&holder, &empty] {
        for step in [1, 60, HOUR] {
            assert_eq!(store.totals(step)?, node.totals(1)?);
        }
        assert_eq!(store.events()?, 23);
        let list = store.store.processes_near("n1", node.now)?;
        assert_eq!(list.map(|list| list.time), Some(node.now - 10));
    }
    assert_eq!(node.send(1, &mut holder)?, 0, "nothing is sent twice");
    Ok(())
}

#[test]
fn holder_replaces_its_blocks_with_the_one_that_joins_them() -> Result<(), Error> {
    let [mut node, mut holder] = [1, 2].map(|number| Node::new(number, Limits::default()));
    let all = [node.own("a", Principal::Host)];
    node.store.save(node.now)?;
    for hour in 1..=6 {
        node.record(&all, node.now..node.now + HOUR, 15);
        node.send(1, &mut holder)?;
        assert_eq!(holder.files().len(), if hour < 6 { hour } else { 1 });
    }
    assert_eq!(holder.totals(1)?, node.totals(1)?);
    assert_eq!(holder.send(1, &mut node)? + node.send(1, &mut holder)?, 0);
    Ok(())
}

#[test]
fn holder_keeps_the_series_of_targets_through_its_own_crash() -> Result<(), Error> {
    let (mut node, mut holder) = node_and_holder()?;
    holder.store.set_author_state(id(1), None, true)?;
    let all = [
        node.own("polled", Principal::Source("web".into())),
        node.own("measured", Principal::Host),
    ];
    node.record(&all, node.now..node.now + 10, 5);
    node.send(1, &mut holder)?;

    let totals = holder.restored(holder.backup()).totals(1)?;
    assert!(
        totals.contains_key("n1 polled") && !totals.contains_key("n1 measured"),
        "{totals:?}"
    );
    Ok(())
}

#[test]
fn first_page_that_a_power_failure_cuts_is_no_damage() -> Result<(), Error> {
    let mut node = Node::new(1, Limits::default());
    node.record_host(10, 10);
    let backup = node.backup();
    for entry in std::fs::read_dir(backup.path())? {
        std::fs::File::options()
            .write(true)
            .open(entry?.path())?
            .set_len(30)?;
    }

    let restarted = node.restored(backup);
    assert!(restarted.totals(1)?.is_empty());
    assert_eq!(restarted.store.damage().found, 0);
    Ok(())
}

#[test]
fn holder_returns_the_seconds_that_a_crash_has_lost() -> Result<(), Error> {
    let (mut node, mut holder) = node_and_holder()?;
    node.store.set_main_metrics(["vital".into()].into());
    let points = ["vital", "other"].map(|name| Point {
        series: node.own(name, Principal::Host),
        time: Timestamp::from_seconds(node.now as f64),
        value: 7.0,
    });
    node.store.append(&points);
    node.store.tick(node.now, true)?;
    node.send(1, &mut holder)?;

    let mut restarted = node.restored(node.backup());
    assert!(!restarted.totals(1)?.contains_key("n1 vital"));
    holder.send(1, &mut restarted)?;
    restarted.record_host(DAY, DAY);
    let totals = restarted.totals(HOUR)?;
    assert_eq!(
        (totals.get("n1 vital"), totals.get("n1 other")),
        (Some(&(1, 7.0)), None)
    );
    Ok(())
}

#[test]
fn main_metrics_can_wait_and_leave_with_the_next_urgent_data() -> Result<(), Error> {
    let (mut node, mut holder) = node_and_holder()?;
    node.store.set_main_metrics(["vital".into()].into());
    let vital = node.own("vital", Principal::Host);
    let polled = node.own("polled", Principal::Source("job".into()));
    let start = node.now;
    for (second, series) in (0..).zip([&vital, &vital, &polled]) {
        assert!(!node.store.has_urgent_data());
        node.store.tick(start + second, false)?;
        node.store.append(&[Point {
            series: Arc::clone(series),
            time: Timestamp::from_seconds((start + second) as f64),
            value: 7.0,
        }]);
    }
    assert!(node.store.has_urgent_data());
    node.now += 3;
    node.store.tick(node.now, true)?;
    assert!(!node.store.has_urgent_data());

    node.send(1, &mut holder)?;
    let totals = holder.totals(1)?;
    let copied = (totals["n1 vital"], totals["n1 polled"]);
    assert_eq!(copied, ((2, 14.0), (1, 7.0)));
    Ok(())
}

#[test]
fn restored_backup_that_merges_the_same_pages_again_counts_them_once() -> Result<(), Error> {
    let (mut node, mut holder) = node_and_holder()?;
    let backup = node.backup();
    node.record_host(7 * HOUR, HOUR);
    node.send(1, &mut holder)?;
    let before = node.totals(1)?["n1 a"].0;

    let mut restored = node.restored(backup);
    restored.record_host(7 * HOUR, HOUR);
    holder.send(1, &mut restored)?;
    restored.send(1, &mut holder)?;
    for store in [&restored, &holder] {
        assert_eq!(store.totals(1)?["n1 a"].0, before + 70);
        assert!(store.totals(60)?["n1 a"].0 <= before + 70);
        assert_eq!(store.events()?, 23 + 14);
    }
    Ok(())
}

/// Records samples of a counter at seconds after the start, and saves.
fn count(node: &mut Node, samples: impl IntoIterator<Item = (i64, i64)>) -> Result<(), Error> {
    let counter = series("requests_total", Kind::Counter);
    for (second, value) in samples {
        node.now = START + second;
        node.store.append(&[Point {
            series: Arc::clone(&counter),
            time: Timestamp::from_seconds(node.now as f64),
            value: value as f64,
        }]);
    }
    node.store.save(node.now)
}

/// Checks that the counter's increase is the same in each tier, and as the tiers are made.
fn assert_increase(node: &mut Node, expected: f64) -> Result<(), Error> {
    let tiers = [(0, 0), (0, 60), (7 * HOUR, 60), (9 * DAY, HOUR)];
    let start = node.now;
    for (age, seconds) in tiers {
        node.store.save(start + age)?;
        let query = TierQuery {
            filter: SeriesFilter {
                selectors: vec![peermon_model::Selector::all()],
                ..SeriesFilter::default()
            },
            times: 0..=i64::MAX,
            resolution: seconds * 1000,
            lookback: 0,
        };
        let mut cursor = node.store.start_read(TierCursor::new(query, |_| true));
        let read = cursor.read(peermon_platform::clock::instant() + Duration::from_mins(1))?;
        // So few samples get no 1-minute rollups, unless they come every second.
        let width = read[0].rollups.first().map(|(width, _)| *width);
        let has_minutes = age > 0 && read[0].buckets().map(|(_, one)| one.count).sum::<u64>() > 500;
        let is_rolled_up = seconds == HOUR || has_minutes;
        assert_eq!(width, is_rolled_up.then_some(seconds * 1000), "{read:?}");

        let values = Vec::from_iter(read[0].buckets().flat_map(|(_, one)| [one.first, one.last]));
        let step = |pair: &[f64]| {
            if pair[1] < pair[0] {
                pair[1]
            } else {
                pair[1] - pair[0]
            }
        };
        let increase: f64 = values.windows(2).map(step).sum();
        assert_eq!(increase, expected, "after {age} s: {values:?}");
    }
    Ok(())
}

#[test]
fn returned_page_takes_its_place_among_the_samples_of_a_counter() -> Result<(), Error> {
    // By then, the samples around the lost one are in one page, or in one rollup.
    for returned in [HOUR, 7 * HOUR] {
        for (values, increase) in [
            ([100, 1, 2], 2.0),
            ([100, 101, 2], 3.0),
            ([100, 101, 102], 2.0),
        ] {
            let mut node = Node::new(1, Limits::default());
            let mut holder = Node::new(2, Limits::default());
            count(&mut node, [(10, values[0])])?;
            let backup = node.backup();
            count(&mut node, [(20, values[1])])?;
            node.send(1, &mut holder)?;

            let mut node = node.restored(backup);
            count(&mut node, [(30, values[2])])?;
            node.now = START + returned;
            node.store.save(node.now)?;
            holder.send(1, &mut node)?;
            let sum = values.iter().sum::<i64>() as f64;
            assert_eq!(node.totals(1)?["n1 requests_total"], (3, sum));
            assert_increase(&mut node, increase)?;
        }
    }
    Ok(())
}

#[test]
fn late_sample_is_no_reset_in_any_tier() -> Result<(), Error> {
    for seconds in [[10, 40, 30, 50], [10, 50, 30, 40], [10, 70, 30, 80]] {
        let mut node = Node::new(1, Limits::default());
        count(&mut node, seconds.map(|second| (second, 1000 + second)))?;
        assert_increase(&mut node, (seconds[1].max(seconds[3]) - 10) as f64)?;
    }
    Ok(())
}

#[test]
fn clock_that_steps_back_is_no_reset_in_any_tier() -> Result<(), Error> {
    for step in [15, 65, 235] {
        let mut node = Node::new(1, Limits::default());
        let clock = |second| {
            if second < HOUR + 30 {
                second
            } else {
                second - step
            }
        };
        let seconds = HOUR - 300..=HOUR + 600;
        let total = |second| 10 * second + second * second % 15 / 2;
        count(
            &mut node,
            seconds.map(|second| (clock(second), total(second))),
        )?;
        assert_increase(&mut node, 9000.0)?;
    }
    Ok(())
}

#[test]
fn flipped_byte_is_reported_gives_no_wrong_value_and_is_repaired() -> Result<(), Error> {
    let (node, holder) = node_and_holder()?;
    let expected = node.totals(1)?;
    let node = node.restored(node.backup());
    let mut missed = 0;
    for round in 0..200_u64 {
        let backup = node.backup();
        let files = node.files();
        let file = &files[hash(round) as usize % files.len()];
        let file = backup.path().join(file.file_name().expect("a name"));
        let mut bytes = fs::read(&file)?;
        let offset = hash((round, 1)) as usize % bytes.len();
        bytes[offset] ^= 1 << (round % 8);
        fs::write(&file, bytes)?;
        let what = format!("byte {offset} of {file:?}");

        let mut damaged = node.restored(backup);
        match damaged.totals(1) {
            Ok(found) if found == expected => {}
            Ok(_) => assert!(damaged.store.has_lost(&(0..=i64::MAX)), "{what}"),
            Err(error) => assert!(matches!(error, Error::Damaged), "{what}: {error}"),
        }
        damaged.store.save(node.now)?;
        let damage = damaged.store.damage();
        // A shared file also has pages that have been replaced.
        assert!(
            damage.found <= 1 && damage.missing <= damage.found,
            "{what}"
        );
        missed += damage.missing;

        holder.send(1, &mut damaged)?;
        assert_eq!(damaged.store.damage().missing, 0, "{what}");
        assert_eq!(
            (damaged.totals(1)?, damaged.events()?),
            (expected.clone(), 23),
            "{what}"
        );
    }
    assert!(missed > 190, "{missed}");
    Ok(())
}

#[test]
fn page_that_its_author_has_not_signed_is_refused() -> Result<(), Error> {
    let (_, holder) = node_and_holder()?;
    let changes: [fn(&mut Shipment); 3] = [
        |shipment| {
            shipment
                .pieces
                .iter_mut()
                .for_each(|piece| piece.0[70] ^= 1);
        },
        |shipment| shipment.pieces.iter_mut().for_each(|piece| piece.2[0] ^= 1),
        |shipment| shipment.author = id(3),
    ];
    for change in changes {
        let mut receiver = Node::new(3, Limits::default());
        let sent = holder.send_changed(1, &mut receiver, true, change);
        assert!(matches!(sent, Err(Error::Refused(_))), "{sent:?}");
        assert_eq!((receiver.totals(1)?.len(), receiver.events()?), (0, 0));
    }
    Ok(())
}

#[test]
fn erased_copy_leaves_a_gap_and_is_not_taken_again() -> Result<(), Error> {
    let (node, mut holder) = node_and_holder()?;
    holder.store.erase([(id(9), i64::MAX)].into(), holder.now)?;
    assert!(holder.events()? > 0);

    holder.store.erase([(id(1), i64::MAX)].into(), node.now)?;
    node.send(1, &mut holder)?;
    assert_eq!((holder.totals(1)?.len(), holder.events()?), (0, 0));
    let holder = holder.restored(holder.backup());
    assert!(holder.whole_since(1) >= Some((node.now - HOUR) * 1000));

    let mut successor = Node::new(3, Limits::default());
    holder.send(2, &mut successor)?;
    assert_eq!(successor.whole_since(1), holder.whole_since(1));
    Ok(())
}

#[test]
#[ignore = "system: slow simulation"]
fn large_producer_shortens_only_its_own_history_in_all_logs() -> Result<(), Error> {
    let limits = Limits {
        size_max: 6 << 20,
        ..Limits::default()
    };
    let [mut node, mut small] = [1, 2].map(|number| Node::new(number, limits));
    let larger = Limits {
        size_max: 32 << 20,
        ..limits
    };
    let mut large = Node::new(3, larger);
    let flood = |node: &Node| {
        let producer = Principal::Source("large".into());
        Vec::from_iter((0..1200).map(|n| node.own(&format!("m{n}"), producer.clone())))
    };
    let floods = [flood(&node), flood(&large)];
    let quiet = [node.own("quiet", Principal::Source("small".into()))];

    for start in (START..START + 30 * HOUR).step_by(HOUR as usize) {
        for (node, flood) in [&mut node, &mut large].into_iter().zip(&floods) {
            node.record(flood, start..start + HOUR - 10, 120);
        }
        node.record(&quiet, start..start + HOUR - 10, 360);
        node.now = start;
        node.record_host(HOUR, HOUR);
        small.record_host(HOUR, HOUR);
        small.send(2, &mut node)?;
        large.send(3, &mut node)?;
        assert!(node.store.used_bytes() <= limits.size_max);
    }

    let filter = |selector: &str| SeriesFilter {
        selectors: vec![selector.parse().expect("a selector")],
        targets: None,
        replicas: true,
    };
    for (selector, has_all_samples) in [
        ("a{instance=n1}", true),
        ("quiet", true),
        ("a{instance=n2}", true),
        ("m1100{instance=n1}", false),
        ("m1100{instance=n3}", false),
    ] {
        let query = RangeQuery {
            filter: filter(selector),
            range: Timestamp(0)..Timestamp::from_seconds((START + HOUR) as f64),
            step: Duration::ZERO,
            totals: true,
        };
        let found = node.store.read(&query, usize::MAX)?;
        let buckets = Vec::from_iter(found.iter().flat_map(|data| &data.buckets));
        let are_samples = buckets.len() >= 10 && buckets.iter().all(|bucket| bucket.count == 1);
        assert_eq!(are_samples, has_all_samples, "{selector}");
    }
    Ok(())
}

#[test]
#[ignore = "system: slow simulation"]
fn store_stops_growing_on_a_full_disk_and_does_not_shrink() {
    let mut node = Node::new(1, Limits::default());
    let producer = Principal::Source("app".into());
    let all = Vec::from_iter((0..200).map(|n| node.own(&format!("m{n}"), producer.clone())));
    let record_hours = |node: &mut Node, hours| {
        (0..hours).for_each(|_| node.record(&all, node.now..node.now + HOUR, 10));
    };
    // The first ten hours end a period of eight days, and so get rollups.
    node.now += 8 * DAY - 10 * HOUR;
    record_hours(&mut node, 30);
    let size = node.store.used_bytes();
    assert!(size > 5 << 20, "{size}");

    for _ in 0..2 {
        node.store.set_growth_max(0);
        node.store.save_log(node.now).expect("save");
        assert_eq!(node.store.free_bytes(), 0);
        assert!(node.store.size_limit() >= size);
        node = node.restored(node.backup());
    }
    node.store.set_growth_max(0);
    record_hours(&mut node, 6);
    assert!((size / 2..=size).contains(&node.store.used_bytes()));
    assert_eq!(node.whole_since(1), None);
}

#[test]
fn unwritable_store_keeps_the_newest_samples_and_knows_its_gap() -> Result<(), Error> {
    let mut node = Node::new(1, Limits::default());
    let series = node.own("a", Principal::Source("app".into()));
    node.store.set_memory_max(64 << 10);
    fs::remove_dir_all(node.directory.path())?;
    for time in (START..START + HOUR).step_by(15) {
        let point = Point {
            series: Arc::clone(&series),
            time: Timestamp::from_seconds(time as f64),
            value: time as f64,
        };
        node.store.append(&[point]);
        assert!(node.store.save_log(time).is_err());
    }

    let (count, sum) = node.totals(1)?["n1 a"];
    let newest = (1..=count as i64).map(|age| START + HOUR - 15 * age);
    assert_eq!(sum, newest.clone().sum::<i64>() as f64);
    assert_eq!(count + node.store.take_dropped(), 240);
    assert_eq!(
        node.whole_since(1),
        newest.min().map(|first| (first - 15) * 1000)
    );

    let generation = node.store.generation();
    fs::create_dir(node.directory.path())?;
    node.store.save(START + HOUR)?;
    assert_ne!(
        node.store.generation(),
        generation,
        "holders must offer their pages again"
    );
    Ok(())
}

#[test]
fn series_follow_a_rename_and_a_clone_keeps_only_its_own() -> Result<(), Error> {
    let mut node = Node::new(1, Limits::default());
    node.record_host(100, 100);
    let mut clone = node.restored(node.backup());
    clone.store.set_identity(id(1), "n5")?;
    clone.number = 5;
    clone.record_host(100, 100);
    assert_eq!(
        Vec::from_iter(clone.totals(1)?.into_keys()),
        ["n5 a", "n5 b", "n5 c"]
    );
    assert_eq!(clone.totals(1)?["n5 a"].0, 20);

    clone.store.set_identity(id(5), "n5")?;
    let mut clone = clone.restored(clone.backup());
    clone.store.set_author_state(id(1), Some("n1"), true)?;
    let totals = clone.totals(1)?;
    assert_eq!((totals["n1 a"].0, totals["n5 a"].0), (10, 10));
    assert_eq!(clone.whole_since(5), None);
    Ok(())
}

#[test]
fn flood_leaves_no_files_that_only_small_parts_keep() -> Result<(), Error> {
    let limits = Limits {
        size_max: 5 << 20,
        ..Limits::default()
    };
    let mut node = Node::new(1, limits);
    let producer = Principal::Source("large".into());
    let flood = Vec::from_iter((0..2000).map(|n| node.own(&format!("m{n}"), producer.clone())));
    for _ in 0..3 {
        node.record_host(10, 10);
        node.record(&flood, node.now..node.now + 30, 1);
        let sizes = node
            .files()
            .into_iter()
            .map(|file| Ok(fs::metadata(file)?.len()));
        assert!(sizes.sum::<Result<u64, Error>>()? <= node.store.used_bytes());
    }
    Ok(())
}

#[test]
fn pages_of_one_member_leave_memory_for_others() -> Result<(), Error> {
    let (large, complete) = node_and_holder()?;
    let mut holder = Node::new(2, Limits::default());
    holder.store.set_index_max(complete.store.index_bytes());
    assert!(matches!(large.send(1, &mut holder), Err(Error::Refused(_))));

    let mut small = Node::new(3, Limits::default());
    small.record_host(10, 10);
    small.send(3, &mut holder)?;
    holder.store.erase(
        [1, 3].map(|number| (id(number), i64::MAX)).into(),
        holder.now,
    )?;
    assert_eq!(holder.store.index_bytes(), 0);
    Ok(())
}

fn polled(key: SeriesKey) -> Arc<Series> {
    Arc::new(Series {
        key,
        producer: Some(Principal::Source("fleet".into())),
        ..Series::clone(&series("", Kind::Gauge))
    })
}

/// Returns two metrics of each host, with four series each. A host has a label that no other has.
fn fleet(hosts: Range<u32>) -> Vec<Arc<Series>> {
    let mut all = Vec::new();
    for host in hosts {
        for index in 0..8 {
            let key = SeriesKey::new(format!("h{host}"), ["cpu", "disk"][index / 4]);
            let key = key.with_label("device", &index.to_string());
            all.push(polled(key.with_label("serial", &format!("s{host}"))));
        }
    }
    all
}

/// Records the series, and calls `check` with each place that a read can find them in.
fn in_each_place(
    all: &[Arc<Series>],
    mut check: impl FnMut(&str, &Node) -> Result<(), Error>,
) -> Result<(), Error> {
    let [mut node, mut holder] = [1, 2].map(|number| Node::new(number, Limits::default()));
    // Some series are not in the list.
    node.record(&all[..all.len() * 3 / 4], START..START + 10, 10);
    node.record(all, START + 10..START + 20, 10);
    node.send(1, &mut holder)?;
    check("the head", &node)?;
    check("copies of saved pages", &holder)?;

    node.record(&[], START..START + 300, 10);
    node.send(1, &mut holder)?;
    check("merged pages", &node)?;
    check("copies of merged pages", &holder)
}

#[test]
fn read_of_one_host_does_not_grow_with_the_other_hosts() -> Result<(), Error> {
    const SECTION_KEYS: u64 = 1024;
    for hosts in [500, 5000] {
        in_each_place(&fleet(0..hosts), |place, node| {
            for (selector, metrics) in [
                ("cpu{instance=h377}", 1),
                ("{instance=h377}", 2),
                ("cpu{serial=s377}", 1),
            ] {
                let (found, keys_read) = node.select(selector)?;
                assert_eq!(found.len() as u64, 4 * metrics, "{selector} in {place}");
                // There are up to five sequences of sections.
                let limit = if place == "the head" {
                    300
                } else {
                    5 * metrics * SECTION_KEYS
                };
                assert!(
                    keys_read < limit,
                    "{keys_read} keys for {selector} in {place} of {hosts} hosts"
                );
            }
            // No index helps here, so the count can exceed those limits.
            assert!(node.select("cpu{serial=~\".*x\"}")?.1 >= u64::from(4 * hosts));
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn indexes_find_what_the_selectors_match() -> Result<(), Error> {
    let mut all = fleet(0..600);
    for target in ["n1", "n10", "*", "h1:80"] {
        for (metric, job) in [
            ("cpu", ""),
            ("cpu", "*"),
            ("cpu_total", "web"),
            ("c", "web"),
        ] {
            all.push(polled(
                SeriesKey::new(target, metric).with_label("job", job),
            ));
        }
    }
    in_each_place(&all, |place, node| {
        for text in [
            "cpu",
            "c*{instance=n1}",
            r#"{instance=~"h1|h10|h599|n1|n10|none"}"#,
            r#"cpu{instance=""}"#,
            r#"{__name__=~"c|disk",instance!~"h...?"}"#,
            r#"{__name__=~".*l|.*k",instance=~".1.*"}"#,
            "{job=web}",
            "{job=node,device=5}",
            r#"cpu{job=""}"#,
            r#"{serial=~"s9|s450",device!="1"}"#,
            r#"cpu{serial=~"s99|"}"#,
        ] {
            let selector: peermon_model::Selector = text.parse().expect("a selector");
            let keys = all.iter().map(|series| &series.key);
            let mut expected = Vec::from_iter(keys.filter(|key| selector.matches(key)).cloned());
            expected.sort();
            assert!(
                !expected.is_empty() && node.select(text)?.0 == expected,
                "{text} in {place}"
            );
        }
        Ok(())
    })
}

/// Returns series whose keys take far more space than a sample.
fn with_long_keys(count: u64) -> Vec<Arc<Series>> {
    let name = |index| String::from_iter((0..10).map(|part| hash((index, part)).to_string()));
    Vec::from_iter((0..count).map(|index| polled(SeriesKey::new("h", name(index)))))
}

#[test]
fn save_neither_writes_nor_sends_its_series_again() -> Result<(), Error> {
    let [mut node, mut holder] = [1, 2].map(|number| Node::new(number, Limits::default()));
    let all = with_long_keys(200);
    node.record(&all[..190], START..START + 10, 10);
    let first = node.file_bytes();
    // Each save has a new series, and lacks an old one.
    for save in 1..5 {
        node.record(&all[save..190 + save], node.now..node.now + 10, 10);
    }
    let sent = node.send(1, &mut holder)? as u64;

    for bytes in [node.file_bytes(), sent] {
        assert!(bytes < first * 3 / 2, "{bytes} after {first}");
    }
    for store in [&node, &holder] {
        assert_eq!(store.restored(store.backup()).totals(1)?, node.totals(1)?);
    }
    Ok(())
}

#[test]
fn holder_returns_a_page_whose_predecessors_have_been_merged() -> Result<(), Error> {
    let [mut node, mut holder] = [1, 2].map(|number| Node::new(number, Limits::default()));
    let all = with_long_keys(10);
    node.record(&all, START..START + 10, 10);
    let backup = node.backup();
    node.record(&all, START + 10..START + 20, 10);
    node.send(1, &mut holder)?;

    let mut restarted = node.restored(backup);
    restarted.store.save(node.now)?;
    restarted.send(1, &mut holder)?;
    holder.restored(holder.backup()).send(1, &mut restarted)?;
    assert_eq!(restarted.totals(1)?, node.totals(1)?);
    Ok(())
}

#[test]
fn damaged_list_is_repaired_with_all_its_pages() -> Result<(), Error> {
    let [mut node, mut holder] = [1, 2].map(|number| Node::new(number, Limits::default()));
    let all = with_long_keys(10);
    for _ in 0..3 {
        node.record(&all, node.now..node.now + 10, 10);
    }
    node.send(1, &mut holder)?;
    let file = &holder.files()[0];
    let mut bytes = fs::read(file)?;
    bytes[100] ^= 1;
    fs::write(file, bytes)?;

    assert!(matches!(holder.totals(1), Err(Error::Damaged)));
    holder.store.remove_damaged(node.now);
    assert_eq!(
        (holder.totals(1)?.len(), holder.store.damage().missing),
        (0, 1)
    );
    node.send(1, &mut holder)?;
    assert_eq!(holder.restored(holder.backup()).totals(1)?, node.totals(1)?);
    Ok(())
}
