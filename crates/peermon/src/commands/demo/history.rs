//! Gives each replaying node a past hour from its trace, which fills the web UI's default ranges.
//!
//! One node also has an invented day: a backup, a memory leak that ends in a crash, and the job
//! that its trace continues. Its programs and events have `sample` in their names.

use crate::Failure;
use peermon_api::hardware::KERNEL_WARNING;
use peermon_api::kernel_log;
use peermon_api::{JournalEvent, ProcessView, ProcessesResponse, UserView};
use peermon_collector::Source;
use peermon_collector::replay::Replay;
use peermon_model::{Instant, Kind, Point, Series, SeriesId, SeriesKey, Timestamp, Unit, names};
use peermon_storage::{Limits, ProcessList, Store};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// The node that has the invented day.
pub(super) const NODE: &str = "replay-busy-compute";
/// The node was down this many hours before the demo started.
pub(super) const CRASH_HOURS: i64 = 3;

const HEARTBEAT: &str = "peermon_history_heartbeat_seconds";
/// The facts that the cluster's charts combine with vitals.
const CHARTED_FACTS: [&str; 2] = ["cpu.threads", "mem.total"];

const HOUR: i64 = 3600;
/// Seconds between samples.
const STEP: i64 = 10;
const GIB: f64 = (1 << 30) as f64;
/// The facts of the node's trace.
const CPUS: f64 = 24.0;
const MEMORY: f64 = 64.0 * GIB;
const DISK_RATE: f64 = 200e6;

// Periods in seconds before the demo started.
const BACKUP: Range<i64> = 8 * HOUR - 1800..8 * HOUR + 600;
/// `--at 3h` stays within the outage for the first 40 minutes of the demo.
const OUTAGE: Range<i64> = CRASH_HOURS * HOUR - 2400..CRASH_HOURS * HOUR + 120;
const LEAK: Range<i64> = OUTAGE.end..OUTAGE.end + HOUR;
const JOB: Range<i64> = 0..1500;

/// Creates the store of `node` in `directory`, before its daemon starts.
pub(super) fn write(directory: &Path, node: &str, trace: &str) -> Result<(), Failure> {
    let failure = |e: peermon_storage::Error| {
        Failure::new(format!("the demo cannot write sample history: {e}"))
    };
    let now = peermon_runtime::now().as_seconds() as i64;
    let mut store = Store::open(directory, Limits::default()).map_err(failure)?;

    let mut hour = replayed_hour(node, trace, now);
    if node == NODE {
        let invented = append_day(&mut store, now);
        hour.retain(|point| invented.iter().all(|series| series.key != point.series.key));
    }
    store.append(&hour);
    store.save(now).map_err(failure)
}

/// Returns the hour before `now`, with one row of the trace for each [`STEP`].
///
/// It includes the GPUs and drives, for their charts and for `peermon compare`.
fn replayed_hour(node: &str, trace: &str, now: i64) -> Vec<Point> {
    let mut replay = Replay::parse(trace, &super::workloads::trace(trace)).expect("a valid trace");
    let facts = replay.facts();
    let constants = CHARTED_FACTS.map(|name| Some((aliased(node, name), facts.number(name)?)));
    let heartbeat = series(SeriesKey::new(node, HEARTBEAT), Unit::None);

    let mut points = Vec::new();
    for elapsed in 0..HOUR {
        let second = now - HOUR + elapsed;
        let mut values = vec![(Arc::clone(&heartbeat), second as f64)];
        if elapsed % STEP == 0 {
            let row = Instant::from_millis((elapsed / STEP) as u64 * 1000);
            for sample in &replay.round(row).list {
                let metric = &sample.metric;
                let is_of_device = metric.name.starts_with("peermon_gpu_")
                    || (metric.labels.contains(&"device") && metric.kind == Kind::Gauge);
                if metric.labels.is_empty() || is_of_device {
                    values.push((series(sample.key(node), metric.unit), sample.value));
                }
            }
            values.extend(constants.iter().flatten().cloned());
        }
        points.extend(values.into_iter().map(|(series, value)| Point {
            series,
            time: Timestamp::from_millis(second * 1000),
            value,
        }));
    }
    points
}

