//! Ownership, limits and expiry of series on the sample bus.

use peermon_api::Error;
use peermon_model::Principal;
use peermon_model::{Kind, Point, Selector, SeriesKey, Timestamp, Unit};
use peermon_runtime::{Alias, Bus, Demand, Frame, SeriesSpec};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::time::Duration;
use tokio::sync::broadcast::error::TryRecvError;

const TTL: Duration = Duration::from_secs(10);

/// Publishes one sample for a producer that may have two series.
fn publish(bus: &Bus, producer: &str, metric: &str) -> Result<Point, Error> {
    publish_key(bus, producer, SeriesKey::new("n0", metric))
}

fn publish_key(bus: &Bus, producer: &str, key: SeriesKey) -> Result<Point, Error> {
    let producer = match producer {
        "host" => Principal::Host,
        "scrape" => Principal::Source(producer.into()),
        "statsd" => Principal::Listener(producer.into()),
        _ => Principal::User(producer.into()),
    };
    let point = Point {
        series: bus.register_within(&producer, 2, spec(key))?,
        time: Timestamp(1000),
        value: 1.0,
    };
    bus.publish(vec![point.clone()]);
    Ok(point)
}

fn spec(key: SeriesKey) -> SeriesSpec {
    SeriesSpec {
        key,
        unit: Unit::None,
        kind: Kind::Gauge,
        has_own_time: false,
        help: "".into(),
        ttl: TTL,
    }
}

/// Registers series with a label value of `width` bytes, and returns how many were accepted.
fn register(bus: &Bus, (name, series_max): (&str, usize), ids: Range<u32>, width: usize) -> usize {
    let padding = "x".repeat(width);
    let key = |id| SeriesKey::new("n0", name).with_label("id", &format!("{id}{padding}"));
    let registered = ids.map(|id| bus.register_within(&name.into(), series_max, spec(key(id))));
    registered.flatten().count()
}

