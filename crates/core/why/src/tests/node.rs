use super::{Cluster, DISK_RATE, NOW, Program, ago, beside_bystanders, event, finish, program};
use crate::api::{Explanation, Period, Resource};
use crate::node::{Moment, examine};
use crate::search::search;
use crate::summary::{Question, summarise};
use crate::{Times, outage, seconds, timestamp};
use peermon_model::WorkloadKind;
use proptest::prelude::*;

const DAY: i64 = 86_400;

fn explain(cluster: &Cluster, moment: &Moment) -> Explanation {
    Explanation {
        node: "n1".into(),
        time: timestamp(moment.time),
        resources: finish(examine(cluster, "n1", moment)),
        ..Explanation::default()
    }
}

fn summary(found: &Explanation, at: i64) -> Vec<String> {
    let question = Question {
        at: timestamp(at),
        is_now: true,
        ..Question::default()
    };
    summarise(found, &question)
}

fn why_now(cluster: &Cluster) -> Vec<String> {
    summary(&explain(cluster, &Moment::at(NOW)), NOW)
}

fn why_during(cluster: &Cluster, period: Times) -> String {
    let found = finish(search(cluster, "n1", period));
    let question = Question {
        at: timestamp(found.moment.time),
        quiet: found.quiet,
        ..Question::default()
    };
    summarise(&explain(cluster, &found.moment), &question).join(" ")
}

fn cpu_hog(command: &'static str, times: Times) -> Program {
    Program {
        cpus: 16.0,
        ..program(command, times)
    }
}

fn memory_hog(times: Times) -> Program {
    Program {
        gib: 49.0,
        ..program("train", times)
    }
}

#[test]
fn saturation_needs_sustained_recent_load() {
    #[track_caller]
    fn check(busy: impl IntoIterator<Item = Times>, expected: Option<(i64, Option<i64>)>) {
        let cluster = Cluster::new(busy.into_iter().map(|times| cpu_hog("hog", times)));
        let resources = explain(&cluster, &Moment::at(NOW)).resources;
        let period = resources.iter().find_map(|report| report.saturated);
        let ago = |time| NOW - seconds(time);
        assert_eq!(period.map(|p| (ago(p.since), p.until.map(ago))), expected);
    }

    check([], None);
    check([ago(305, 0)], Some((300, None)));
    // A spike, regular spikes, and a dip.
    check([ago(5, 0)], None);
    check((0..30).map(|index| ago(20 * index + 5, 20 * index)), None);
    check([ago(305, 105), ago(100, 0)], Some((300, None)));
    // A later spike does not hide a saturation that has ended.
    check([ago(405, 200), ago(5, 0)], Some((400, Some(200))));
    check([ago(3000, 1005)], None);
}

#[test]
fn growing_program_is_named_beside_a_larger_steady_one() {
    let cluster = beside_bystanders([
        memory_hog(ago(605, 0)),
        cpu_hog("cc1", ago(305, 0)),
        Program {
            gib: 2.0,
            ..program("train", ago(7200, 605))
        },
    ]);
    assert_eq!(
        why_now(&cluster),
        [
            "n1 is short of memory, starting 10 min ago: memory usage 97%, usually 50%.",
            "The likely cause is train (PID 100, user ada), using 49.0 GiB, up from 2.0 GiB.",
            "In addition, it has saturated CPUs (cc1).",
        ]
    );
}

#[test]
fn nobody_is_named_whose_usage_does_not_account_for_it() {
    let many = ["a", "b", "c", "d", "e", "f"].map(|name| Program {
        user: name,
        cpus: 1.0,
        ..program(name, ago(300, 0))
    });
    let of_one_user = many.clone().map(|one| Program { user: "ci", ..one });
    assert!(why_now(&beside_bystanders(many))[1].starts_with("Several programs shared it"));
    assert!(
        why_now(&beside_bystanders(of_one_user))[1].contains("the processes of ci add up to 5.6")
    );

    // The writer has no cgroup of its own, and the database is the only one whose I/O is visible.
    let hidden = Program {
        disk: DISK_RATE,
        ..program("dd", ago(300, 0))
    };
    let lines = why_now(&beside_bystanders([hidden]));
    assert!(
        lines[0].contains("saturated disk") && lines[1].starts_with("No recorded program"),
        "{lines:?}"
    );
}

#[test]
fn service_behind_a_busy_disk_is_named_without_its_processes_figures() {
    let backup = Program {
        user: "bob",
        workload: Some((WorkloadKind::Service, "backup")),
        disk: 0.9 * DISK_RATE,
        ..program("tar", ago(300, 0))
    };
    let lines = why_now(&beside_bystanders([backup]));
    assert!(
        lines[1].starts_with("The likely cause is service backup (user bob), using 90"),
        "{lines:?}"
    );
}

