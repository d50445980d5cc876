//! Job summaries: their copies, their number, and jobs of a real Slurm.

use super::programs;
use crate::export::fixture::{daemon, isolated};
use anyhow::{Result, ensure};
use peermon_api::history::StoredEventsQuery;
use peermon_api::workloads::{CPU, CPU_LIMIT, START_TIME};
use peermon_api::{ConnectionExt, GetStatus};
use peermon_jobs::api::{GetJob, JobList, JobOrder, JobOutcome, JobState, ListJobs, UpdateJob};
use peermon_model::Point;
use peermon_model::Principal;
use peermon_runtime::testing::{Cluster, eventually};
use peermon_runtime::{Context, SeriesSpec, now};
use peermon_testbed::{Daemon, Testbed, report, skip};
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const PEERMON: &str = env!("CARGO_BIN_EXE_peermon");
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/protocols");

/// Publishes jobs that have run for 100 s and used 1 of 4 CPUs. Returns the ends of their series.
fn publish_jobs(cx: &Context, ids: Range<u32>) -> Vec<Point> {
    let producer = Principal::Host;
    let time = now().whole_millis();
    let start = time.as_seconds() - 100.0;
    let mut points = Vec::new();
    for id in ids.map(|id| id.to_string()) {
        for (metric, value) in [(&CPU, 100.0), (&CPU_LIMIT, 4.0), (&START_TIME, start)] {
            let labels = ["job", &id, "solver", "ada"];
            let spec = SeriesSpec::of(metric, &cx.host.name(), &labels, Duration::from_hours(1));
            let series = cx.bus.register(&producer, spec).expect("a series");
            points.push(Point {
                series,
                time,
                value,
            });
        }
    }
    let ends = points
        .iter()
        .map(|p| Point::end(p.series.clone(), time))
        .collect();
    cx.bus.publish(points);
    ends
}

fn get(id: &str) -> GetJob {
    GetJob {
        id: id.into(),
        ..GetJob::default()
    }
}

fn most_unused(limit: u32) -> ListJobs {
    ListJobs {
        order: JobOrder::Unused,
        limit: Some(limit),
        ..ListJobs::default()
    }
}

fn unused_seconds(list: &JobList) -> f64 {
    let users = list.users.iter();
    (users.map(|user| user.unused_cpu_seconds).sum::<f64>()).round()
}

fn cluster(nodes: usize) -> Cluster {
    Cluster::new(nodes, &[peermon_history::FEATURE, peermon_jobs::FEATURE])
}

/// Waits until the first node has a copy of `count` job events of the node `name`.
async fn await_copies(cluster: &Cluster, name: &str, count: usize) {
    let cx = cluster.node(0);
    let request = peermon_api::history::ScanEvents {
        kind: "job.finished".into(),
        from: peermon_model::Timestamp(0),
        to: now() + Duration::from_hours(1),
    };
    eventually("the copies", async || {
        let page = cx.peer_call(cx.host.id(), &request).await.ok()?;
        let copies = page.events.iter().filter(|event| event.node == name);
        (copies.count() >= count).then_some(())
    })
    .await;
}

#[tokio::test]
async fn reports_and_rankings_survive_a_node() -> Result<()> {
    let cluster = cluster(3);
    let asker = cluster.node(0);
    // Job 0 is on two nodes, each of which has more jobs than it returns.
    let ends = [(1, 0..1), (1, 1..200), (2, 0..1), (2, 200..400)]
        .map(|(node, ids)| (cluster.node(node), publish_jobs(&cluster.node(node), ids)));
    eventually("the running job", async || {
        let job = asker.call(&get("0")).await.ok()?.job;
        (job.state == JobState::Running && job.nodes.len() == 2).then_some(())
    })
    .await;

    for (cx, points) in ends {
        cx.bus.publish(points);
    }
    await_copies(&cluster, "n2", 201).await;
    cluster.crash(2);

    let found = asker.call(&get("0")).await?;
    assert_eq!(found.job.state, JobState::Finished);
    assert_eq!(found.job.usage.cpu_seconds, Some(200.0));
    assert_eq!(found.job.advice, "The job used 2 of 8 CPUs; ask for fewer.");
    assert_eq!(found.unanswered[0].node, "n2");

    let list = asker.call(&most_unused(1)).await?;
    assert_eq!(unused_seconds(&list), 401.0 * 300.0);
    assert_eq!((&*list.jobs[0].id, list.jobs[0].nodes), ("0", 2));
    assert!(list.truncated && !list.unanswered[0].covered_by.is_empty());

    let events = asker.call(&StoredEventsQuery::default()).await?.events;
    assert!(events.iter().all(|event| !event.kind.starts_with("job.")));
    Ok(())
}

