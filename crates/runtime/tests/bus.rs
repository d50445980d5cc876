//! Ownership, limits and expiry of series on the sample bus.

use peermon_api::Error;
use peermon_model::{Kind, Point, Producer, ProducerKind, Selector, SeriesKey, Timestamp, Unit};
use peermon_runtime::{Bus, Demand, SeriesSpec};
use std::time::Duration;

const TTL: Duration = Duration::from_secs(10);

/// Publishes one sample for a producer that may have two series.
fn publish(bus: &Bus, producer: &str, metric: &str) -> Result<Point, Error> {
    publish_key(bus, producer, SeriesKey::new("n0", metric))
}

fn publish_key(bus: &Bus, producer: &str, key: SeriesKey) -> Result<Point, Error> {
    let producer = Producer {
        kind: match producer {
            "host" => ProducerKind::Host,
            "scrape" => ProducerKind::Source,
            "statsd" => ProducerKind::Listener,
            _ => ProducerKind::User,
        },
        name: producer.into(),
        series_max: 2,
    };
    let spec = SeriesSpec {
        key,
        unit: Unit::None,
        kind: Kind::Gauge,
        help: "".into(),
        ttl: TTL,
    };
    let point = Point {
        series: bus.register(&producer, spec)?,
        time: Timestamp(1000),
        value: 1.0,
    };
    bus.publish(vec![point.clone()]);
    Ok(point)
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
    let (idle, active) = (publish(&bus, "ann", "a")?, publish(&bus, "ann", "b")?);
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
