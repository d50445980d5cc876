//! Jobs of `peermon run` with a real sshd: their grants, environment, outcomes and order.

use super::ssh_env::SshEnv;
use super::{TIMEOUT, wait_until_eligible, with_cluster};
use anyhow::{Context, Result, ensure};
use peermon_api::{BestQuery, ConnectionExt};
use peermon_jobs::api::{JobState, JobTotals, ListJobs};
use peermon_testbed::{Cluster, find_program, wait_for};
use std::fs;

const GUIDES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides");
/// Fails outside the virtual environment, and the first time for seed 2.
const TRAIN: &str = "import os, sys
assert sys.prefix.endswith('/venv'), sys.prefix
seed = sys.argv[1]
if seed == '2' and not os.path.exists('failed'):
    open('failed', 'w')
    sys.exit(1)
open(f'result-{seed}.txt', 'w')
";

/// Runs a script in the directory `work`, and returns its output.
pub(super) fn shell(env: &SshEnv, script: &str) -> Result<String> {
    let directory = env.path("work");
    fs::create_dir_all(&directory)?;
    env.run(&["bash", "-ec", &format!("cd {directory}\n{script}")])
}

/// Returns a command that runs until the file `name` exists.
pub(super) fn until(name: &str) -> String {
    format!("'until test -e {name}; do sleep 0.1; done'")
}