#[test]
fn hung_file_server_is_not_a_busy_disk() {
    let stuck = Program {
        is_waiting: true,
        ..program("train", ago(300, 0))
    };
    let cluster =
        beside_bystanders([stuck.clone(), stuck]).with("pressure.io", &[], ago(300, 0), 0.95);
    let text = why_now(&cluster).join(" ");
    assert!(
        text.starts_with("n1 waits for I/O") && !text.contains("postgres"),
        "{text}"
    );
    assert!(
        text.contains("Those who waited: train (2 processes, user ada)."),
        "{text}"
    );

    let mount = [("probe", "mount"), ("target", "/data")];
    let mut cluster = cluster.with("peermon_probe_failed", &mount, ago(300, 0), 32.0);
    cluster.outages.push(("nas", ago(300, -1)));
    let text = why_now(&cluster).join(" ");
    assert!(
        text.starts_with("n1 waits for /data") && text.contains("nas had stopped"),
        "{text}"
    );
}

#[test]
fn long_period_is_searched_by_the_minute() {
    let mut cluster = beside_bystanders([cpu_hog("sweep", ago(20 * DAY + 2400, 20 * DAY))]);
    cluster.first = NOW - 25 * DAY;
    let text = why_during(&cluster, ago(30 * DAY, 0));
    assert!(
        text.starts_with("n1 had saturated CPUs for 39 min") && text.contains("cause is sweep"),
        "{text}"
    );

    cluster.first = NOW - DAY;
    let text = why_during(&cluster, ago(36_500 * DAY, 0));
    assert!(
        text.contains("in the last 24 h of this period. Before that, its history is missing"),
        "{text}"
    );
}

#[test]
fn period_is_examined_at_its_worst_moment() {
    let disk = Program {
        disk: DISK_RATE,
        ..program("dd", ago(6405, 4000))
    };
    let spike = cpu_hog("spike", ago(1065, 1000));
    let cases = [
        (vec![], None, 0),
        (vec![disk.clone(), spike.clone()], None, 5200),
        (vec![disk.clone(), memory_hog(ago(600, 0))], None, 0),
        (vec![disk.clone()], Some(ago(2000, 1500)), 5200),
        (vec![disk.clone(), spike], Some(ago(1000, 500)), 984),
        (vec![disk], Some(ago(2000, -1)), 0),
    ];
    for (index, (programs, outage, expected)) in cases.into_iter().enumerate() {
        // What is saturated throughout explains no change.
        let mut cluster = beside_bystanders(programs).with("fs.used.max", &[], ago(7300, 0), 0.97);
        cluster.outages.extend(outage.map(|times| ("n1", times)));
        cluster.extras.retain(|_| cluster.outages.is_empty());
        let found = finish(search(&cluster, "n1", ago(7200, 0)));
        assert_eq!(NOW - found.moment.time, expected, "case {index}");
    }
}

#[test]
fn finding_nothing_is_stated() {
    let mut cluster = beside_bystanders([cpu_hog("earlier", ago(700, 610))]);
    assert!(
        why_during(&cluster, ago(600, 0))
            .starts_with("Found no cause: no resource of n1 was saturated in this period.")
    );
    cluster.outages.push(("n1", ago(7300, -1)));
    assert!(why_now(&cluster)[0].starts_with("No metrics of n1"));
}

#[test]
fn stop_is_described_by_what_came_before_it() {
    for (kind, expected) in [
        ("member.down", "5 min ago without shutting down"),
        ("member.left", "5 min ago, when its daemon was shut down"),
    ] {
        let mut found = explain(
            &beside_bystanders([memory_hog(ago(605, 0))]),
            &Moment::last(NOW),
        );
        assert_eq!(found.resources[0].resource, Resource::Memory);
        found.outage = Some(Period {
            since: found.time,
            until: None,
        });
        found.events = vec![
            event("alert.firing", "memory is low", NOW - 60),
            event(kind, "", NOW + 5),
            event("alert.firing", "n1 is down", NOW + 20),
        ];
        let lines = summary(&found, NOW + 300);
        assert!(lines[0].contains(expected), "{lines:?}");
        assert!(
            lines[1].contains("was short of memory in its last 10 min"),
            "{lines:?}"
        );
        assert!(lines[3].contains("6 min ago: memory is low."), "{lines:?}");
    }
}

#[test]
fn outages_are_gaps_between_heartbeats() {
    let heartbeats = [0..59, 60..100, 400..459];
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

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16,
        rng_seed: proptest::test_runner::RngSeed::Fixed(69),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn each_burst_is_explained_by_its_own_program(bursts in prop::array::uniform3((20..120_i64, 30..200_i64))) {
        let mut start = NOW - 1500;
        let mut programs = Vec::new();
        for ((seconds, pause), name) in bursts.into_iter().zip(["first", "second", "third"]) {
            programs.push(cpu_hog(name, start..start + seconds));
            start += seconds + pause;
        }
        let mut cluster = beside_bystanders(programs.clone());
        cluster.first = NOW - 2000;
        for Program { command, times, .. } in programs {
            let text = why_during(&cluster, times.start - 10..times.end + 25);
            prop_assert!(text.contains(&format!("cause is {command} ")), "{command}: {text}");
        }
    }
}
