//! Tests of the store with simulated time, and of the SQL engine.

mod basis;
mod copies;
mod formats;
mod imports;
mod promql;
mod slices;
mod sql;
mod store;

use peermon_api::JournalEvent;
use peermon_model::{Kind, Series, SeriesId, SeriesKey, Timestamp, Unit};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;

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
        has_own_time: false,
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

/// Returns the files as a crash would leave them.
fn copy(directory: &Path) -> std::io::Result<TempDir> {
    let copy = TempDir::new()?;
    for file in fs::read_dir(directory)? {
        let file = file?;
        fs::copy(file.path(), copy.path().join(file.file_name()))?;
    }
    Ok(copy)
}