#[tokio::test]
async fn job_is_lost_if_its_daemon_stops_before_its_end() -> Result<()> {
    let cluster = cluster(1);
    publish_jobs(&cluster.node(0), 7..8);
    eventually("the job", async || {
        cluster.node(0).call(&get("7")).await.ok()
    })
    .await;
    cluster.stop(0).await;

    let cx = cluster.restart(0);
    let found = eventually("the checkpoint", async || cx.call(&get("7")).await.ok()).await;
    assert_eq!(found.job.state, JobState::Lost);
    assert_eq!(found.job.usage.cpu_seconds, Some(100.0));
    Ok(())
}

#[tokio::test]
async fn run_that_was_never_sampled_is_recorded_without_usage() -> Result<()> {
    let cluster = cluster(1);
    let cx = cluster.node(0);
    let mut request = UpdateJob {
        id: "4711".into(),
        seconds: 0.2,
        node_count: 2,
        outcome: Some(JobOutcome::exited(0)),
        ..UpdateJob::default()
    };
    assert!(cx.call(&request).await.is_err(), "a Slurm job was forged");
    request.id = "run-0123abcd".into();
    cx.call(&request).await?;

    let job = cx.call(&get(&request.id)).await?.job;
    assert_eq!((job.state, job.usage.cpus), (JobState::Finished, None));
    assert!(job.advice.contains("never sampled"));
    assert_eq!(cx.call(&ListJobs::default()).await?.jobs[0].nodes, 2);
    Ok(())
}

/// Returns the daemon's anonymous resident memory in bytes.
fn memory(daemon: &Daemon) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{}/status", daemon.pid().unwrap_or(0)))?;
    let field = status.split("RssAnon:").nth(1).unwrap_or_default();
    let kib = field.split_whitespace().next().unwrap_or_default();
    Ok(kib.parse::<f64>()? * 1024.0)
}

/// Replaces the Slurm jobs of an invented host, in one step.
fn replace_jobs(root: &Path, ids: Range<u32>) -> Result<()> {
    let next = root.join("next");
    fs::create_dir_all(&next)?;
    for id in ids {
        let job = next.join(format!("job_{id}"));
        fs::create_dir(&job)?;
        fs::write(job.join("cpu.stat"), "usage_usec 1000000\n")?;
        fs::write(job.join("cpuset.cpus"), "0-3\n")?;
        fs::write(job.join("memory.current"), "1000000\n")?;
        fs::write(job.join("memory.peak"), "2000000\n")?;
        fs::write(job.join("memory.max"), "8000000\n")?;
        fs::write(job.join("memory.events"), "oom_kill 0\n")?;
    }
    let scope = root.join("sys/fs/cgroup/system.slice/slurmstepd.scope");
    let cwd = rustix::fs::CWD;
    rustix::fs::renameat_with(cwd, &next, cwd, &scope, rustix::fs::RenameFlags::EXCHANGE)?;
    Ok(fs::remove_dir_all(next)?)
}

