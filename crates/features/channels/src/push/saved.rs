//! Keeps the pushed series through a restart, each until its lifetime ends.

use peermon_model::{Kind, Point, Principal, Series, SeriesKey, Timestamp, Unit};
use peermon_runtime::{Bus, Context, SeriesSpec, blocking, now, write_durably};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::sleep;

const FILE: &str = "pushed.json";
/// The least time between two writes while the daemon runs. A crash can bring back a value from that long before.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// A large file is written less often, so that its mean rate stays below this.
const BYTES_PER_SECOND_MAX: u64 = 4096;

pub(super) struct Saver {
    cx: Context,
    is_changed: AtomicBool,
    changed: Notify,
    /// Locked during a write of the file.
    writing: Mutex<()>,
}

/// A series and its latest sample.
#[derive(Serialize, Deserialize)]
struct Saved {
    producer: Principal,
    key: SeriesKey,
    unit: Unit,
    kind: Kind,
    help: String,
    time: Timestamp,
    #[serde(with = "peermon_model::float")]
    value: f64,
    expires: Timestamp,
}

impl Saver {
    /// Restores the series of the previous run, and starts to save them.
    pub(super) fn start(cx: &Context) -> Arc<Saver> {
        let saver = Arc::new(Saver {
            cx: cx.clone(),
            is_changed: AtomicBool::new(false),
            changed: Notify::new(),
            writing: Mutex::default(),
        });
        if cx.is_in_safe_mode {
            return saver;
        }

        let read = std::fs::read(cx.host.state_dir().join(FILE));
        if let Err(error) = read.and_then(|bytes| restore(&cx.bus, &bytes, now()))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot read {FILE}; push its series again");
        }
        cx.supervise("pushed series", &saver, Saver::follow_changes);
        let last = Arc::clone(&saver);
        cx.on_shutdown(async move {
            last.save().await;
        });
        saver
    }

    /// Has the series saved soon.
    pub(super) fn note_change(&self) {
        if !self.is_changed.swap(true, Ordering::Relaxed) {
            self.changed.notify_one();
        }
    }

    async fn follow_changes(self: Arc<Self>) {
        loop {
            self.changed.notified().await;
            let bytes = self.save().await;
            sleep(PAUSE_MIN.max(Duration::from_secs(bytes / BYTES_PER_SECOND_MAX))).await;
        }
    }

    /// Writes the file if a series has changed, and returns the bytes that it wrote.
    async fn save(&self) -> u64 {
        let _writing = self.writing.lock().await;
        if !self.is_changed.swap(false, Ordering::Relaxed) {
            return 0;
        }
        let series = list(&self.cx.bus, now());
        let path = self.cx.host.state_dir().join(FILE);
        let write = move || -> io::Result<u64> {
            let bytes = serde_json::to_vec(&series)?;
            write_durably(&path, &bytes).map(|()| bytes.len() as u64)
        };
        let written = blocking(write).await.map_err(io::Error::other).flatten();
        written.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot write {FILE}; pushed series may end with the daemon");
            self.note_change();
            0
        })
    }
}

fn list(bus: &Bus, now: Timestamp) -> Vec<Saved> {
    let is_pushed = |series: &Series| series.producer.as_ref().is_some_and(Principal::is_client);
    let describe = |point: Point| {
        let series = &point.series;
        Some(Saved {
            producer: series.producer.clone()?,
            key: series.key.clone(),
            unit: series.unit,
            kind: series.kind,
            help: bus.help(series.id)?.into(),
            time: point.time,
            value: point.value,
            expires: now + bus.time_left(series.id)?,
        })
    };
    let points = bus.latest(is_pushed).into_iter();
    points.filter_map(describe).collect()
}

fn restore(bus: &Bus, bytes: &[u8], now: Timestamp) -> io::Result<()> {
    let all: Vec<Saved> = serde_json::from_slice(bytes)?;
    for saved in all.into_iter().filter(|saved| saved.expires > now) {
        let spec = SeriesSpec {
            key: saved.key,
            unit: saved.unit,
            kind: saved.kind,
            has_own_time: false,
            help: saved.help.into(),
            // The clock may have stepped back.
            ttl: saved.expires.since(now.max(saved.time)),
        };
        match bus.register(&saved.producer, spec) {
            Ok(series) => bus.restore(&Point {
                series,
                time: saved.time.whole_millis(),
                value: saved.value,
            }),
            Err(error) => tracing::warn!(%error, "cannot restore a pushed series"),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn frozen_file_restores_each_series_for_the_rest_of_its_lifetime() {
        let file = include_bytes!("../../../../peermon/tests/frozen/pushed-1.1.json");
        let frozen: Vec<serde_json::Value> = serde_json::from_slice(file).expect("valid");
        let newest = frozen
            .iter()
            .map(|one| one["time"].as_f64().expect("valid"));
        let pushed = Timestamp::from_seconds(newest.fold(0.0, f64::max).ceil());

        for (minutes, expected) in [(0, 3), (10, 2), (25 * 60, 0)] {
            let bus = Bus::default();
            let now = pushed + Duration::from_mins(minutes);
            restore(&bus, file, now).expect("valid");
            let restored = list(&bus, now);
            assert_eq!(restored.len(), expected);
            for series in restored {
                let json = serde_json::json!(series);
                assert!(frozen.contains(&json), "{json}");
            }
        }
    }
}
