//! A job of a day on eight nodes, one of which had a busy neighbour for 40 minutes.

use super::{PROGRAM, why};
use anyhow::Result;
use peermon_api::{ProcessView, ProcessesResponse};
use peermon_job_report::{JobState, Mark, Summary};
use peermon_model::{Kind, Point, Principal, Series, SeriesId, SeriesKey, Timestamp, Unit, names};
use peermon_storage::{Limits, ProcessList, Store};
use peermon_testbed::{TestDir, contains, eventually, report};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

const DAY: i64 = 86_400;
/// The seconds of the job in which the neighbour runs.
const HOG: Range<i64> = 50_000..52_400;
/// Each is sampled every second.
const VITALS: [&str; 8] = [
    "cpu.busy",
    "pressure.cpu",
    "pressure.memory",
    "pressure.io",
    "disk.busy",
    "cpu.steal",
    "fs.used.max",
    "gpu.busy",
];
/// Series that the answer does not need, every 15 s.
const OTHERS: usize = 50;

fn series(key: SeriesKey, unit: Unit, kind: Kind) -> Arc<Series> {
    Arc::new(Series {
        id: SeriesId(0),
        key,
        unit,
        kind,
        has_own_time: false,
        producer: Some(Principal::Host),
    })
}

fn write_day(directory: &Path, node: &str, start: i64, has_hog: bool) -> Result<()> {
    let gauge = |name: &str, unit| series(SeriesKey::new(node, name), unit, Kind::Gauge);
    let alias = |name| names::resolve_alias(name).map(|metric| gauge(&metric.name, metric.unit));
    let vitals = VITALS.map(|name| alias(name).expect("a short name"));
    let threads = alias("cpu.threads").expect("a short name");
    let heartbeat = gauge("peermon_history_heartbeat_seconds", Unit::None);
    let others = Vec::from_iter((0..OTHERS).map(|n| gauge(&format!("other_{n}"), Unit::None)));
    let key = SeriesKey::new(node, &*peermon_api::workloads::CPU.name);
    let key = key
        .with_label("kind", "job")
        .with_label("id", "4700")
        .with_label("user", "ada");
    let job = series(key, Unit::Seconds, Kind::Counter);

    let mut store = Store::open(directory, Limits::default())?;
    let cpus = std::thread::available_parallelism()?.get() as f64;
    let mut cpu_seconds = 0.0;
    for second in 0..DAY {
        let time = Timestamp::from_millis((start + second) * 1000);
        let point = |series: &Arc<Series>, value| Point {
            series: Arc::clone(series),
            time,
            value,
        };
        let noise = |n: usize| ((second as usize * 7919 + n * 104_729) % 97 / 16) as f64 / 100.0;
        let is_slowed = has_hog && HOG.contains(&second);
        let (own, hog) = if is_slowed { (0.25, 0.75) } else { (0.5, 0.0) };
        cpu_seconds += own * cpus;

        let levels = [own + hog - 0.05, hog]
            .into_iter()
            .chain(std::iter::repeat(0.0));
        let vitals = vitals.iter().zip(levels).enumerate();
        let mut points =
            Vec::from_iter(vitals.map(|(n, (series, level))| point(series, level + noise(n))));
        points.push(point(&heartbeat, time.as_seconds()));
        if second % 15 == 0 {
            points.extend([point(&job, cpu_seconds), point(&threads, cpus)]);
            points.extend(
                others
                    .iter()
                    .enumerate()
                    .map(|(n, series)| point(series, noise(n))),
            );
            let programs = [(100, "train", own), (200, "hog", hog)].into_iter();
            let processes =
                programs
                    .filter(|(.., share)| *share > 0.0)
                    .map(|(pid, name, share)| ProcessView {
                        pid,
                        command: Some(name.into()),
                        user: Some("ada".into()),
                        cpus: Some(share * cpus),
                        ..ProcessView::default()
                    });
            let list = ProcessesResponse {
                processes: processes.collect(),
                ..ProcessesResponse::default()
            };
            store.append_processes(ProcessList::new(start + second, &list));
        }
        store.append(&points);
        if second % 600 == 599 {
            store.save(start + second)?;
        }
    }

    let summary = Summary {
        id: "4700".into(),
        user: "ada".into(),
        state: JobState::Finished,
        start: Timestamp::from_millis(start * 1000),
        end: Timestamp::from_millis((start + DAY) * 1000),
        cpu_seconds,
        marks: vec![Mark {
            age: DAY as f64,
            cpu_seconds,
            memory: None,
        }],
        ..Summary::default()
    };
    store.append_events(vec![peermon_jobs::summary_event(
        node,
        summary.end,
        &summary,
    )]);
    store.save(start + DAY + 1)?;
    Ok(store.sync()?)
}

#[test]
#[ignore = "release/daemons: slow"]
fn neighbour_of_40_minutes_is_found_in_a_day_on_eight_nodes() -> Result<()> {
    let binary = std::env::var_os("PEERMON").map_or(PROGRAM.into(), PathBuf::from);
    let directory = TestDir::new()?;
    let start = peermon_runtime::now().as_seconds() as i64 - DAY - 600;
    let mut daemons = Vec::new();
    for node in 0..8 {
        let name = format!("n{node}");
        write_day(
            &directory.path().join(&name).join("state/history"),
            &name,
            start,
            node == 5,
        )?;
        daemons.push(super::start(&binary, &directory, &name, daemons.first())?);
    }

    let ask = || why(&daemons[0], &["--job", "4700"]);
    eventually("the neighbour", || {
        contains(&ask()?, "on n5").and(contains(&ask()?, "cause is hog"))
    })?;
    for _ in 0..5 {
        let asked = Instant::now();
        let answer = ask()?;
        report(&format!("{:.2?} (target: 1 s): {answer}", asked.elapsed()));
    }
    Ok(())
}