#[test]
fn series_belong_to_their_producer() -> Result<(), Error> {
    let bus = Bus::default();
    let mut batches = bus.subscribe();
    let points = [publish(&bus, "host", "a")?, publish(&bus, "ann", "b")?];

    assert!(matches!(publish(&bus, "ann", "a"), Err(Error::Conflict(_))));
    assert_eq!(batches.try_recv().as_deref(), Ok(&points[..1]));
    assert_eq!(bus.select(&[Selector::all()]), points);

    let taken_back = publish(&bus, "host", "b")?;
    assert_eq!(bus.select(&[Selector::named("b")]), [taken_back]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn listener_cannot_imitate_a_source() -> Result<(), Error> {
    let bus = Bus::default();
    let key = |job| SeriesKey::new("n0", "nginx_up").with_label("job", job);
    let early = publish_key(&bus, "statsd", key("statsd"))?;
    publish_key(&bus, "scrape", key("scrape"))?;
    assert_eq!(bus.publish(vec![early.clone()]), [early]);

    // The name stays claimed while the source's target is down.
    tokio::time::advance(TTL * 2).await;
    bus.expire();
    let forged = publish_key(&bus, "statsd", key("statsd"));
    assert!(matches!(forged, Err(Error::Conflict(_))));
    publish_key(&bus, "statsd", key("statsd").with_label("pushed_by", "s"))?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn series_end_with_one_marker() -> Result<(), Error> {
    let bus = Bus::default();
    let ended = publish(&bus, "ann", "a")?.series;
    let expired = publish(&bus, "ann", "b")?.series;
    let mut batches = bus.subscribe();

    bus.publish(vec![Point::end(ended.clone(), Timestamp(2000)); 2]);
    tokio::time::advance(TTL * 2).await;
    bus.expire();

    for series in [ended, expired] {
        let batch = batches.try_recv().expect("a batch");
        assert!(matches!(&*batch, [point] if point.is_end() && point.series == series));
    }
    assert_eq!(bus.select(&[Selector::all()]), []);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn expiry_frees_the_quota() -> Result<(), Error> {
    let bus = Bus::default();
    let idle = publish(&bus, "ann", "a")?;
    let active = publish(&bus, "ann", "b")?;
    assert!(matches!(publish(&bus, "ann", "c"), Err(Error::TooMany(_))));

    tokio::time::advance(TTL * 2).await;
    bus.publish(vec![active.clone()]);
    bus.expire();

    assert!(bus.contains(active.series.id) && !bus.contains(idle.series.id));
    assert_ne!(publish(&bus, "ann", "a")?.series.id, idle.series.id);
    Ok(())
}

#[test]
fn equal_demands_are_withdrawn_separately() {
    let bus = Bus::default();
    let demand = Demand {
        selectors: Vec::new(),
        interval: TTL,
    };
    let _kept = bus.demand(demand.clone());
    drop(bus.demand(demand));
    assert_eq!(bus.demands().borrow().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn only_new_series_count_towards_a_producers_rate() {
    let cluster = peermon_runtime::testing::Cluster::new(1, &[]);
    let cx = cluster.node(0);
    let replace = async |name, first| {
        tokio::time::advance(TTL + Duration::from_secs(1)).await;
        cx.bus.expire();
        register(&cx.bus, (name, 1000), first..first + 1000, 0)
    };
    for first in [0, 0, 0, 1000, 0] {
        assert_eq!(replace("source:app", first).await, 1000);
    }
    assert!(cx.problems().is_empty());

    let accepted = replace("source:app", 2000).await;
    assert!((1..500).contains(&accepted), "{accepted}");
    assert_eq!(cx.counters()["series.refused.rate"], 1000 - accepted as u64);
    assert!(cx.problems()["series"].starts_with("source app creates new series too fast"));

    assert_eq!(replace("source:other", 0).await, 1000);
    for first in [0, 1000, 2000, 3000] {
        assert_eq!(replace("(host)", first).await, 1000);
    }
    tokio::time::advance(Duration::from_mins(5)).await;
    assert_eq!(replace("source:app", 3000).await, 1000);
    assert!(cx.problems().is_empty());
}

#[test]
fn users_leave_room_for_each_other_and_for_sources() {
    let bus = Bus::default();
    let fill = |name| register(&bus, (name, 150_000), 0..1000, 63 << 10);
    let users = ["a", "b", "c", "d", "e"].map(fill);
    assert!(users.iter().all(|count| *count > 0), "{users:?}");

    let source = fill("source:source");
    assert!(source >= 2 * users.iter().sum::<usize>() && source < 1000);
    assert!((1..source / 4).contains(&fill("source:late")));
    for small in [("source:quiet", 1000), ("(host)", 1000)] {
        assert_eq!(register(&bus, small, 0..1000, 0), 1000);
    }
}

#[test]
fn long_labels_count_as_several_new_series() {
    let bus = Bus::default();
    let accepted = register(&bus, ("source:app", 1000), 0..1000, 4 << 10);
    assert!((100..250).contains(&accepted), "{accepted}");
}

#[tokio::test(start_paused = true)]
async fn shorter_lifetime_takes_effect_at_once() -> Result<(), Error> {
    let bus = Bus::default();
    let series = publish(&bus, "ann", "a")?.series;
    let spec = SeriesSpec {
        ttl: TTL / 10,
        ..spec(series.key.clone())
    };
    bus.register(series.producer.as_ref().expect("a producer"), spec)?;

    tokio::time::advance(TTL / 2).await;
    bus.expire();
    assert!(!bus.contains(series.id));
    Ok(())
}

#[test]
fn selection_has_each_series_once_in_the_order_of_keys() -> Result<(), Error> {
    let bus = Bus::default();
    let keys = [("n0", "ab"), ("n0", "b"), ("n1", "a"), ("n1", "c")];
    let mut points = Vec::new();
    for (target, name) in keys {
        points.push(publish_key(&bus, name, SeriesKey::new(target, name))?);
    }
    let selectors = ["b", "a*", "a"].map(|text| text.parse().expect("a selector"));
    assert_eq!(bus.select(&selectors), points[..3]);
    assert_eq!(bus.select(&selectors[2..]), points[2..3]);
    assert_eq!(bus.latest(|_| true), points);
    Ok(())
}

#[test]
fn stalled_consumer_loses_large_batches_and_others_do_not() -> Result<(), Error> {
    let bus = Bus::default();
    let batch = vec![publish(&bus, "ann", "a")?; 250_000];
    let mut stalled = bus.subscribe();
    let mut reading = bus.subscribe();
    for _ in 0..3 {
        bus.publish(batch.clone());
        assert!(reading.try_recv().is_ok());
    }

    let received = [(); 3].map(|()| stalled.try_recv().map(|batch| batch.len()));
    let expected = [Err(TryRecvError::Lagged(1)), Ok(250_000), Ok(250_000)];
    assert_eq!(received, expected);
    Ok(())
}

#[test]
fn small_source_has_room_after_other_pools_have_taken_what_a_flood_left() {
    let bus = Bus::default();
    let flood = |ids| register(&bus, ("source:flood", 150_000), ids, 63 << 10);
    flood(0..1000);
    let mut episodes = bus
        .memory()
        .reservation(peermon_model::memory::Pool::Episodes, Principal::Daemon);
    episodes.set(episodes.limit());

    assert_eq!(flood(1000..1001), 0);
    assert_eq!(register(&bus, ("source:quiet", 1000), 0..1000, 0), 1000);
}

#[test]
fn small_producers_have_room_in_a_pool_that_has_shrunk_below_a_flood() {
    let bus = Bus::default();
    let flood = |ids| register(&bus, ("source:flood", 150_000), ids, 63 << 10);
    flood(0..1000);
    let mut others = bus
        .memory()
        .reservation(peermon_model::memory::Pool::Connections, Principal::Daemon);
    others.set(bus.memory().total());

    assert_eq!(flood(1000..1001), 0);
    assert_eq!(register(&bus, ("root", 1000), 0..100, 0), 100);
    assert!((500..1000).contains(&register(&bus, ("source:late", 150_000), 0..5000, 0)));
}

#[test]
fn alias_lasts_as_long_as_its_series() -> Result<(), Error> {
    let bus = Bus::default();
    let alias = Alias::of("a");
    let point = publish(&bus, "ann", "a")?;
    bus.set_alias(point.series.id, alias);
    assert_eq!(
        bus.recall(alias, TTL),
        Some((point.series, Some(point.time)))
    );

    // The host displaces the series.
    publish(&bus, "host", "a")?;
    assert_eq!(bus.recall(alias, TTL), None);
    Ok(())
}

#[test]
fn frame_reuses_its_batch_unless_a_consumer_holds_it() -> Result<(), Error> {
    let bus = Bus::default();
    let all = [publish(&bus, "ann", "a")?, publish(&bus, "ann", "b")?];
    let mut batches = bus.subscribe();
    let mut frame = Frame::default();
    let mut send = |value| {
        for point in &all {
            frame.push(&point.series, point.time, value);
        }
        bus.publish_frame(&mut frame);
        batches.try_recv().expect("a batch")
    };

    let address = send(1.0).as_ptr();
    let held = send(2.0);
    assert_eq!(held.as_ptr(), address);
    assert_eq!([send(3.0)[1].value, held[1].value], [3.0, 2.0]);
    Ok(())
}

/// The series of each round are those of the previous one, or that with one change.
#[test]
fn frame_is_published_like_its_points_while_series_churn() -> Result<(), Error> {
    let [framed, plain] = [Bus::default(), Bus::default()];
    let [mut framed_batches, mut plain_batches] = [framed.subscribe(), plain.subscribe()];
    let mut frame = Frame::default();
    let mut all = Vec::new();
    for round in 0..600_i64 {
        let seeded = BuildHasherDefault::<DefaultHasher>::new();
        let random = |purpose: u8, limit| seeded.hash_one((round, purpose)) as usize % limit;
        let index = random(0, all.len().max(1));
        let mut ending = None;
        match random(1, 8) {
            _ if all.len() < 3 => {
                let spec = spec(SeriesKey::new("n0", format!("a{round}")));
                plain.register(&Principal::Host, spec.clone())?;
                all.insert(index, framed.register(&Principal::Host, spec)?);
            }
            0 => drop(all.remove(index)),
            1 => all.swap(0, index),
            // It stays in the list, so that the bus refuses its next samples.
            2 => ending = Some(index),
            _ => {}
        }

        let time = Timestamp(round * 1500);
        let points = all.iter().enumerate().map(|(index, series)| Point {
            series: series.clone(),
            time,
            value: match ending == Some(index) {
                true => peermon_model::float::STALE,
                false => (round * 10) as f64 + index as f64,
            },
        });
        frame.extend(points.clone());
        let found = (framed.publish_frame(&mut frame), framed_batches.try_recv());
        let expected = (plain.publish(points.collect()), plain_batches.try_recv());
        assert_eq!(format!("{found:?}"), format!("{expected:?}"), "{round}");
        assert_eq!(framed.latest(|_| true), plain.latest(|_| true));
    }
    Ok(())
}