/// Appends the invented day of [`NODE`], and returns its series.
fn append_day(store: &mut Store, now: i64) -> Vec<Arc<Series>> {
    let time = |ago: i64| Timestamp((now - ago) * 1_000_000);
    let heartbeat = series(SeriesKey::new(NODE, HEARTBEAT), Unit::None);
    let metrics = [
        "cpu.busy",
        "load.1",
        "mem.available",
        "disk.busy",
        "cpu.threads",
        "mem.total",
    ]
    .map(|name| aliased(NODE, name));
    let counter = |name, unit| {
        let gauge = series(SeriesKey::new(NODE, name).with_label("device", "sda"), unit);
        Arc::new(Series {
            kind: Kind::Counter,
            ..Arc::unwrap_or_clone(gauge)
        })
    };
    let busy = counter("node_disk_io_time_seconds_total", Unit::Seconds);
    let written = counter("node_disk_written_bytes_total", Unit::Bytes);

    let mut points = Vec::new();
    let mut bytes = 0.0;
    for ago in (1..24 * HOUR).rev().filter(|ago| !OUTAGE.contains(ago)) {
        let point = |series, value| Point {
            series: Arc::clone(series),
            time: time(ago),
            value,
        };
        points.push(point(&heartbeat, (now - ago) as f64));
        if ago % STEP == 0 {
            let list = processes(ago);
            points.extend(metrics.iter().zip(totals(&list)).map(|(s, v)| point(s, v)));
            bytes += list.users.iter().map(UserView::disk_rate).sum::<f64>() * STEP as f64;
            points.extend([point(&busy, bytes / DISK_RATE), point(&written, bytes)]);
            if ago % 60 == 0 {
                store.append_processes(ProcessList::new(now - ago, &list));
            }
        }
    }
    store.append(&points);

    let events = [
        (OUTAGE.end + 240, "alert.firing", "has little memory left"),
        (OUTAGE.end - 5, "member.down", "is down"),
        (OUTAGE.start, "member.alive", "is alive again"),
    ];
    let events = events.map(|(ago, kind, text)| JournalEvent {
        time: time(ago),
        kind: kind.into(),
        node: NODE.into(),
        message: format!("{NODE} {text} (sample)"),
        data: serde_json::Value::Null,
    });
    store.append_events(events);
    let warning = JournalEvent {
        time: time(OUTAGE.end + 1),
        kind: KERNEL_WARNING.into(),
        node: NODE.into(),
        message: "sample-train: page allocation failure: order:0".into(),
        data: serde_json::json!({ kernel_log::PUBLIC: true }),
    };
    store.append_events(vec![warning]);
    let jobs = super::workloads::ended_jobs(NODE, time(LEAK.start));
    store.append_events(jobs);
    metrics.into_iter().chain([heartbeat]).collect()
}

fn aliased(node: &str, short_name: &str) -> Arc<Series> {
    let metric = names::resolve_alias(short_name).expect("a built-in short name");
    series(SeriesKey::new(node, &*metric.name), metric.unit)
}

fn series(key: SeriesKey, unit: Unit) -> Arc<Series> {
    Arc::new(Series {
        id: SeriesId(0),
        key,
        unit,
        kind: Kind::Gauge,
        has_own_time: false,
        producer: None,
    })
}

/// Returns what was running `ago` seconds before the demo started. Each user has one process.
fn processes(ago: i64) -> ProcessesResponse {
    let mut list = ProcessesResponse {
        name: NODE.into(),
        ..ProcessesResponse::default()
    };
    let mut add = |pid, command: &str, user: &str, cpus: f64, gib: f64, read: f64| {
        let mem = (gib * GIB) as u64;
        list.tracked += 1;
        list.processes.push(ProcessView {
            pid,
            command: Some(command.into()),
            user: Some(user.into()),
            cpus: Some(cpus),
            mem,
            read: Some(read),
            written: Some(0.0),
            ..ProcessView::default()
        });
        list.users.push(UserView {
            user: user.into(),
            processes: 1,
            cpus,
            mem,
            read: Some(read),
            written: Some(0.0),
        });
    };

    let wave = |period: f64| (ago as f64 / period).sin();
    let mut cpus = 5.0 + 2.5 * wave(9000.0) + 0.8 * wave(700.0);
    if JOB.contains(&ago) {
        add(5120, "sample-solver", "grace", 21.0, 12.0, 0.0);
        cpus = 3.0;
    }
    add(812, "sample-db", "db", cpus, 14.0, 8e6);
    if LEAK.contains(&ago) {
        let progress = (LEAK.end - ago) as f64 / HOUR as f64;
        add(4242, "sample-train", "ada", 4.0, 2.0 + 47.5 * progress, 0.0);
    }
    if BACKUP.contains(&ago) {
        add(3001, "sample-backup", "backup", 1.0, 0.5, 185e6);
    }
    list
}

/// Returns the CPU usage, load, available memory and disk busy time that the processes cause,
/// and then the [`CHARTED_FACTS`].
fn totals(list: &ProcessesResponse) -> [f64; 6] {
    let sum = |field: fn(&UserView) -> f64| list.users.iter().map(field).sum::<f64>();
    let cpus = sum(|user| user.cpus);
    [
        cpus / CPUS,
        cpus,
        MEMORY - sum(|user| user.mem as f64),
        sum(UserView::disk_rate) / DISK_RATE,
        CPUS,
        MEMORY,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invented_day_has_the_facts_that_charts_need() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut store = Store::open(directory.path(), Limits::default()).expect("a store");
        let day = append_day(&mut store, 48 * HOUR);
        for name in CHARTED_FACTS {
            let wanted = aliased(NODE, name);
            assert!(day.iter().any(|series| series.key == wanted.key), "{name}");
        }
    }

    #[test]
    fn every_trace_fills_the_past_hour() {
        for (trace, _) in peermon_collector::replay::BUILTIN {
            let points = replayed_hour("n1", trace, 2 * HOUR);
            for name in ["cpu.busy", "net.rx.rate", "cpu.threads", "mem.total"] {
                let wanted = aliased("n1", name);
                let found = points.iter().filter(|point| point.series.key == wanted.key);
                assert_eq!(found.count(), 360, "{name} of {trace}");
            }
        }
    }
}
