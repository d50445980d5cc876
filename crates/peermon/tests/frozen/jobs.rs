//! Starts a daemon from the state directories in which jobs were waiting, running and had ended.

use super::{FROZEN, NAME, copy};
use crate::admin::fixture::BINARY;
use anyhow::{Context, Result, ensure};
use peermon_access::api::WhoAmI;
use peermon_api::ConnectionExt;
use peermon_api::gpus::{GpuStatus, ListGpus};
use peermon_jobs::api::{JobTotals, ListJobs, SubmitJob, TurnState};
use peermon_model::Timestamp;
use peermon_testbed::{Daemon, DaemonSpec, Process, TestDir, eventually};
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// One idle GPU.
const TRACE: &str = r#"peermon-trace 1
fact cpu.threads 8
fact mem.total 32e9
sample peermon_gpu_info{gpu="0",vendor="nvidia",visible_as="0"} 1 0
sample peermon_gpu_device_busy_ratio{gpu="0"} 0 0
sample peermon_gpu_device_mem_used_bytes{gpu="0"} 0 0
sample peermon_gpu_device_mem_total_bytes{gpu="0"} 8e9 0
vitals mem.available load.1 cpu.busy
30e9 0 0
"#;
/// Stands for ssh, and runs the command on this machine.
const SSH: &str = "#!/bin/sh\nfor last; do :; done\nexec setsid -w sh -c \"$last\"\n";

#[test]
fn jobs_of_1_0_keep_their_outcomes_and_their_gpus() -> Result<()> {
    let dir = TestDir::new()?;
    let mut daemon = open(&dir, "jobs-1.0")?;
    // The first start has moved the grants to the journal.
    for _ in 0..2 {
        await_states(&daemon, "running", "running")?;
        eventually("the GPU's job", || {
            let gpus = daemon.client().call(&ListGpus::default())?.gpus;
            let holders = gpus.first().and_then(GpuStatus::workloads);
            ensure!(holders == Some(format!("job {}", jobs(&daemon)?["running"].id)));
            Ok(())
        })?;
        ensure!(daemon.run("best --gpus 1").is_err());
        daemon.stop()?;
        daemon.restart()?;
    }

    // The waiting client of 1.0 returns.
    let waiting = await_states(&daemon, "running", "running")?.remove("waiting");
    assert_eq!(
        resubmit(&daemon, &waiting.context("no job")?)?,
        TurnState::Waiting
    );
    Ok(())
}

#[test]
fn jobs_of_1_1_keep_their_outcomes_and_their_cancellations() -> Result<()> {
    let dir = TestDir::new()?;
    let daemon = open(&dir, "jobs-1.1")?;
    // Their processes have long gone.
    await_states(&daemon, "running", "lost")?;
    let jobs = await_states(&daemon, "waiting", "lost")?;
    // For another user, the same IDs name other jobs.
    if daemon.client().call(&WhoAmI {})?.identity == jobs["cancelled"].user {
        assert_eq!(resubmit(&daemon, &jobs["cancelled"])?, TurnState::Cancelled);
        ensure!(resubmit(&daemon, &jobs["waiting"]).is_err());
    }
    Ok(())
}

#[test]
fn detached_job_of_1_1_keeps_the_path_of_its_output() -> Result<()> {
    let dir = TestDir::new()?;
    let daemon = open(&dir, "job-output-1.1")?;
    let jobs = await_states(&daemon, "failed", "failed")?;
    let launch = jobs["failed"].launch.as_ref().context("no launch")?;
    ensure!(
        launch.parts[0].output.contains(&jobs["failed"].id),
        "{launch:?}"
    );
    Ok(())
}

#[test]
fn jobs_of_1_1_keep_their_shares_and_their_terms() -> Result<()> {
    let dir = TestDir::new()?;
    let daemon = open(&dir, "job-terms-1.1")?;
    let jobs = await_states(&daemon, "running", "lost")?;
    let launch = |name: &str| jobs[name].launch.clone().context("no launch");
    assert_eq!(launch("running")?.request.gpu_share, 2 << 30);
    assert_eq!(launch("running")?.terms.time_limit, Some(3600));
    ensure!(launch("failed")?.terms.notify);
    daemon.shows("alert receiver list", "open to jobs")
}

