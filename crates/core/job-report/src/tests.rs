use super::*;
use peermon_model::Principal;
use peermon_model::{Instant, Kind, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use std::sync::Arc;

const GIB: f64 = (1 << 30) as f64;
/// The Unix time at which the tests start.
const EPOCH: f64 = 1_800_000_000.0;

fn time(second: u64) -> Timestamp {
    Timestamp::from_seconds(EPOCH + second as f64)
}

fn series(id: &str, user: &str, metric: &str, producer: Principal) -> Arc<Series> {
    let key = SeriesKey::new("n1", format!("peermon_workload_{metric}"));
    let key = key.with_label("kind", "job").with_label("id", id);
    Arc::new(Series {
        id: SeriesId(0),
        key: key.with_label("user", user),
        unit: Unit::None,
        kind: Kind::Gauge,
        has_own_time: false,
        producer: Some(producer),
    })
}

/// Returns a sample of job 7, which started at the second `start`.
fn sample(user: &str, start: u64, second: u64, cpu_seconds: f64) -> Vec<Point> {
    let values = [
        ("cpu_seconds_total", cpu_seconds),
        ("start_time_seconds", time(start).as_seconds()),
        ("memory_bytes", second as f64),
    ];
    let point = |(metric, value)| Point {
        series: series("7", user, metric, Principal::Host),
        time: time(second),
        value,
    };
    values.map(point).into()
}

fn end(user: &str) -> Vec<Point> {
    let series = series("7", user, "cpu_seconds_total", Principal::Host);
    vec![Point::end(series, time(0))]
}

fn feed(tracker: &mut Tracker, second: u64, points: &[Point]) -> Vec<Summary> {
    tracker.handle_batch(Instant::from_millis(second * 1000), points)
}

/// Returns a finished job of 100 s that used `cpus` of 16 CPUs, and 6 of 8 GiB.
fn summary(cpus: f64) -> Summary {
    Summary {
        id: "7".into(),
        user: "ada".into(),
        state: JobState::Finished,
        start: time(0),
        end: time(100),
        cpu_seconds: cpus * 100.0,
        cpu_limit: Some(16.0),
        memory_peak: Some(6.0 * GIB),
        memory_limit: Some(8.0 * GIB),
        marks: vec![(100.0, cpus * 100.0, Some(GIB)).into()],
        ..Summary::default()
    }
}

fn edited(cpus: f64, edit: impl FnOnce(&mut Summary)) -> Summary {
    let mut summary = summary(cpus);
    edit(&mut summary);
    summary
}

fn report(summaries: impl IntoIterator<Item = (&'static str, Summary)>) -> JobReport {
    let summaries = summaries.into_iter().map(|(node, summary)| NodeSummary {
        node: node.into(),
        summary,
    });
    let records = Records {
        summaries: summaries.collect(),
        launches: Vec::new(),
    };
    JobReport::new(records).expect("a report")
}

#[test]
fn long_job_has_few_checkpoints_and_a_short_timeline() {
    let mut tracker = Tracker::default();
    let mut stored = Vec::new();
    for second in (10..=86_400).step_by(10) {
        // One CPU in the first half, and then three.
        let cpu_seconds = (second + 2 * u64::saturating_sub(second, 43_200)) as f64;
        let points = sample("ada", 0, second, cpu_seconds);
        stored.extend(feed(&mut tracker, second, &points));
    }
    assert!((10..16).contains(&stored.len()), "{}", stored.len());
    stored.extend(feed(&mut tracker, 86_401, &end("ada")));
    assert!(stored.iter().all(Summary::is_valid));
    assert_eq!(tracker.running().count(), 0);

    let job = report(stored.into_iter().map(|summary| ("n1", summary)));
    assert_eq!(job.state, JobState::Finished);
    assert_eq!(job.usage.cpu_seconds, Some(172_800.0));
    assert_eq!(job.usage.memory_peak, Some(86_400.0));
    let cpus: Vec<_> = job
        .timeline
        .cpus
        .iter()
        .map(|cpus| format_cpus(cpus.expect("no gap")))
        .collect();
    assert!(cpus[..21].iter().all(|cpus| cpus == "1"), "{cpus:?}");
    assert!(cpus[27..].iter().all(|cpus| cpus == "3"), "{cpus:?}");
}

#[test]
fn owner_that_appears_later_does_not_split_the_job() {
    let mut tracker = Tracker::default();
    assert_eq!(feed(&mut tracker, 1, &sample("", 0, 1, 1.0)), []);
    let batch = [sample("ada", 0, 2, 2.0), end("")].concat();
    assert_eq!(feed(&mut tracker, 2, &batch), []);
    let ended = feed(&mut tracker, 3, &end("ada"));
    assert_eq!((&*ended[0].user, ended[0].marks.len()), ("ada", 2));
}

#[test]
fn steps_on_one_node_are_added() {
    let mut tracker = Tracker::default();
    feed(&mut tracker, 10, &sample("ada", 0, 10, 10.0));
    let mut stored = feed(&mut tracker, 20, &sample("ada", 15, 20, 5.0));
    // The end of the second step is missed.
    stored.extend(feed(&mut tracker, 1000, &[]));

    let mut ledger = Ledger::default();
    stored.iter().rev().for_each(|summary| ledger.add(summary));
    let totals = &ledger.rank(JobOrder::Recent, 10).jobs[0];
    assert_eq!((totals.cpu_seconds, totals.nodes), (Some(15.0), 1));

    let job = report(stored.into_iter().map(|summary| ("n1", summary)));
    assert_eq!(job.usage.cpu_seconds, Some(15.0));
    assert_eq!(job.usage.cpus, Some(1.0));
    assert_eq!(job.timeline.cpus[12], None);
}

#[test]
fn job_whose_series_expire_is_lost() {
    let mut tracker = Tracker::default();
    feed(&mut tracker, 1, &sample("ada", 0, 1, 1.0));
    assert_eq!(feed(&mut tracker, 35, &end("ada"))[0].state, JobState::Lost);
}

#[test]
fn pushed_series_are_not_jobs() {
    let mut tracker = Tracker::default();
    let point = Point {
        series: series("7", "ada", "cpu_seconds_total", "ada".into()),
        time: time(1),
        value: 1.0,
    };
    feed(&mut tracker, 1, &[point]);
    assert_eq!(tracker.running().count(), 0);
}

#[test]
fn timeline_survives_a_restart_of_the_daemon() {
    let before = edited(1.0, |summary| {
        summary.state = JobState::Lost;
        summary.end = time(50);
        summary.marks = vec![(50.0, 100.0, None).into()];
    });
    let job = report([("n1", before), ("n1", summary(1.0))]);
    assert_eq!(job.state, JobState::Finished);
    assert_eq!(job.usage.cpu_seconds, Some(100.0));
    let cpus = |index: usize| job.timeline.cpus[index].map(f64::round);
    assert_eq!([cpus(0), cpus(47)], [Some(2.0), Some(0.0)]);
}

#[test]
fn advice_names_the_problem_and_the_remedy() {
    let check = |summaries: &[Summary], expected: &str| {
        let job = report(["n1", "n2"].into_iter().zip(summaries.iter().cloned()));
        assert_eq!(job.advice, expected);
    };
    check(&[summary(15.0)], "The job's request fits its usage.");
    check(
        &[summary(0.5), summary(0.5)],
        "The job used 1 of 32 CPUs; ask for fewer.",
    );
    check(
        &[summary(24.0)],
        "The job used 24 of 16 CPUs; ask for more, or start fewer threads.",
    );
    check(
        &[edited(0.04, |s| s.cpu_limit = Some(1.0))],
        "The job used 0.04 of 1 CPU; check what it waits for.",
    );
    check(
        &[edited(4.0, |s| {
            s.marks.insert(0, (25.0, 375.0, None).into());
        })],
        "The job used 4 of 16 CPUs, and 15 at its peak; ask for fewer, or run its serial phases as \
         a separate job.",
    );
    check(
        &[summary(16.0), summary(8.0)],
        "Its CPU usage is uneven, 16 of 16 on n1 and 8 of 16 on n2; spread the work, or use fewer \
         nodes.",
    );
    check(
        &[summary(16.0), edited(4.0, |s| s.cpu_limit = Some(4.0))],
        "The job's request fits its usage.",
    );
    check(
        &[edited(16.0, |s| s.memory_peak = Some(GIB))],
        "It used at most 1.0 GiB of 8.0 GiB of memory; ask for less.",
    );
    check(
        &[summary(16.0), edited(16.0, |s| s.oom_kills = Some(1.0))],
        "The job ran out of memory on n2, and 1 process was killed; ask for more.",
    );
    check(
        &[summary(16.0), edited(16.0, |s| s.state = JobState::Lost)],
        "The job was still running when n2 stopped reporting it, so its totals are too low.",
    );
}

#[test]
fn jobs_that_share_an_id_are_kept_apart() {
    let later = |summary: &mut Summary| {
        summary.start = time(500_000);
        summary.end = time(500_100);
    };
    let job = report([("n1", summary(1.0)), ("n1", edited(2.0, later))]);
    assert_eq!((job.usage.cpus, job.others.len()), (Some(2.0), 1));

    let original = edited(1.0, |s| s.id = "run-0123abcd".into());
    let copy = Summary {
        user: "eve".into(),
        start: time(1),
        ..original.clone()
    };
    let job = report([("n2", copy), ("n1", original)]);
    assert_eq!((&*job.user, job.nodes.len()), ("ada", 1));
    assert_eq!(job.others[0].user, "eve");
}

#[test]
fn ranking_adds_nodes_and_counts_checkpoints_once() {
    let other = edited(2.0, |summary| {
        summary.id = "8".into();
        summary.user = "bob".into();
    });
    let checkpoint = edited(1.0, |summary| summary.end = time(30));
    let nodes = [vec![summary(8.0), checkpoint, other], vec![summary(8.0)]];

    let mut total = Ranking::default();
    for summaries in nodes {
        let mut ledger = Ledger::default();
        summaries.iter().for_each(|summary| ledger.add(summary));
        total.merge(ledger.rank(JobOrder::Unused, 9), JobOrder::Unused, 9);
    }
    let jobs = total.jobs.iter();
    let jobs: Vec<_> = jobs
        .map(|j| (&*j.id, j.nodes, j.unused_cpu_seconds))
        .collect();
    assert_eq!(jobs, [("7", 2, Some(1600.0)), ("8", 1, Some(1400.0))]);
    let ada = UserAllocation {
        user: "ada".into(),
        allocated_cpu_seconds: 3200.0,
        unused_cpu_seconds: 1600.0,
        unused_memory_byte_seconds: 400.0 * GIB,
    };
    assert_eq!(total.users[0], ada);
}

#[test]
fn impossible_summaries_are_invalid() {
    assert!(summary(1.0).is_valid());
    assert!(!summary(-1.0).is_valid());
    assert!(!edited(1.0, |s| s.start = time(101)).is_valid());
    assert!(!edited(1.0, |s| s.marks = s.marks.repeat(33)).is_valid());
    assert!(!edited(1.0, |s| s.user = "x".repeat(300)).is_valid());
}

/// Returns a reading of a GPU. Job 7 of ada is the holder, if the metric has one.
fn gpu_point(gpu: &str, metric: &str, value: f64) -> Point {
    let template = series("7", "ada", "", Principal::Host);
    let key = SeriesKey::new("n1", format!("peermon_gpu_{metric}")).with_label("gpu", gpu);
    let key = key.with_label("kind", "job").with_label("id", "7");
    let series = Series {
        key: key.with_label("user", "ada"),
        ..Arc::into_inner(template).expect("one owner")
    };
    Point {
        series: Arc::new(series),
        time: time(0),
        value,
    }
}

#[test]
fn gpu_usage_is_weighted_by_time_and_survives_a_restart() {
    let run = |seconds: std::ops::RangeInclusive<u64>, busy: f64| {
        let readings = [
            gpu_point("0", "holder_procs", 1.0),
            gpu_point("0", "device_busy_ratio", busy),
            gpu_point("0", "device_mem_used_bytes", 12.0 * GIB),
            gpu_point("0", "device_mem_total_bytes", 80.0 * GIB),
            gpu_point("1", "holder_procs", 0.0),
            gpu_point("1", "device_busy_ratio", 0.0),
            gpu_point("2", "device_busy_ratio", 1.0),
        ];
        let mut tracker = Tracker::default();
        feed(&mut tracker, *seconds.start(), &readings);
        let mut summaries = Vec::new();
        for second in seconds {
            let points = sample("ada", 0, second, second as f64);
            summaries.extend(feed(&mut tracker, second, &points));
        }
        summaries.extend(tracker.running().cloned());
        summaries
    };

    let summaries = [run(0..=75, 0.5), run(80..=105, 0.25)].concat();
    assert!(summaries.iter().all(Summary::is_valid));
    let job = report(summaries.into_iter().map(|summary| ("n1", summary)));
    let usage = Vec::from_iter(job.gpu_usage.iter().map(|gpu| (gpu.index, gpu.busy)));
    assert_eq!(usage, [(0, Some(0.4375)), (1, Some(0.0))]);
    for part in [
        "left 1 of 2 GPUs idle, such as GPU 1 of n1",
        "GPU was busy 44 % of the time",
        "12.0 GiB of 80.0 GiB of GPU memory",
    ] {
        assert!(job.advice.contains(part), "{}", job.advice);
    }
}

/// Returns the report of job 7, during whose hour its GPU had these readings.
fn report_with_gpu(readings: &[Point]) -> JobReport {
    let mut tracker = Tracker::default();
    feed(&mut tracker, 0, readings);
    for second in (0..=3600).step_by(10) {
        feed(
            &mut tracker,
            second,
            &sample("ada", 0, second, second as f64),
        );
    }
    report(tracker.running().map(|summary| ("n1", summary.clone())))
}

#[test]
fn spinning_job_is_told_that_it_barely_uses_its_gpu() {
    let job = report_with_gpu(&[
        gpu_point("0", "holder_procs", 1.0),
        gpu_point("0", "device_busy_ratio", 1.0),
        gpu_point("0", "sm_active_ratio", 0.01),
        gpu_point("0", "tensor_active_ratio", 0.0),
        gpu_point("0", "power_watts", 150.0),
    ]);
    assert!(
        job.advice
            .contains("used only 1.0 % of the multiprocessors"),
        "{}",
        job.advice
    );
    let entries = job.usage_entries();
    assert!(
        entries.contains(&("GPU energy", "0.15 kWh".into())),
        "{entries:?}"
    );
}

#[test]
fn job_on_a_shared_gpu_is_charged_only_its_own_use() {
    let mut other = gpu_point("0", "holder_procs", 1.0);
    let series = Arc::get_mut(&mut other.series).expect("one owner");
    series.key = series.key.clone().with_label("id", "8");
    let mut readings = vec![
        other,
        gpu_point("0", "holder_procs", 1.0),
        gpu_point("0", "device_busy_ratio", 1.0),
        gpu_point("0", "device_mem_used_bytes", 70.0 * GIB),
        gpu_point("0", "sm_active_ratio", 0.9),
        gpu_point("0", "power_watts", 600.0),
    ];
    let usage = |readings: &[Point]| {
        let gpu = report_with_gpu(readings).gpu_usage.remove(0);
        (
            gpu.busy,
            gpu.sm_active,
            gpu.memory_peak,
            gpu.energy,
            gpu.shared,
        )
    };
    let energy = Some(300.0 * 3600.0);
    assert_eq!(usage(&readings), (None, None, None, energy, true));

    readings.push(gpu_point("0", "holder_mem_bytes", 5.0 * GIB));
    readings.push(gpu_point("0", "holder_busy_ratio", 0.25));
    assert_eq!(
        usage(&readings),
        (Some(0.25), None, Some(5.0 * GIB), energy, true)
    );
}

#[test]
fn each_node_has_its_own_state_and_output_file() {
    let mut launches = Launches::default();
    let mut summaries = Vec::new();
    for (node, status) in [("n1", 0), ("n2", 3)] {
        let mut launch = Launch {
            user: "ada".into(),
            node_count: 2,
            reported: 1,
            output: format!("/work/log.{node}"),
            ..Launch::default()
        };
        launch.finish(time(100), JobOutcome::exited(status));
        launches.add(node, &launch);
        summaries.push(NodeSummary {
            node: node.into(),
            summary: summary(1.0),
        });
    }
    let launches = launches.merged();
    let job = JobReport::new(Records {
        summaries,
        launches,
    })
    .expect("a report");

    let states = Vec::from_iter(job.nodes.iter().map(|node| node.state));
    assert_eq!(states, [JobState::Finished, JobState::Failed]);
    let parts = job.launch.expect("a record").parts;
    let files = Vec::from_iter(parts.iter().map(|part| &*part.output));
    assert_eq!(files, ["/work/log.n2", "/work/log.n1"]);
}

#[test]
fn final_usage_has_what_the_samples_missed() {
    let usage = FinalUsage {
        memory_peak: Some(8 << 30),
        oom_kills: Some(1),
        read: 5,
        written: 7,
    };
    let mut launch = Launch {
        user: "ada".into(),
        node_count: 1,
        reported: 1,
        ..Launch::default()
    };
    launch.finish(time(100), JobOutcome::exited(137).with_usage(usage));
    let mut launches = Launches::default();
    launches.add("n1", &launch);
    let launches = launches.merged();

    let sampled = NodeSummary {
        node: "n1".into(),
        summary: summary(1.0),
    };
    for summaries in [vec![sampled], Vec::new()] {
        let launches = launches.clone();
        let job = JobReport::new(Records {
            summaries,
            launches,
        })
        .expect("a report");
        let found = (
            job.usage.memory_peak,
            job.usage.oom_kills,
            job.usage.written,
        );
        assert_eq!(found, (Some(8.0 * GIB), Some(1.0), Some(7.0)));
        assert!(job.advice.contains("memory"), "{}", job.advice);
    }
}
