//! A short text form of series, for tests.

use super::recordings::{Recorder, Recordings};
use peermon_model::float::STALE;
use peermon_model::{Kind, NodeId, Series, SeriesId, SeriesKey, Unit};
use peermon_promql::Millis;
use peermon_storage::TieredSeries;
use peermon_timeseries::Bucket;
use std::sync::Arc;

/// Parses `second=value` pairs in which `x` is an end marker.
pub(super) fn parse(text: &str) -> TieredSeries {
    let series = Arc::new(Series {
        id: SeriesId(0),
        key: SeriesKey::new("web", "x"),
        unit: Unit::None,
        kind: Kind::Counter,
        has_own_time: false,
        producer: None,
    });
    let mut data = TieredSeries::new(series);
    for (second, value) in text.split(' ').filter_map(|pair| pair.split_once('=')) {
        let time = second.parse::<Millis>().expect("a time") * 1000;
        data.push(0, Bucket::sample(time, value.parse().unwrap_or(STALE)));
    }
    data
}

/// Parses one recording for each text.
pub(super) fn recordings(texts: &[&str]) -> Recordings {
    let texts = texts.iter().zip(0..).filter(|(text, _)| !text.is_empty());
    let recorder = |number| Recorder::Node(NodeId([number; 32]));
    texts
        .map(|(text, number)| (recorder(number), parse(text)))
        .collect()
}

/// Reverses [`parse`].
pub(super) fn format(data: &TieredSeries) -> String {
    let pairs = data.buckets().map(|(_, bucket)| match bucket.is_end() {
        true => format!("{}=x", bucket.time / 1000),
        false => format!("{}={}", bucket.time / 1000, bucket.last),
    });
    Vec::from_iter(pairs).join(" ")
}