/// Puts [`SSH`] in `directory`, and returns a `PATH` that finds it.
pub(crate) fn install_local_ssh(directory: &Path) -> Result<String> {
    let ssh = directory.join("ssh");
    fs::write(&ssh, SSH)?;
    fs::set_permissions(&ssh, Permissions::from_mode(0o755))?;
    Ok(format!("{}:/usr/bin:/bin", directory.display()))
}

/// Waits until the jobs that had ended have their outcomes, and the job `name` has this state.
fn await_states(daemon: &Daemon, name: &str, state: &str) -> Result<BTreeMap<String, JobTotals>> {
    eventually("the jobs", || {
        let jobs = jobs(daemon)?;
        let ended = ["finished", "failed", "cancelled"].map(|name| (name, name));
        for (name, state) in ended.into_iter().chain([(name, state)]) {
            ensure!(
                jobs.get(name).map(|job| job.state.name()) == Some(state),
                "{jobs:?}"
            );
        }
        Ok(jobs)
    })
}

fn jobs(daemon: &Daemon) -> Result<BTreeMap<String, JobTotals>> {
    let list = daemon.client().call(&ListJobs {
        from: Some(Timestamp(0)),
        ..ListJobs::default()
    })?;
    Ok(list
        .jobs
        .into_iter()
        .map(|job| (job.name.clone(), job))
        .collect())
}

/// Asks for a job's turn as its client would.
fn resubmit(daemon: &Daemon, job: &JobTotals) -> Result<TurnState> {
    let mut request = SubmitJob {
        id: job.id.clone(),
        wait: true,
        submitted: job.launch.as_ref().map(|launch| launch.submitted),
        ..SubmitJob::default()
    };
    request.query.gpus = Some(1);
    Ok(daemon.client().call(&request)?.state)
}

/// Starts a daemon from a frozen directory. With `UPDATE_FROZEN`, a missing one is first recorded,
/// with the executable in `PEERMON` or else this build.
fn open(dir: &TestDir, name: &str) -> Result<Daemon> {
    let frozen = Path::new(FROZEN).join(name);
    if std::env::var_os("UPDATE_FROZEN").is_some() && !frozen.exists() {
        record(&frozen)?;
    }
    copy(&frozen, &dir.path().join(NAME).join("state"))?;
    start(dir, BINARY.as_ref())
}

fn record(frozen: &Path) -> Result<()> {
    let binary = std::env::var_os("PEERMON").map_or_else(|| BINARY.into(), PathBuf::from);
    let dir = TestDir::new()?;
    let mut daemon = start(&dir, &binary)?;
    let search_path = install_local_ssh(dir.path())?;
    daemon.run("alert receiver add owners --webhook http://127.0.0.1:1 --jobs")?;
    daemon.shows("best --gpus 1", NAME)?;

    let run = |name: &str, options: &str, line: &str| {
        let mut command = daemon.command(&format!("run -q --name {name} {options} --"));
        command.env("PATH", &search_path);
        let process = Process::spawn(command.arg(line).current_dir(dir.path()))?;
        daemon.shows("job list", name).map(|_| process)
    };
    let _clients = [
        run("finished", "", "true")?,
        run("failed", "--detach --notify", "exit 3")?,
        run("running", "--gpu-share 2GiB --time 1h", "sleep 600")?,
        run("waiting", "--gpus 1 --wait", "true")?,
        run("cancelled", "--gpus 1 --wait", "true")?,
    ];
    daemon.run(&format!("job cancel {}", jobs(&daemon)?["cancelled"].id))?;
    await_states(&daemon, "waiting", "waiting")?;
    daemon.stop()?;
    copy(&daemon.state_dir(), frozen).map(drop)
}

fn start(dir: &TestDir, binary: &Path) -> Result<Daemon> {
    let trace = dir.path().join("gpu.trace");
    fs::write(&trace, TRACE)?;
    let spec = DaemonSpec::standalone(NAME)?
        .without_probes()
        .with_key([1; 32])
        .with_config("history.retention = {raw = '10000d', minute = '10000d', hour = '10000d'}")
        .with_flags(["--replay".into(), trace.display().to_string()]);
    let daemon = Daemon::start(binary, None, dir, spec)?;
    daemon.shows("status", NAME)?;
    Ok(daemon)
}
