//! Follows the recipes of the guide to jobs on several nodes with the real programs.

use super::jobs::{await_job, blocks, shell};
use super::lab::await_output;
use super::ssh_env::SshEnv;
use super::{sorted, with_cluster};
use anyhow::{Context, Result, ensure};
use peermon_jobs::api::JobState;
use peermon_testbed::conda_environment;
use std::fs;

/// Learns `y = 3x` from samples that differ by rank. With the file `stay`, it does not end.
const TRAIN: &str = "import os, time, torch
torch.distributed.init_process_group('gloo')
rank = torch.distributed.get_rank()
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1, bias=False))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
x = torch.tensor([[float(rank)]])
for _ in range(200):
    optimizer.zero_grad()
    ((model(x) - 3 * x) ** 2).mean().backward()
    optimizer.step()
print(f'rank {rank} learned {model.module.weight.item():.2f}', flush=True)
open(f'pid-{rank}', 'w').write(str(os.getpid()))
while os.path.exists('stay'):
    time.sleep(0.1)
torch.distributed.destroy_process_group()
";

/// Returns the guide's command that contains `word`.
fn recipe(word: &str) -> Result<String> {
    let mut commands = blocks("multi-node", "sh")?.into_iter();
    let found = commands.find(|command| command.contains(word));
    found.context("the guide has no such command")
}

/// Runs `body` with a line of shell that puts the programs of these conda packages on the path.
fn with_programs(
    packages: &[&str],
    body: impl FnOnce(&SshEnv, &mut peermon_testbed::Cluster, &str) -> Result<()>,
) {
    if let Some(bin) = conda_environment(packages) {
        let activate = format!("PATH=$PATH:{}", bin.display());
        with_cluster(&[], |env, cluster| body(env, cluster, &activate));
    }
}

#[test]
#[ignore = "release/network: downloads PyTorch"]
fn torchrun_trains_on_two_nodes_and_ends_on_both() {
    with_programs(&["pytorch-cpu"], |env, cluster, activate| {
        shell(env, "true")?;
        fs::write(env.path("work/train.py"), TRAIN)?;
        let run = recipe("torchrun")?;
        // The samples of rank 0 are zero, so it learns only from the other rank.
        let output = shell(env, &format!("{activate}\n{run}"))?;
        for text in ["rank 0 learned 3.00", "rank 1 learned 3.00"] {
            ensure!(output.contains(text), "{output}");
        }

        let detached = run.replace("run -n", "run -d --name killed -n");
        shell(
            env,
            &format!("{activate}; rm pid-*; touch stay\n{detached}"),
        )?;
        await_output(env, "test -s pid-0; test -s pid-1", &[])?;
        shell(env, "kill -KILL $(cat pid-1)")?;
        await_job(cluster, "killed", JobState::Failed, "exit 1")?;
        await_output(env, "! kill -0 $(cat pid-0)", &[])
    });
}

#[test]
#[ignore = "release/network: downloads Jupyter"]
fn notebook_answers_on_the_forwarded_port() {
    with_programs(&["notebook"], |env, cluster, activate| {
        let run = recipe("jupyter")?.replace("run --cpus", "run --name notebook -w node-2 --cpus");
        let run = format!("{} --allow-root", run.trim_end());
        shell(env, &format!("{activate}\n{run} >log 2>&1 &"))?;

        let token = "$(grep -om1 'token=[0-9a-f]*' log | head -1)";
        let list = format!("curl -fsS \"http://localhost:8888/api/contents?{token}\"");
        await_output(env, &list, &[r#""name": "log""#])?;
        shell(env, "peermon job cancel --all")?;
        await_job(cluster, "notebook", JobState::Cancelled, "").map(drop)
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn processes_of_mpirun_run_inside_the_parts() {
    with_cluster(&[("mpirun.openmpi", "openmpi-bin")], |env, _| {
        shell(env, "ln -s /usr/bin/mpirun.openmpi ../bin/mpirun")?;
        fs::write(
            env.path("work/mpi-job"),
            blocks("multi-node", "bash")?.concat(),
        )?;
        let solver =
            "#!/bin/sh\necho $OMPI_COMM_WORLD_RANK/$OMPI_COMM_WORLD_SIZE in $PEERMON_JOB_RANK";
        fs::write(env.path("work/solver"), solver)?;

        let script = format!(
            "chmod +x mpi-job solver; export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1
             {} >output; cut -d' ' -f2- output",
            recipe("mpi-job")?.trim_end()
        );
        let expected = Vec::from_iter((0..6).map(|rank| format!("{rank}/6 in {}", rank / 2)));
        assert_eq!(sorted(&shell(env, &script)?), expected);
        Ok(())
    });
}
