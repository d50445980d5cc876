//! What a GPU lab needs of its jobs: their output, time limits, shared GPUs, and parts that end together.

use super::gpus::{with_gpus, write};
use super::jobs::{await_job, shell, until};
use super::ssh_env::SshEnv;
use super::{TIMEOUT, sorted, with_cluster};
use anyhow::{Result, ensure};
use peermon_jobs::api::JobState;
use peermon_testbed::wait_for;
use std::fs;

/// Waits until the output of a script contains each of `texts`.
pub(super) fn await_output(env: &SshEnv, script: &str, texts: &[&str]) -> Result<()> {
    wait_for(script, TIMEOUT, || {
        let output = shell(env, script).map_err(|error| error.to_string())?;
        texts.iter().all(|text| output.contains(text)).ok_or(output)
    })
    .map(drop)
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn output_of_a_detached_job_is_read_and_followed_from_another_node() {
    with_cluster(&[], |env, _| {
        let first = format!("peermon run -qd -w node-2 --cpus 8 -- {}", until("first"));
        let steps = "echo one; until test -e second; do sleep 0.1; done; echo two; exit 3";
        let id = shell(
            env,
            &format!("{first} >/dev/null; peermon run -qd --wait -w node-2 -- '{steps}'"),
        )?;
        let id = id.trim();
        ensure!(shell(env, &format!("peermon job logs {id}")).is_err());

        let script = format!(
            "peermon job logs -f {id} >followed & touch first
             until grep -q one followed; do sleep 0.1; done
             peermon job logs {id}; touch second; wait $!; cat followed; peermon job logs --tail 1 {id}"
        );
        let last = format!("peermon: job {id} exited with status 3\n");
        assert_eq!(shell(env, &script)?, format!("one\none\ntwo\n{last}{last}"));

        let both =
            "peermon job logs -f $(peermon run -qd -w 'node-[2-3]' -- hostname) | grep -v exited";
        assert_eq!(
            sorted(&shell(env, both)?),
            ["node-2: node-2", "node-3: node-3"]
        );
        let missing = shell(
            env,
            &format!("rm peermon-{id}.out; ! peermon job logs {id} 2>&1"),
        )?;
        ensure!(missing.contains("on node-2: No such file"), "{missing}");
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn hung_job_is_warned_and_ended_at_its_limit_which_waiting_jobs_see() {
    with_cluster(&[], |env, cluster| {
        let hung = r#"'trap "echo warned" TERM; while :; do sleep 0.1; done 2>/dev/null'"#;
        let script = format!("peermon run -q --time 2s --name hung -- {hung} || echo $?");
        assert_eq!(shell(env, &script)?, "warned\n124\n");
        let refusal = shell(env, "! peermon run --time 30 -- true 2>&1")?;
        ensure!(refusal.contains("needs a unit"), "{refusal}");
        await_job(
            cluster,
            "hung",
            JobState::Failed,
            "reached its time limit of 2",
        )?;

        shell(
            env,
            "peermon run -d -w node-2 --cpus 8 --time 2h --name long -- sleep 600",
        )?;
        shell(env, "peermon run -d -w node-2 --wait --name next -- true")?;
        await_job(cluster, "long", JobState::Running, "ends within 2")?;
        await_job(cluster, "next", JobState::Waiting, "1st; room within 2")?;
        shell(env, "peermon job cancel --all").map(drop)
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn parts_find_each_other_and_end_together() {
    with_cluster(&[("python3", "python3")], |env, cluster| {
        let meet = "import os, socket
rank, size, nodes, address, port = [os.environ['PEERMON_JOB_' + name] for name in 'RANK SIZE NODES ADDRESS PORT'.split()]
assert nodes.split(',')[int(rank)] == socket.gethostname()
if rank == '0':
    server = socket.create_server(('', int(port)))
    print(sorted(server.accept()[0].recv(1).decode() for _ in range(1, int(size))))
while rank != '0':
    try:
        socket.create_connection((address, port)).sendall(rank.encode())
        break
    except ConnectionRefusedError:
        os.system('sleep 0.1')
";
        shell(env, "true")?;
        fs::write(env.path("work/meet.py"), meet)?;
        let output = shell(env, "peermon run -q -n 3 -- /usr/bin/python3 meet.py")?;
        ensure!(output.ends_with(": ['1', '2']\n"), "{output}");

        let fail = "'[ $PEERMON_JOB_RANK != 1 ] || exit 3; sleep 600'";
        for mode in ["-q", "-qd"] {
            shell(
                env,
                &format!("peermon run {mode} -n 3 --name fails{mode} -- {fail} || true"),
            )?;
            let job = await_job(cluster, &format!("fails{mode}"), JobState::Failed, "exit 3")?;
            await_output(
                env,
                &format!("peermon job {}", job.id),
                &["stopped because the job failed"],
            )?;
        }

        let api = cluster.daemons[0].socket().display().to_string();
        let seen = format!("peermon --api {api} job $PEERMON_JOB_ID | grep -q \"exit 3\"");
        let other = format!(
            "[ $PEERMON_JOB_RANK != 1 ] || exit 3; until {seen}; do sleep 0.1; done; echo on"
        );
        let script = format!("peermon run -q -n 2 --keep-going -- '{other}' || true");
        let output = shell(env, &script)?;
        ensure!(output.ends_with(": on\n"), "{output}");

        // The failure reaches a daemon that was down when it happened.
        let late = "'until test -e fail-$(hostname); do sleep 0.1; done; exit 3'";
        let id = shell(
            env,
            &format!("peermon run -d -n 2 -w 'node-[2-3]' --name late -- {late}"),
        )?;
        cluster.daemons[1].kill()?;
        shell(env, "touch fail-node-3")?;
        await_output(
            env,
            &format!("cat peermon-{}.out.node-3", id.trim()),
            &["status 3"],
        )?;
        cluster.daemons[1].restart()?;
        await_job(cluster, "late", JobState::Failed, "exit 3").map(drop)
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn jobs_share_a_gpu_by_their_memory_and_have_their_own_usage() {
    with_gpus(|files, env, _| {
        let others = "busy=50\n".repeat(3);
        write(&files.join("nvml"), &format!("\n{others}"))?;
        await_output(env, "peermon gpus node-1 | grep -c busy || true", &["3"])?;

        let run = "peermon run -qd -w node-1";
        let script =
            "'echo $$ >pid-$NAME; echo $NAME >>order; until test -e end; do sleep 0.1; done'";
        let submit = |name: &str, request: &str| {
            let id = shell(
                env,
                &format!("NAME={name} {run} --name {name} {request} -- {script}"),
            );
            id.map(|id| id.trim().to_string())
        };
        let ids = ["a", "b"].map(|name| submit(name, "--gpu-share 15GiB"));
        await_output(env, "cat order | wc -l", &["2"])?;
        await_output(env, "peermon best --gpu-share 50GiB", &["node-1"])?;
        ensure!(submit("whole", "--gpus 1").is_err());
        ensure!(submit("large", "--gpu-share 51GiB").is_err());

        let [a, b] = ["a", "b"].map(|name| env.read(&format!("work/pid-{name}")));
        let processes = format!(
            "process={}:20480:30 process={}:1024:60",
            a?.trim(),
            b?.trim()
        );
        write(
            &files.join("nvml"),
            &format!("busy=90 used=21504 {processes}\n{others}"),
        )?;
        let [a, b] = ids;
        let (a, b) = (a?, b?);
        let excess = format!("job {a} of root uses 20.0 GiB, and asked for 15.0 GiB");
        await_output(env, "peermon gpus node-1 --json", &[&excess])?;
        await_output(
            env,
            &format!("peermon job {a}"),
            &["used 20.0 GiB of GPU memory with a share of 15.0 GiB"],
        )?;
        await_output(env, &format!("peermon job {b}"), &["1.0 GiB of 15.0 GiB"])?;
        shell(env, "touch end; peermon job wait").map(drop)
    });
}
