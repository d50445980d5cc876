//! Gives one demo node an invented past day: a backup, a memory leak that ends in a crash, and the
//! job that its trace continues. Its programs and events have `sample` in their names.

use crate::Failure;
use peermon_api::hardware::KERNEL_WARNING;
use peermon_api::{JournalEvent, ProcessView, ProcessesResponse, UserView};
use peermon_model::{Kind, Point, Series, SeriesId, SeriesKey, Timestamp, Unit, names};
use peermon_storage::{Limits, ProcessList, Store};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// The node that has sample history.
pub(super) const NODE: &str = "replay-busy-compute";
/// The node was down this many hours before the demo started.
pub(super) const CRASH_HOURS: i64 = 3;

const HOUR: i64 = 3600;
const GIB: f64 = (1 << 30) as f64;
/// The facts of the node's trace.
const CPUS: f64 = 24.0;
const MEMORY: f64 = 64.0 * GIB;

// Periods in seconds before the demo started.
const BACKUP: Range<i64> = 8 * HOUR - 1800..8 * HOUR + 600;
/// `--at 3h` stays within the outage for the first 40 minutes of the demo.
const OUTAGE: Range<i64> = CRASH_HOURS * HOUR - 2400..CRASH_HOURS * HOUR + 120;
const LEAK: Range<i64> = OUTAGE.end..OUTAGE.end + HOUR;
const JOB: Range<i64> = 0..1500;

/// Creates the store in `directory`, before the node's daemon starts.
pub(super) fn write(directory: &Path) -> Result<(), Failure> {
    write_day(directory, peermon_runtime::now().as_seconds() as i64)
        .map_err(|e| Failure::new(format!("the demo cannot write sample history: {e}")))
}

fn write_day(directory: &Path, now: i64) -> Result<(), peermon_storage::Error> {
    let time = |ago: i64| Timestamp((now - ago) * 1_000_000);
    let heartbeat = series("peermon_history_heartbeat_seconds", Unit::None);
    let metrics = ["cpu.busy", "load.1", "mem.available", "disk.busy"].map(|name| {
        let metric = names::resolve_alias(name).expect("a built-in vital");
        series(&metric.name, metric.unit)
    });

    let mut store = Store::open(directory, Limits::default())?;
    let mut points = Vec::new();
    for ago in (1..24 * HOUR).rev().filter(|ago| !OUTAGE.contains(ago)) {
        let point = |series, value| Point {
            series: Arc::clone(series),
            time: time(ago),
            value,
        };
        points.push(point(&heartbeat, (now - ago) as f64));
        if ago % 10 == 0 {
            let list = processes(ago);
            points.extend(metrics.iter().zip(totals(&list)).map(|(s, v)| point(s, v)));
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
        data: serde_json::Value::Null,
    };
    store.append_events(vec![warning]);
    let jobs = super::workloads::ended_jobs(NODE, time(LEAK.start));
    store.append_events(jobs);
    store.save(now)
}

fn series(metric: &str, unit: Unit) -> Arc<Series> {
    Arc::new(Series {
        id: SeriesId(0),
        key: SeriesKey::new(NODE, metric),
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

/// Returns the CPU usage, load, available memory and disk busy time that the processes cause.
fn totals(list: &ProcessesResponse) -> [f64; 4] {
    let sum = |field: fn(&UserView) -> f64| list.users.iter().map(field).sum::<f64>();
    let cpus = sum(|user| user.cpus);
    [
        cpus / CPUS,
        cpus,
        MEMORY - sum(|user| user.mem as f64),
        sum(UserView::disk_rate) / 200e6,
    ]
}
