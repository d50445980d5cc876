//! Ownership, limits and expiry of series on the sample bus.

use peermon_api::Error;
use peermon_model::{Kind, Point, SeriesKey, Timestamp, Unit};
use peermon_runtime::{Bus, Demand, Producer, SeriesSpec};
use std::time::Duration;

const TTL: Duration = Duration::from_secs(10);

/// Publishes one sample for a producer that may have two series.
fn publish(bus: &Bus, producer: &str, metric: &str) -> Result<Point, Error> {
    let key = SeriesKey {
        target: "n0".into(),
        metric: metric.into(),
        labels: [].into(),
    };
    let spec = SeriesSpec {
        key,
        unit: Unit::None,
        kind: Kind::Gauge,
        help: "".into(),
        ttl: TTL,
    };
    let series = bus.register(
        &Producer {
            name: producer.into(),
            series_max: 2,
        },
        spec,
    )?;
    let point = Point {
        series,
        time: Timestamp(1),
        value: 1.0,
    };
    bus.publish(vec![point.clone()]);
    Ok(point)
}

#[test]
fn series_belong_to_their_producer() -> Result<(), Error> {
    let bus = Bus::default();
    let mut batches = bus.subscribe();
    let points = [publish(&bus, Bus::HOST, "a")?, publish(&bus, "ann", "b")?];

    assert!(matches!(publish(&bus, "ann", "a"), Err(Error::Conflict(_))));
    assert_eq!(batches.try_recv().as_deref(), Ok(&points[..1]));
    assert_eq!(bus.latest("*".parse().ok().as_slice()), points);
    assert_eq!(bus.published(|_| true), points[1..]);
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
