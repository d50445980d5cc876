//! Samples for the code that evaluates a parsed input.

use peermon_model::{Kind, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use std::sync::Arc;

/// The number of rounds, which are a second apart.
pub(crate) const ROUNDS: u32 = 4;

pub(crate) fn time(round: u32) -> Timestamp {
    Timestamp::from_seconds(1.8e9 + f64::from(round))
}

pub(crate) fn points(round: u32) -> Vec<Point> {
    let series = [
        ("peermon_cpu_busy_ratio", None, Kind::Gauge),
        (
            "node_network_receive_bytes_total",
            Some(("device", "eth0")),
            Kind::Counter,
        ),
        ("app.queue", Some(("queue", "mail")), Kind::Gauge),
        ("app.queue", Some(("queue", "render")), Kind::Gauge),
    ];
    type Definition = (&'static str, Option<(&'static str, &'static str)>, Kind);
    let point = |((metric, label, kind), id): (Definition, u32)| Point {
        series: Arc::new(Series {
            id: SeriesId(id.into()),
            key: SeriesKey {
                target: "n0".into(),
                metric: metric.into(),
                labels: label.iter().copied().collect(),
            },
            unit: Unit::None,
            kind,
            has_own_time: false,
            producer: None,
        }),
        time: time(round),
        value: f64::from(round * id),
    };
    series.into_iter().zip(1..).map(point).collect()
}
