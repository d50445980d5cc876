//! A running Slurm and placement.

use super::{await_metrics, programs};
use crate::export::fixture::{command, daemon, isolated};
use anyhow::{Result, ensure};
use peermon_api::gpus::{GpuStatus, ListGpus};
use peermon_api::{BestQuery, ConnectionExt, GetNode};
use peermon_testbed::{Daemon, Process, eventually, stdout};
use std::path::Path;

pub(crate) fn configuration(directory: &Path) -> String {
    let path = directory.display();
    format!(
        "ClusterName=test\nSlurmctldHost=localhost\nAuthType=auth/none\nCredType=cred/none\n\
         StateSaveLocation={path}\nSlurmdSpoolDir={path}\nSlurmctldPidFile={path}/slurmctld.pid\n\
         SlurmdPidFile={path}/slurmd.pid\nProctrackType=proctrack/linuxproc\n\
         GresTypes=gpu\nSelectType=select/cons_tres\n\
         NodeName=n1 NodeAddr=127.0.0.1 CPUs=1 Gres=gpu:2\n\
         PartitionName=main Nodes=n1 Default=YES State=UP\n"
    )
}

/// Waits until the daemon ranks `count` nodes and its explanation contains `text`.
fn await_placement(daemon: &Daemon, count: usize, text: &str) -> Result<()> {
    eventually("placement", || {
        let response = daemon.client().call(&BestQuery {
            n: 10,
            explain: true,
            ..BestQuery::default()
        })?;
        let explanation = format!("{response:?}");
        let is_expected = response.best.len() == count && explanation.contains(text);
        ensure!(is_expected, "{explanation}");
        Ok(())
    })
}

/// Returns the trace of an idle node with two idle GPUs.
fn trace_with_gpus() -> String {
    let mut text = "peermon-trace 1\nfact cpu.threads 8\nfact mem.total 32e9\n".to_string();
    for gpu in 0..2 {
        for (metric, value) in [
            ("info", 1.0),
            ("device_busy_ratio", 0.0),
            ("device_mem_used_bytes", 0.0),
            ("device_mem_total_bytes", 8e9),
        ] {
            text += &format!("sample peermon_gpu_{metric}{{gpu=\"{gpu}\"}} {value} 0\n");
        }
    }
    text + "vitals mem.available load.1 cpu.busy\n30e9 0 0\n"
}

/// Waits until the GPUs have these states and holders.
fn await_gpus(daemon: &Daemon, expected: &str) -> Result<()> {
    let describe = |gpu: &GpuStatus| {
        let parts = [Some(gpu.state.name().into()), gpu.users(), gpu.workloads()];
        Vec::from_iter(parts.into_iter().flatten()).join(" ")
    };
    eventually("the GPUs", || {
        let gpus = daemon.client().call(&ListGpus::default())?.gpus;
        let found = Vec::from_iter(gpus.iter().map(describe)).join(", ");
        ensure!(found == expected, "{found}");
        Ok(())
    })
}

#[test]
#[ignore = "system: needs Slurm"]
fn placement_avoids_allocated_and_drained_nodes() -> Result<()> {
    let Some([slurmctld, slurmd, salloc, scontrol]) = programs([
        ("slurmctld", "slurmctld"),
        ("slurmd", "slurmd"),
        ("salloc", "slurm-client"),
        ("scontrol", "slurm-client"),
    ]) else {
        return Ok(());
    };
    isolated(move |directory| {
        let path = directory.path();
        let file = directory.path().join("slurm.conf");
        std::fs::write(&file, configuration(path))?;
        let devices = "Name=gpu File=/dev/null\nName=gpu File=/dev/zero\n";
        std::fs::write(path.join("gres.conf"), devices)?;
        let trace = path.join("gpus.trace");
        std::fs::write(&trace, trace_with_gpus())?;
        let slurm = |program: &Path, arguments| {
            let mut command = command(program, path, arguments);
            command.env("SLURM_CONF", &file);
            command
        };
        let _controller = Process::serve(slurm(&slurmctld, "-D"), 6817)?;
        let _node = Process::serve(slurm(&slurmd, "-D -N n1"), 6818)?;

        let variable = format!("SLURM_CONF={}", file.display());
        let config = format!(
            "sources.commands.sinfo = ['env', {variable:?}, 'sinfo']\n\
             sources.commands.squeue = ['env', {variable:?}, 'squeue']\n\
             sources.commands.scontrol = ['env', {variable:?}, 'scontrol']\n\
             source = [{{ kind = 'slurm', interval = '1s', timeout = '30s' }}]"
        );
        // n0 polls, n1 belongs to Slurm, and n2 knows nothing about it.
        let consent = format!(
            "sample_source = 'replay:{}'\nsource = [{{ kind = 'slurm', nodes = 'n0' }}]",
            trace.display()
        );
        let _others = [
            daemon(directory, 0, &config)?,
            daemon(directory, 1, &consent)?,
        ];
        let observer = daemon(directory, 2, "")?;
        await_metrics(&[&["batch_nodes", r#"state="idle""#, " 1;"]])?;
        await_placement(&observer, 3, "")?;
        await_gpus(&observer, "free, free")?;

        let name = "a UserId=eve(7) Nodes=n1 GRES=gpu:1(IDX:1) Command=x\nJobId=9 JobName=b";
        let mut allocate = slurm(&salloc, "--no-shell --immediate=60 --gres=gpu:1");
        stdout(allocate.args(["--job-name", name]))?;
        await_gpus(&observer, "held root job 1, unavailable")?;
        await_placement(&observer, 2, "reserved by slurm: allocated")?;
        await_metrics(&[&["batch_jobs{", r#"queue="main",state="running""#, " 1;"]])?;
        // A reservation is not a drain.
        ensure!(
            observer
                .client()
                .call(&GetNode::new("n1"))?
                .drained
                .is_none()
        );

        stdout(&mut slurm(
            &scontrol,
            "update nodename=n1 state=drain reason=fan",
        ))?;
        await_placement(&observer, 2, "reserved by slurm: drained (fan)")?;
        stdout(&mut slurm(&scontrol.with_file_name("scancel"), "1"))?;
        stdout(&mut slurm(&scontrol, "update nodename=n1 state=resume"))?;
        await_gpus(&observer, "free, free")?;
        await_placement(&observer, 3, "")
    })
}
