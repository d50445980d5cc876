use super::saturation::{Metrics, assess};
use super::summary::{Question, summarise};
use super::{Capacity, consumers, outage, worst};
use crate::api::{Explanation, Period, Resource};
use crate::{seconds, timestamp};
use peermon_api::{JournalEvent, ProcessView, ProcessesResponse, UserView};
use peermon_timeseries::Bucket;

const NOW: i64 = 1_800_000_000;
const GIB: f64 = (1 << 30) as f64;
const CAPACITY: Capacity = Capacity {
    cpus: Some(8.0),
    memory: Some(100.0 * GIB),
    network: Some(125e6),
};

/// A metric's name and its value at a number of seconds before [`NOW`].
type Shape = (&'static str, fn(i64) -> f64);

const CPU_BUSY: Shape = ("cpu.busy", |ago| if ago <= 300 { 1.0 } else { 0.2 });
const MEMORY_FULL: Shape = ("mem.available", |ago| {
    GIB * if ago <= 600 { 3.0 } else { 60.0 }
});

fn explain(shapes: &[Shape]) -> Explanation {
    let metrics = shapes.iter().map(|(name, value)| {
        let points = (0..1440).rev().map(|i| (NOW - 5 * i, value(5 * i)));
        (name.to_string(), points.collect())
    });
    Explanation {
        node: "n1".into(),
        time: timestamp(NOW),
        resources: assess(&metrics.collect(), CAPACITY, NOW),
        ..Explanation::default()
    }
}

/// Builds a list from commands and amounts, which count both as CPUs and as GiB.
fn list(processes: &[(&str, f64)]) -> ProcessesResponse {
    let processes = processes.iter().zip(100..);
    let processes = processes.map(|(&(command, amount), pid)| ProcessView {
        pid,
        command: Some(command.into()),
        user: Some("ada".into()),
        cpus: Some(amount),
        mem: (amount * GIB) as u64,
        ..ProcessView::default()
    });
    ProcessesResponse {
        processes: processes.collect(),
        ..ProcessesResponse::default()
    }
}

fn summary(found: &Explanation, at: i64) -> Vec<String> {
    let question = Question {
        is_quiet_period: false,
        at: timestamp(at),
        is_now: true,
        capacity: CAPACITY,
        outage: None,
    };
    summarise(found, &question)
}

#[test]
fn saturation_needs_sustained_recent_load() {
    fn check(is_busy: fn(i64) -> bool, expected: Option<(i64, Option<i64>)>) {
        let points = (0..720).rev().map(|i| (NOW - 5 * i, is_busy(5 * i).into()));
        let metrics = Metrics::from([("cpu.busy".into(), points.collect())]);
        let period = assess(&metrics, CAPACITY, NOW)[0].saturated;
        let ago = |time| NOW - seconds(time);
        assert_eq!(period.map(|p| (ago(p.since), p.until.map(ago))), expected);
    }

    check(|_| false, None);
    check(|ago| ago <= 300, Some((300, None)));
    // A spike, regular spikes, and a dip.
    check(|ago| ago == 0, None);
    check(|ago| ago % 20 == 0, None);
    check(|ago| ago <= 300 && ago != 100, Some((300, None)));
    // A later spike does not hide a saturation that has ended.
    check(
        |ago| ago == 0 || (200..=400).contains(&ago),
        Some((400, Some(200))),
    );
    check(|ago| ago > 1000, None);
}

#[test]
fn old_data_and_unknown_capacities_are_not_assessed() {
    let metrics = Metrics::from([
        ("cpu.busy".into(), vec![(NOW - 600, 1.0)]),
        ("mem.available".into(), vec![(NOW, 0.0)]),
    ]);
    assert!(assess(&metrics, Capacity::default(), NOW).is_empty());
}

#[test]
fn new_memory_shortage_ranks_first_and_then_the_latest_change() {
    let found = explain(&[
        ("gpu.busy", |_| 1.0),
        ("disk.busy", |_| 0.1),
        ("net.tx.rate", |ago| if ago < 60 { 120e6 } else { 0.0 }),
        CPU_BUSY,
        MEMORY_FULL,
    ]);
    let order: Vec<_> = found.resources.iter().map(|r| r.resource).collect();
    use Resource::{Cpu, Disk, Gpu, Memory, Network};
    assert_eq!(order, [Memory, Network, Cpu, Gpu, Disk]);
}

#[test]
fn growing_program_outranks_a_larger_steady_one() {
    let mut found = explain(&[MEMORY_FULL, CPU_BUSY]);
    let during = list(&[("postgres", 50.0), ("train", 45.0)]);
    let before = list(&[("postgres", 50.0), ("train", 2.0)]);
    consumers::attribute(&mut found.resources[0], &during, Some(&before));
    let during = list(&[("java", 2.0), ("cc1", 1.5), ("cc1", 1.5)]);
    consumers::attribute(&mut found.resources[1], &during, None);

    assert_eq!(
        summary(&found, NOW),
        [
            "n1 is short of memory, starting 10 min ago: memory usage 97%, usually 40%.",
            "The likely cause is train (PID 101, user ada), using 45.0 GiB, up from 2.0 GiB.",
            "In addition, it has saturated CPUs (cc1).",
        ]
    );
}

#[test]
fn small_programs_are_not_blamed() {
    let mut found = explain(&[CPU_BUSY]);
    assert!(summary(&found, NOW)[1].starts_with("No processes are recorded"));

    let mut during = list(&[("sshd", 0.1)]);
    consumers::attribute(&mut found.resources[0], &during, None);
    assert!(summary(&found, NOW)[1].starts_with("No recorded process accounts"));

    during.users.push(UserView {
        user: "ci".into(),
        cpus: 7.0,
        ..UserView::default()
    });
    consumers::attribute(&mut found.resources[0], &during, None);
    assert!(summary(&found, NOW)[1].contains("the processes of ci add up to 7"));
}

#[test]
fn finding_nothing_is_stated() {
    let quiet = summary(&explain(&[("cpu.busy", |_| 0.1)]), NOW);
    assert!(quiet[0].starts_with("Found no cause"), "{quiet:?}");
    assert!(summary(&explain(&[]), NOW)[0].starts_with("No metrics of n1"));
}

#[test]
fn alert_about_the_outage_is_not_its_last_warning() {
    let mut found = explain(&[MEMORY_FULL]);
    found.outage = Some(Period {
        since: timestamp(NOW),
        until: None,
    });
    for (time, message) in [(NOW - 60, "memory is low"), (NOW + 20, "n1 is down")] {
        found.events.push(JournalEvent {
            time: timestamp(time),
            kind: "alert.firing".into(),
            node: "n1".into(),
            message: message.into(),
            data: serde_json::Value::Null,
        });
    }
    let text = summary(&found, NOW + 300).join(" ");
    assert!(text.contains("6 min ago: memory is low."), "{text}");
}

#[test]
fn crash_is_told_apart_from_a_shutdown() {
    for (kind, expected) in [
        ("member.down", "5 min ago without shutting down"),
        ("member.left", "5 min ago, when its daemon was shut down"),
    ] {
        let mut found = explain(&[MEMORY_FULL]);
        found.outage = Some(Period {
            since: found.time,
            until: None,
        });
        found.events.push(JournalEvent {
            time: timestamp(NOW + 5),
            kind: kind.into(),
            node: "n1".into(),
            message: String::new(),
            data: serde_json::Value::Null,
        });
        let lines = summary(&found, NOW + 300);
        assert!(lines[0].contains(expected), "{lines:?}");
        assert!(lines[1].contains("was short of memory in its last 10 min"));
    }
}

#[test]
fn outages_are_gaps_between_heartbeats() {
    let heartbeats = [(0, 59), (60, 100), (400, 459)].map(|(first, last)| Bucket {
        min: first as f64,
        ..Bucket::sample(last, last as f64)
    });
    for (at, expected) in [
        (30, None),
        (200, Some((100, Some(400)))),
        (465, Some((100, Some(400)))),
        (600, Some((459, None))),
    ] {
        let found = outage::latest(&heartbeats, at);
        let found = found.map(|p| (seconds(p.since), p.until.map(seconds)));
        assert_eq!(found, expected, "at {at}");
    }
}

#[test]
fn period_is_examined_at_its_worst_moment() {
    const DISK_PLATEAU: Shape = ("disk.busy", |ago| {
        if (4000..=6400).contains(&ago) {
            0.96
        } else {
            0.04
        }
    });
    const CPU_SPIKE: Shape = ("cpu.busy", |ago| {
        if (1000..=1060).contains(&ago) {
            1.0
        } else {
            0.2
        }
    });
    const ALWAYS_FULL: Shape = ("fs.used.max", |_| 0.97);
    const NO_STOP: (i64, i64) = (0, 0);
    let shapes: [(&[Shape], _, _); 7] = [
        (&[("cpu.busy", |_| 0.2)], NO_STOP, None),
        (&[DISK_PLATEAU, CPU_SPIKE, ALWAYS_FULL], NO_STOP, Some(5200)),
        (&[ALWAYS_FULL], NO_STOP, Some(0)),
        (&[DISK_PLATEAU, MEMORY_FULL], NO_STOP, Some(0)),
        (&[DISK_PLATEAU], (2000, 1500), Some(5200)),
        (&[DISK_PLATEAU, CPU_SPIKE], (1000, 500), Some(985)),
        (&[DISK_PLATEAU], (2000, -1), Some(0)),
    ];
    for (index, (shapes, (stopped, returned), expected)) in shapes.into_iter().enumerate() {
        let ages = (0..1440).rev().map(|step| 5 * step);
        let running = ages.filter(|ago| *ago >= stopped || *ago <= returned);
        let points =
            |value: fn(i64) -> f64| running.clone().map(|ago| (NOW - ago, value(ago))).collect();
        let metrics = Metrics::from_iter(
            shapes
                .iter()
                .map(|(name, value)| (name.to_string(), points(*value))),
        );
        let beat = |ago| Bucket::sample((NOW - ago) * 1000, (NOW - ago) as f64);
        let heartbeats = Vec::from_iter(running.clone().map(beat));

        let moment = worst::moment(&metrics, &heartbeats, CAPACITY, &(NOW - 7200..NOW), 5);
        assert_eq!(moment.map(|time| NOW - time), expected, "case {index}");
    }
}
