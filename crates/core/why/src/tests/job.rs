use super::{Cluster, DISK_RATE, NOW, Program, ago, beside_bystanders, finish, program};
use crate::api::JobCauseKind::{
    self, Cpu, Crash, Disk, FileServer, Gpu, Hardware, JobItself, OutOfMemory,
};
use crate::job::{JobFacts, PartEnd, PartFacts, explain};
use crate::{Times, timestamp};
use peermon_model::WorkloadKind;

const DURING: Times = NOW - 1200..NOW - 600;
const OWN_HOLDER: [(&str, &str); 4] = [("gpu", "0"), ("kind", "job"), ("id", "7"), ("user", "ada")];

/// Returns a phase of job 7, which runs on n1 from 30 minutes ago until a minute ago.
fn phase(times: Times) -> Program {
    Program {
        workload: Some((WorkloadKind::Job, "7")),
        cpus: 2.0,
        gib: 4.0,
        ..program("train", times)
    }
}

/// Returns job 7, with `middle` as its phase [`DURING`].
fn job_with(middle: Program) -> Vec<Program> {
    vec![phase(ago(1800, 1200)), middle, phase(ago(600, 60))]
}

fn neighbour(command: &'static str) -> Program {
    Program {
        user: "bob",
        ..program(command, DURING)
    }
}

fn waiting() -> Program {
    Program {
        cpus: 0.2,
        is_waiting: true,
        ..phase(DURING)
    }
}

#[track_caller]
fn check(cluster: &Cluster, part: PartFacts, kinds: &[JobCauseKind], expected: &str) {
    let job = JobFacts {
        id: "7".into(),
        user: "ada".into(),
        start: timestamp(NOW - 1800),
        end: timestamp(NOW - 60),
        parts: vec![PartFacts {
            node: "n1".into(),
            ..part
        }],
        ..JobFacts::default()
    };
    let found = finish(explain(cluster, &job));
    let text = found.summary.join(" ");
    assert_eq!(
        Vec::from_iter(found.causes.iter().map(|cause| cause.kind)),
        kinds,
        "{text}"
    );
    assert!(text.contains(expected), "{text}");
    assert!(
        !text.contains("postgres") && !text.contains("web"),
        "{text}"
    );
}

fn with_gpu() -> PartFacts {
    PartFacts {
        gpus: vec![0],
        ..PartFacts::default()
    }
}

fn ended(end: PartEnd) -> PartFacts {
    PartFacts {
        end,
        ..PartFacts::default()
    }
}

#[test]
fn neighbour_that_took_its_cpus_is_named() {
    let hog = Program {
        cpus: 16.0,
        ..neighbour("make")
    };
    let cluster = beside_bystanders([phase(ago(1800, 60)), hog]);
    let expected = "Job 7 waited for CPUs on n1 for 10 min, and used 0.79 CPUs instead of 2.00. The likely cause is make";
    check(&cluster, PartFacts::default(), &[Cpu], expected);
}

#[test]
fn saturation_that_the_job_does_not_feel_is_no_cause() {
    let writer = Program {
        workload: Some((WorkloadKind::Service, "backup")),
        disk: DISK_RATE,
        ..neighbour("tar")
    };
    let cluster = beside_bystanders([phase(ago(1800, 60)), writer.clone()]);
    check(&cluster, PartFacts::default(), &[], "Found no cause");

    let cluster = beside_bystanders(job_with(waiting()).into_iter().chain([writer]));
    check(
        &cluster,
        PartFacts::default(),
        &[Disk],
        "The likely cause is service backup (user bob)",
    );
}

#[test]
fn job_can_be_its_own_limit() {
    let with_cpus = |cpus| {
        beside_bystanders([Program {
            cpus,
            ..phase(ago(1800, 60))
        }])
    };
    check(
        &with_cpus(64.0),
        PartFacts::default(),
        &[JobItself],
        "it saturated the CPUs on n1",
    );
    check(
        &with_cpus(1.0),
        PartFacts::default(),
        &[JobItself],
        "as a single thread does",
    );
    let cluster = with_cpus(0.5).with(
        "peermon_gpu_device_busy_ratio",
        &[("gpu", "0")],
        ago(1800, 60),
        0.97,
    );
    check(
        &cluster,
        with_gpu(),
        &[JobItself],
        "it kept its GPU busy 97% of the time",
    );
}

