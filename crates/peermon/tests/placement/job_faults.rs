//! Jobs through failing logins, restarts and cancellations.

use super::jobs::{await_job, await_room, shell, until};
use super::ssh_env::{OpenSsh, SshEnv};
use super::{TIMEOUT, wait_until_eligible, with_cluster, with_openssh};
use anyhow::{Context, Result, ensure};
use peermon_api::ConnectionExt;
use peermon_jobs::api::{JobOutcome, JobState, UpdateJob};
use peermon_testbed::{contains, eventually, squeeze, wait_for};
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

/// Submits a job in the background, and returns its ID.
fn submit(env: &SshEnv, name: &str, rest: &str) -> Result<String> {
    let id = shell(
        env,
        &format!("peermon run -q --wait -d --name {name} {rest}"),
    )?;
    Ok(id.trim().into())
}

/// Returns the process that waits in the background for the job with this ID.
fn client_of(id: &str) -> Result<String> {
    let variable = format!("PEERMON_RUN_WAITING={id} ");
    let is_client = |pid: &String| {
        let variables = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        String::from_utf8_lossy(&variables).contains(&variable)
    };
    let pids = fs::read_dir("/proc")?.flatten();
    let mut pids = pids.filter_map(|entry| entry.file_name().into_string().ok());
    pids.find(is_client)
        .ok_or_else(|| anyhow::anyhow!("{id} has no client"))
}

