//! Tests of the store with simulated time, and of the SQL engine.

mod catalog;
mod promql;
mod segments;
mod slices;
mod sql;
mod store;

use peermon_api::JournalEvent;
use peermon_model::{Kind, Series, SeriesId, SeriesKey, Timestamp, Unit};
use std::sync::Arc;

fn series(metric: &str, kind: Kind) -> Arc<Series> {
    let labels = [("device", "sda")].into();
    let key = SeriesKey {
        target: "n1".into(),
        metric: metric.into(),
        labels,
    };
    Arc::new(Series {
        id: SeriesId(0),
        key,
        unit: Unit::Count,
        kind,
        producer: None,
    })
}

fn event(time: i64, kind: &str, data: serde_json::Value) -> JournalEvent {
    let time = Timestamp::from_seconds(time as f64);
    JournalEvent {
        time,
        kind: kind.into(),
        node: "n1".into(),
        message: "text".into(),
        data,
    }
}