#[test]
fn wait_for_a_mount_is_followed_to_the_busiest_client_of_its_server() {
    let reader = Program {
        node: "n2",
        workload: Some((WorkloadKind::Job, "8")),
        nfs: 0.9 * DISK_RATE,
        is_waiting: true,
        ..neighbour("copy")
    };
    let job = job_with(Program {
        nfs: 2e6,
        ..waiting()
    });
    let cluster = beside_bystanders(job.into_iter().chain([reader]));
    let cluster = cluster.with(
        "peermon_gpu_device_busy_ratio",
        &[("gpu", "0")],
        ago(1800, 60),
        0.29,
    );
    let expected = "Job 7 waited for /data on n1 for 10 min, and its GPU was idle for 71% of that time. The disk of nas was \
        saturated. The likely cause is copy in job 8 (PID 103, user bob) on n2";
    check(&cluster, with_gpu(), &[FileServer], expected);

    let cluster = beside_bystanders(job_with(Program {
        nfs: DISK_RATE,
        ..waiting()
    }));
    check(
        &cluster,
        PartFacts::default(),
        &[JobItself],
        "The job itself moved 99",
    );
}

#[test]
fn other_process_counts_only_if_it_works_on_the_jobs_gpu() {
    let with_other = |gpu, busy| {
        let other = [("gpu", gpu), ("user", "bob")];
        beside_bystanders([phase(ago(1800, 60))])
            .with("peermon_gpu_holder_procs", &OWN_HOLDER, ago(1800, 60), 1.0)
            .with("peermon_gpu_holder_procs", &other, DURING, 1.0)
            .with("peermon_gpu_holder_busy_ratio", &other, DURING, busy)
    };
    let expected =
        "Job 7 shared GPU 0 on n1 for 10 min with a process of bob, which had 50% of its time.";
    check(&with_other("0", 0.5), with_gpu(), &[Gpu], expected);
    check(&with_other("0", 0.0), with_gpu(), &[], "Found no cause");
    check(&with_other("1", 0.5), with_gpu(), &[], "Found no cause");
}

#[test]
fn throttling_counts_only_on_the_jobs_gpu() {
    let slowed = |gpu| {
        beside_bystanders([phase(ago(1800, 60))]).with(
            "peermon_gpu_hardware_slowdown",
            &[("gpu", gpu)],
            DURING,
            1.0,
        )
    };
    check(
        &slowed("0"),
        with_gpu(),
        &[Hardware],
        "cut the clocks of job 7's GPU 0 on n1 for 10 min",
    );
    check(&slowed("1"), with_gpu(), &[], "Found no cause");
}

#[test]
fn kill_and_crash_name_who_filled_the_memory() {
    let hog = Program {
        gib: 47.0,
        times: ago(100, 60),
        ..neighbour("leak")
    };
    let calm = beside_bystanders([phase(ago(1800, 60))]);
    check(&calm, ended(PartEnd::Killed), &[], "Found no cause");

    let full = || beside_bystanders([phase(ago(1800, 60)), hog.clone()]);
    let cluster = full().with("peermon_mem_oom_kills_total", &[], ago(65, 60), 0.2);
    check(
        &cluster,
        ended(PartEnd::Killed),
        &[OutOfMemory],
        "n1 was out of memory. The likely cause is leak",
    );
    check(&cluster, PartFacts::default(), &[], "Found no cause");

    let mut cluster = full();
    cluster.outages.push(("n1", ago(60, 10)));
    let expected = "n1 stopped reporting without shutting down. It was short of memory: memory usage 99%, usually 48%. The likely cause is leak";
    check(&cluster, ended(PartEnd::Lost), &[Crash], expected);
}

#[test]
fn node_that_falls_silent_short_of_memory_has_slowed_the_job_that_survives() {
    let hog = Program {
        gib: 47.0,
        times: ago(640, 600),
        ..neighbour("leak")
    };
    let mut cluster = beside_bystanders([phase(ago(1800, 60)), hog]);
    cluster.outages.push(("n1", ago(600, 480)));
    check(
        &cluster,
        PartFacts::default(),
        &[JobCauseKind::Memory],
        "The likely cause is leak",
    );

    let mut restarted = beside_bystanders([phase(ago(1800, 60))]);
    restarted.outages.push(("n1", ago(600, 480)));
    check(&restarted, PartFacts::default(), &[], "Found no cause");
}

#[test]
fn missing_history_is_not_taken_for_calm() {
    let mut cluster = beside_bystanders([]);
    cluster.first = NOW;
    check(
        &cluster,
        PartFacts::default(),
        &[],
        "The history of n1 for that time is missing",
    );
}