fn check_jobs_outlast_failing_logins(version: OpenSsh) {
    with_openssh(version, &[], |env, cluster| {
        let keys = env.read("login.pub")?;
        fs::write(env.path("login.pub"), "")?;
        shell(env, "peermon drain 'node-[2-3]' --for 1h")?;
        await_room(cluster, 1, 1)?;
        let job = |number| submit(env, &format!("job{number}"), "-- 'echo >> ran'");
        let ids = (0..12).map(job).collect::<Result<Vec<_>>>()?;

        wait_for("the reason", TIMEOUT, || {
            let report = shell(env, &format!("peermon job {}", ids[11])).unwrap_or_default();
            let report = squeeze(&report.replace('\n', " "));
            let has_reasons =
                report.contains("Permission denied") && report.contains("node-2: drained");
            has_reasons.ok_or(report)
        })?;
        fs::write(env.path("login.pub"), keys)?;
        shell(env, &format!("peermon job wait {}", ids.join(" ")))?;
        assert_eq!(env.read("work/ran")?.len(), 12);
        let log = env.read("node-1.log")?;
        ensure!(
            !log.contains("activating"),
            "sshd has blocked the address: {log}"
        );

        let logins = log.matches("Accepted publickey").count();
        shell(env, &format!("peermon job wait {}", job(12)?))?;
        let log = env.read("node-1.log")?;
        assert_eq!(log.matches("Accepted publickey").count(), logins, "{log}");

        env.stop_server(0);
        let id = submit(env, "late", "--ssh-option=-oControlPath=none -- true")?;
        // The first attempt can come after the submission has returned.
        eventually("the refused login", || {
            let report = shell(env, &format!("peermon job {id}"))?;
            contains(&squeeze(&report.replace('\n', " ")), "Connection refused")
        })?;
        env.restart_server(0)?;
        shell(env, &format!("peermon job wait {id}"))?;
        let job = await_job(cluster, "late", JobState::Finished, "exit 0")?;
        let setbacks = job.launch.map(|launch| launch.setbacks).unwrap_or_default();
        ensure!(
            setbacks[0].reason.contains("Connection refused"),
            "{setbacks:?}"
        );
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn waiting_jobs_outlast_failing_logins() {
    check_jobs_outlast_failing_logins(OpenSsh::Installed);
}

#[test]
#[ignore = "system: needs a current OpenSSH"]
fn waiting_jobs_outlast_failing_logins_with_current_openssh() {
    check_jobs_outlast_failing_logins(OpenSsh::Current);
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn cancellation_is_final_or_fails() {
    with_cluster(&[], |env, cluster| {
        let blocker = submit(
            env,
            "blocker",
            &format!("-w node-2 --cpus 8 -- {}", until("end")),
        )?;
        let waiting = |name| submit(env, name, "-w node-2 -- touch ran");
        let [before, after, killed] = [waiting("before")?, waiting("after")?, waiting("killed")?];
        let clients = format!("{} {}", client_of(&before)?, client_of(&after)?);
        shell(
            env,
            &format!("kill -STOP {clients}; kill -KILL {}", client_of(&killed)?),
        )?;
        await_job(cluster, "killed", JobState::Lost, "its client was killed")?;
        await_job(
            cluster,
            "after",
            JobState::Waiting,
            "its client is suspended",
        )?;

        shell(env, &format!("peermon job cancel {before}"))?;
        cluster.daemons[0].kill()?;
        await_job(cluster, "blocker", JobState::Running, "")?;
        let elsewhere = format!("peermon --api {}", cluster.daemons[2].socket().display());
        ensure!(shell(env, &format!("{elsewhere} job cancel {after}")).is_err());
        cluster.daemons[0].restart()?;
        wait_until_eligible(cluster)?;

        // Without its daemon, a running job is ended through ssh.
        cluster.daemons[1].kill()?;
        shell(env, &format!("peermon job cancel {after} {blocker}"))?;
        cluster.daemons[1].restart()?;
        await_room(cluster, 8, 3)?;

        let exited = format!(
            "for pid in {clients}; do while test -e /proc/$pid/exe; do sleep 0.1; done; done"
        );
        shell(
            env,
            &format!("kill -CONT {clients}; {exited}; test ! -e ran"),
        )?;
        for name in ["blocker", "before", "after"] {
            await_job(cluster, name, JobState::Cancelled, "cancelled")?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn job_keeps_its_grant_while_any_of_it_may_run() {
    with_cluster(&[], |env, cluster| {
        let script = "'echo $PPID > supervisor; until test -e end; do sleep 0.1; done'";
        let id = submit(env, "cut", &format!("-w node-2 --cpus 8 -- {script}"))?;
        shell(env, "until test -s supervisor; do sleep 0.1; done")?;
        cluster.testbed.partition(&[1])?;
        await_job(cluster, "cut", JobState::Unknown, "no answer from node-2")?;
        let mut wait = env.command(&["peermon", "job", "wait", &id]).spawn()?;
        // Only the silent node could know this job.
        let unrecorded = ["peermon", "job", "wait", "--json", "run-0000000a"];
        let mut unrecorded = env.command(&unrecorded);
        let unrecorded = unrecorded.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut unrecorded = unrecorded.spawn()?;
        let mut errors = BufReader::new(unrecorded.stderr.take().context("no pipe")?);
        let mut hint = String::new();
        errors.read_line(&mut hint)?;
        ensure!(hint.contains("no answer from node-2"), "{hint}");

        // Another user reports a job with the same ID.
        let forged = UpdateJob {
            id: id.clone(),
            user: Some("bob".into()),
            node_count: 1,
            outcome: Some(JobOutcome::exited(0)),
            ..UpdateJob::default()
        };
        cluster.daemons[0].client().call(&forged)?;
        cluster.testbed.heal()?;
        shell(env, "kill -KILL $(cat supervisor)")?;
        cluster.daemons[1].kill()?;
        cluster.daemons[1].restart()?;
        wait_until_eligible(cluster)?;
        await_job(cluster, "cut", JobState::Running, "")?;
        await_room(cluster, 1, 2)?;
        ensure!(
            wait.try_wait()?.is_none(),
            "the wait has ended before the job"
        );

        shell(env, "touch end")?;
        await_job(cluster, "cut", JobState::Lost, "its processes were killed")?;
        ensure!(!wait.wait()?.success());
        let json = String::from_utf8(unrecorded.wait_with_output()?.stdout)?;
        ensure!(json.contains("no record; check the ID"), "{json}");
        await_room(cluster, 8, 3)
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn each_part_has_its_outcome_and_impossible_jobs_are_refused() {
    with_cluster(&[], |env, cluster| {
        let id = submit(
            env,
            "parts",
            "-n 3 -- 'test $(hostname) != node-2 || exit 3'",
        )?;
        await_job(cluster, "parts", JobState::Failed, "exit 3")?;
        let report = shell(env, &format!("peermon job {id}"))?;
        ensure!(
            report.contains("node-2: exit 3") && report.contains("node-[1,3]: exit 0"),
            "{report}"
        );
        let file = env.path(&format!("work/peermon-{id}.out.node-2"));
        ensure!(report.contains(&format!("node-2:{file}")), "{report}");
        let list = |name| shell(env, &format!("peermon job list --name {name}"));
        ensure!(list("ART")?.contains(&id) && !list("other")?.contains(&id));

        for (command, reason) in [
            ("run --cpus 9 -- true", "Waiting cannot help"),
            ("run --gpu-model h100 -- true", "Waiting cannot help"),
            ("run -n 4 -- true", "eligible; add --allow-fewer"),
            ("run --wait --gpu-model h100 -- true", "h100"),
            ("run --wait --label role=trian -- true", "trian"),
            ("run --wait --cpus 9 -- true", "has only 8 CPUs"),
            (
                "run --wait --where 'cpu.cores > 4' -- true",
                "cpu.cores is 4",
            ),
            ("run --wait -n 4 -- true", "waiting cannot help"),
            ("run -q --wait=5s -C /nowhere -- true", "\n  node-1: "),
            ("run -n 2 --label role -- true", "--allow-fewer"),
            ("hostfile -n 4 hosts", "--allow-fewer"),
        ] {
            let message = shell(env, &format!("! peermon {command} 2>&1; test ! -e hosts"))?;
            ensure!(message.contains(reason), "{command}: {message}");
        }
        assert_eq!(
            shell(env, "peermon hostfile -n 4 --allow-fewer | wc -l")?,
            "3\n"
        );
        Ok(())
    });
}