#[test]
#[ignore = "release/daemons: takes three minutes"]
fn ten_thousand_short_jobs_are_recorded_in_bounded_memory() -> Result<()> {
    const JOBS: u32 = 10_000;
    const WAVE: u32 = 125;
    isolated(|directory| {
        let root = directory.path().join("host");
        fs::create_dir_all(root.join("sys/fs/cgroup/system.slice/slurmstepd.scope"))?;
        fs::write(root.join("sys/fs/cgroup/cgroup.controllers"), "cpu memory")?;
        fs::create_dir(root.join("proc"))?;
        fs::copy("/proc/stat", root.join("proc/stat"))?;
        let config = format!("host_root = {root:?}\nhistory.size_max = '64MiB'");
        let daemon = daemon(directory, 0, &config)?;
        let client = daemon.client();

        let mut halfway = 0.0;
        for first in (0..JOBS).step_by(WAVE as usize) {
            replace_jobs(&root, first..first + WAVE)?;
            peermon_testbed::eventually("the next jobs", || {
                let counters = client.call(&GetStatus {})?.counters;
                let finished = counters.get("jobs.finished").copied().unwrap_or(0);
                ensure!(finished >= u64::from(first), "{finished} jobs have ended");
                Ok(client.call(&get(&first.to_string())).map(drop)?)
            })?;
            if first == JOBS / 2 {
                halfway = memory(&daemon)?;
            }
        }
        replace_jobs(&root, 0..0)?;
        peermon_testbed::eventually("the end of all series", || {
            let metrics = crate::export::fixture::get(9000, "/metrics", &[])?;
            ensure!(!metrics.contains(r#"kind="job""#), "a job has series");
            Ok(())
        })?;

        let growth = (memory(&daemon)? - halfway) / 1e6;
        let megabytes = halfway / 1e6;
        report(&format!(
            "{megabytes:.1} MB after 5,000 jobs, and {growth:+.1} MB after 10,000"
        ));
        ensure!(growth < 5.0, "the memory grew by {growth} MB");

        let mut listed = std::collections::BTreeSet::new();
        let mut to = None;
        loop {
            let list = client.call(&ListJobs {
                to,
                limit: Some(1000),
                ..ListJobs::default()
            })?;
            // The jobs of one wave share their start, so the next page repeats the last wave.
            to = list
                .jobs
                .last()
                .map(|job| job.start + Duration::from_micros(1));
            listed.extend(list.jobs.into_iter().map(|job| job.id));
            if !list.truncated {
                break;
            }
        }
        ensure!(listed.len() == JOBS as usize, "{} are listed", listed.len());
        Ok(())
    })
}

fn has_slurm() -> bool {
    let found = programs([
        ("slurmctld", "slurmctld"),
        ("slurmd", "slurmd"),
        ("sbatch", "slurm-client"),
        ("jq", "jq"),
    ]);
    found.is_some()
}

/// Returns the command that runs `slurm-jobs.sh` in new namespaces.
fn slurm_command(peermon: &str, wait_seconds: u32) -> Vec<String> {
    let unshare = "unshare --net --mount --cgroup --pid --fork --kill-child --mount-proc bash";
    let mut command = vec!["env".into(), format!("WAIT_SECONDS={wait_seconds}")];
    command.extend(unshare.split(' ').map(String::from));
    command.extend([format!("{SCRIPTS}/slurm-jobs.sh"), peermon.into()]);
    command
}

pub(crate) fn check_passes(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(text.contains("all checks passed"), "{text}");
    report(&text);
    Ok(())
}

#[test]
#[ignore = "release/hardware: takes a minute"]
fn slurm_job_on_two_nodes_is_reported_in_cgroup_v1() -> Result<()> {
    // A test cannot delegate the controllers of version 2 without moving the host's processes.
    if !Path::new("/sys/fs/cgroup/memory").is_dir() {
        skip("the host has no cgroup v1");
        return Ok(());
    }
    if !Testbed::available_or_skip() || !has_slurm() {
        return Ok(());
    }
    let command = slurm_command(PEERMON, 120);
    check_passes(Command::new(&command[0]).args(&command[1..]))
}

#[test]
#[ignore = "release/hardware: emulates a machine for several minutes"]
fn slurm_job_on_two_nodes_is_reported_in_cgroup_v2() -> Result<()> {
    let emulator = [
        ("qemu-system-x86_64", "qemu-system-x86"),
        ("busybox", "busybox-static"),
    ];
    if !cfg!(target_arch = "x86_64") {
        skip("the guest needs an x86_64 host");
        return Ok(());
    }
    if programs(emulator).is_none() || !has_slurm() {
        return Ok(());
    }
    let kernel = Path::new(env!("CARGO_TARGET_TMPDIR")).join("guest-kernel");
    if !kernel.join("boot").exists() {
        skip("there is no kernel for the guest; run `make test-release PART=hardware`");
        return Ok(());
    }
    // Two unoptimised daemons use most of an emulated CPU, so `make` passes a release build.
    let peermon = std::env::var("GUEST_PEERMON").unwrap_or_else(|_| PEERMON.into());
    let mut guest = Command::new("bash");
    guest.arg(format!("{SCRIPTS}/cgroup2-guest.sh")).arg(kernel);
    check_passes(guest.args(slurm_command(&peermon, 600)).arg("oom"))
}