/// Waits until the last node lists the job `name` in this state, with a detail that starts so.
pub(super) fn await_job(
    cluster: &Cluster,
    name: &str,
    state: JobState,
    detail: &str,
) -> Result<JobTotals> {
    let mut found = None;
    wait_for(&format!("job {name} to be {state:?}"), TIMEOUT, || {
        let list = cluster.daemons[2].client().call(&ListJobs::default());
        let mut jobs = list.map_err(|error| error.to_string())?.jobs.into_iter();
        found = jobs.find(|job| job.name == name);
        match &found {
            Some(job) if job.state == state && job.detail.starts_with(detail) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    found.context("no job")
}

/// Waits until the last daemon offers this many nodes to a job with `cpus` CPUs.
pub(super) fn await_room(cluster: &Cluster, cpus: u32, nodes: usize) -> Result<()> {
    let query = BestQuery {
        n: 3,
        cpus: Some(cpus),
        ..BestQuery::default()
    };
    wait_for("the nodes with room", TIMEOUT, || {
        match cluster.daemons[2].client().call(&query) {
            Ok(response) if response.best.len() == nodes => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .map(drop)
}

/// Returns a guide's code blocks in `language`.
pub(super) fn blocks(guide: &str, language: &str) -> Result<Vec<String>> {
    let guide = fs::read_to_string(format!("{GUIDES}/{guide}.md"))?;
    let start = format!("```{language}\n");
    let blocks = guide.split(&start).skip(1);
    let code = blocks.filter_map(|rest| Some(rest.split_once("```")?.0.to_string()));
    Ok(code.collect())
}

#[test]
#[ignore = "system: needs OpenSSH, tcsh, fish, GNU parallel and Snakemake"]
fn guide_to_sweeps_works_with_each_login_shell() {
    let programs = ["tcsh", "fish", "parallel", "snakemake", "jq"].map(|name| (name, name));
    with_cluster(&programs, |env, _| {
        shell(env, "/usr/bin/python3 -m venv --without-pip venv")?;
        fs::write(env.path("work/train.py"), TRAIN)?;
        fs::write(
            env.path("work/Snakefile"),
            blocks("sweeps", "python")?.concat(),
        )?;
        // The nodes' start-up files must not undo the environment.
        fs::create_dir_all(env.path("home/.config/fish"))?;
        fs::write(env.path("home/.tcshrc"), "setenv PATH /usr/bin:/bin\n")?;
        let fish_config = env.path("home/.config/fish/config.fish");
        fs::write(fish_config, "set -gx PATH /usr/bin /bin\n")?;

        for login_shell in ["sh", "tcsh", "fish"] {
            env.set_login(&find_program(login_shell)?, &env.path("home"))?;
            shell(env, "rm -f result-* failed")?;
            for block in blocks("sweeps", "sh")? {
                shell(env, &format!(". venv/bin/activate\n{block}"))?;
            }
            let results = shell(env, "ls result-* failed")?;
            ensure!(results.lines().count() == 10, "{login_shell}: {results}");

            let script = r#". venv/bin/activate
                export SECRET=$'it\'s "$a" \\ ! ü\n*'
                peermon run --env SECRET --env GIVEN=a=b -- \
                    'printenv SECRET; printenv GIVEN; python train.py 9'"#;
            let values = shell(env, script)?;
            assert_eq!(values, "it's \"$a\" \\ ! ü\n*\na=b\n", "{login_shell}");
        }
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn variables_reach_only_the_job_and_no_arguments() {
    with_cluster(&[("script", "bsdutils")], |env, _| {
        // The pattern does not match itself, and `exec` removes the shell that has the value.
        let search = "'printenv KEY; grep -ls s3cr[e]t-value /proc/[0-9]*/cmdline; true'";
        let start = "value=s3cr; exec peermon run -q --env KEY=${value}et-value";
        let output = shell(env, &format!("{start} -- {search}"))?;
        assert_eq!(output, "s3cret-value\n");

        // At the end of its input, `script` would type a key. This pipe has no end.
        shell(env, "mkfifo keys")?;
        let run = "peermon run -q --env KEY -- 'tty; printenv KEY'";
        let output = shell(env, &format!("KEY=1 script -qec \"{run}\" log 0<> keys"))?;
        ensure!(
            output.contains("/dev/pts") && output.ends_with("\n1\r\n"),
            "{output:?}"
        );

        let on_all = "VIRTUAL_ENV=/v peermon run --group role=train -- 'echo x$VIRTUAL_ENV'";
        assert_eq!(shell(env, on_all)?, "node-3: x\n");
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn every_job_has_its_true_outcome() {
    with_cluster(&[], |env, cluster| {
        for mode in ["-q", "-qd"] {
            for (index, (command, state, detail)) in [
                ("-- true", JobState::Finished, "exit 0"),
                ("-- 'exit 255'", JobState::Failed, "exit 255"),
                ("-- 'kill -KILL $$'", JobState::Failed, "signal 9"),
                ("-- no-such-program", JobState::Failed, "exit 127"),
                (
                    "--ssh-option=-lnosuch -- true",
                    JobState::Failed,
                    "not started",
                ),
            ]
            .into_iter()
            .enumerate()
            {
                let name = format!("{index}{mode}");
                shell(
                    env,
                    &format!("peermon run {mode} --name {name} {command} || true"),
                )?;
                await_job(cluster, &name, state, detail)?;
            }
        }

        shell(
            env,
            "peermon run -d -n 2 --name long -- sleep 600; peermon job cancel --all",
        )?;
        let cancelled = await_job(cluster, "long", JobState::Cancelled, "cancelled")?;
        ensure!(shell(env, &format!("peermon job wait {}", cancelled.id)).is_err());

        shell(
            env,
            &format!("peermon run -d -w node-1 --name orphan -- {}", until("end")),
        )?;
        await_job(cluster, "orphan", JobState::Running, "")?;
        cluster.daemons[0].stop()?;
        await_job(
            cluster,
            "orphan",
            JobState::Unknown,
            "no answer from node-1",
        )?;
        fs::write(env.path("work/end"), "")?;
        cluster.daemons[0].restart()?;
        await_job(cluster, "orphan", JobState::Finished, "exit 0").map(drop)
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn waiting_jobs_keep_their_order_and_running_ones_their_grants_across_a_restart() {
    with_cluster(&[], |env, cluster| {
        shell(
            env,
            &format!(
                "peermon run -d -n 3 --cpus 6 --name big -- {}",
                until("end")
            ),
        )?;
        await_room(cluster, 3, 0)?;
        ensure!(shell(env, "peermon run --cpus 3 -- true").is_err());

        // They are submitted at two daemons, and each needs all of one node.
        let submit = |daemon: usize, name: &str| {
            let api = cluster.daemons[daemon].socket();
            let run = format!(
                "peermon --api {} run --wait -d -w node-2 --cpus 8",
                api.display()
            );
            shell(
                env,
                &format!("{run} --name {name} -- 'echo {name} >> order'"),
            )
        };
        let ids =
            [(0, "a"), (1, "b"), (0, "c"), (1, "d"), (0, "e")].map(|(at, name)| submit(at, name));
        let ids = ids.into_iter().collect::<Result<Vec<_>>>()?;
        await_job(cluster, "c", JobState::Waiting, "3rd; needs 8 CPUs")?;
        shell(env, &format!("peermon job cancel {}", ids[3]))?;
        await_job(cluster, "d", JobState::Cancelled, "cancelled")?;

        // The first job keeps later ones off its node, and no other.
        ensure!(shell(env, "peermon run -w node-2 --cpus 1 -- true").is_err());
        shell(env, "peermon run --wait --cpus 2 -- true")?;

        cluster.daemons[0].stop()?;
        cluster.daemons[0].restart()?;
        wait_until_eligible(cluster)?;
        await_job(cluster, "a", JobState::Waiting, "1st")?;
        await_job(cluster, "e", JobState::Waiting, "4th")?;
        await_room(cluster, 3, 0)?;
        // The second daemon learns of these jobs from the first one's record, which also has its labels.
        shell(env, "peermon config set labels.resumed yes --nodes node-1")?;
        wait_for("the first daemon's latest record", TIMEOUT, || {
            let facts = cluster.view(1, 0)?.facts;
            let is_latest = facts.contains_key("label.resumed");
            is_latest.ok_or(format!("{facts:?}"))
        })?;

        assert_eq!(
            shell(env, "touch end; peermon job wait; cat order")?,
            "a\nb\nc\ne\n"
        );
        await_room(cluster, 8, 3)
    });
}
