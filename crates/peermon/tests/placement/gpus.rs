//! Places jobs on GPUs. `node-1` has four behind a stand-in NVML, and `node-2` has the files of four
//! AMD cards.

use super::ssh_env::{BINARY, SshEnv};
use super::{SSH, TIMEOUT, installed};
use anyhow::{Result, ensure};
use peermon_api::gpus::{GpuStatus, ListGpus};
use peermon_api::{BestQuery, ConnectionExt, ListAlerts};
use peermon_testbed::{Cluster, Daemon, DaemonSpec, Family, TestDir, eventually, wait_for};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

const LIBRARY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../testdata/nvml/nvml.c");
const SHOW_DEVICES: &str = "echo $CUDA_VISIBLE_DEVICES$ROCR_VISIBLE_DEVICES";

/// Replaces a file atomically, because a daemon may be reading it.
pub(super) fn write(path: &Path, text: &str) -> Result<()> {
    fs::create_dir_all(path.parent().expect("a file in a directory"))?;
    let temporary = path.with_added_extension("new");
    fs::write(&temporary, text)?;
    Ok(fs::rename(temporary, path)?)
}

/// Starts the daemons with the imitated hardware in `files`.
fn start(files: &Path) -> Result<Cluster> {
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", LIBRARY, "-o"]);
    let library = files.join("libnvidia-ml.so.1");
    ensure!(compiler.arg(library).status()?.success());
    write(&files.join("nvml"), "\n\n\n\n")?;
    write(&files.join("node-1/dev/nvidiactl"), "")?;
    for card in 0..4 {
        let device = files.join(format!("node-2/sys/class/drm/card{card}/device"));
        for (file, text) in [
            ("vendor", "0x1002"),
            ("product_name", "Test Accelerator"),
            ("unique_id", &format!("a{card}")),
            ("gpu_busy_percent", "0"),
            ("mem_info_vram_used", "0"),
            ("mem_info_vram_total", "34359738368"),
        ] {
            write(&device.join(file), text)?;
        }
    }

    let program = files.join("peermon");
    let directory = files.display();
    let variables = format!("LD_LIBRARY_PATH={directory} NVML_STATE={directory}/nvml");
    write(
        &program,
        &format!("#!/bin/sh\n{variables} exec {BINARY} \"$@\"\n"),
    )?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;

    let mut cluster = Cluster::without_daemons(&program.display().to_string(), 2, Family::Both)?;
    for index in 0..2 {
        let mut spec = cluster.spec(index);
        let root = files.join(&spec.name);
        symlink("/proc", root.join("proc"))?;
        symlink("/etc", root.join("etc"))?;
        spec.config += &format!("\nhost_root = {root:?}\n");
        cluster.add(spec)?;
    }
    Ok(cluster)
}

pub(super) fn with_gpus(body: impl FnOnce(&Path, &SshEnv, &mut Cluster) -> Result<()>) {
    if !installed(SSH) || !installed(&[("cc", "gcc")]) {
        return;
    }
    let files = tempfile::tempdir().expect("a temporary directory");
    Cluster::test(
        || start(files.path()),
        |cluster| {
            let env = SshEnv::start(cluster)?;
            await_offers(cluster, 4, &["node-1", "node-2"])?;
            body(files.path(), &env, cluster)
        },
    );
}

/// Waits until both daemons offer exactly these nodes for a job with `gpus` GPUs.
fn await_offers(cluster: &Cluster, gpus: u32, expected: &[&str]) -> Result<()> {
    let query = BestQuery {
        n: 9,
        gpus: Some(gpus),
        explain: true,
        ..BestQuery::default()
    };
    wait_for("the nodes with free GPUs", TIMEOUT, || {
        for daemon in &cluster.daemons {
            let response = daemon.client().call(&query).map_err(|e| e.to_string())?;
            let names: BTreeSet<_> = response.best.iter().map(|node| &*node.name).collect();
            if !names.iter().eq(expected) {
                return Err(format!("{response:?}"));
            }
        }
        Ok(())
    })
    .map(drop)
}

fn list(cluster: &Cluster) -> Result<Vec<GpuStatus>, String> {
    let list = cluster.daemons[1].client().call(&ListGpus::default());
    Ok(list.map_err(|e| e.to_string())?.gpus)
}

fn await_states(cluster: &Cluster, expected: &str) -> Result<()> {
    wait_for("the states of the GPUs", TIMEOUT, || {
        let gpus = list(cluster)?;
        let states = Vec::from_iter(gpus.iter().map(|gpu| gpu.state.name())).join(" ");
        if states == expected {
            Ok(())
        } else {
            Err(format!("{states}: {gpus:?}"))
        }
    })
    .map(drop)
}

#[test]
#[ignore = "system: needs network namespaces"]
fn simultaneous_jobs_get_different_gpus() {
    with_gpus(|files, env, cluster| {
        let stop = files.join("stop");
        let started = files.join("started");
        fs::create_dir(&started)?;
        let script = format!(
            "{SHOW_DEVICES}; touch {0}/started/$$; \
             while test -e {0} -a ! -e {0}/stop; do sleep 0.2; done",
            files.display()
        );
        let mut jobs = Vec::new();
        for index in 0..8 {
            let api = cluster.daemons[index % 2].socket().display().to_string();
            let arguments = ["peermon", "--api", &api, "run", "--gpus=1", "--", &script];
            jobs.push(env.command(&arguments).stdout(Stdio::piped()).spawn()?);
        }

        await_states(cluster, &["held"; 8].join(" "))?;
        for gpu in list(cluster).map_err(anyhow::Error::msg)? {
            let workloads = gpu.workloads().unwrap_or_default();
            ensure!(workloads.starts_with("job run-"), "{gpu:?}");
            ensure!(
                gpu.users().is_some() && gpu.idle_seconds.is_some(),
                "{gpu:?}"
            );
        }
        await_offers(cluster, 1, &[])?;

        // A job holds its GPUs before it has reached its node.
        wait_for("all jobs", TIMEOUT, || {
            match fs::read_dir(&started).map(Iterator::count) {
                Ok(8) => Ok(()),
                count => Err(format!("{count:?} have started")),
            }
        })?;

        // The jobs keep their GPUs, although the daemon has had no time to save anything.
        cluster.daemons[0].kill()?;
        cluster.daemons[0].restart()?;
        await_states(cluster, &["held"; 8].join(" "))?;

        fs::write(stop, "")?;
        let mut devices = BTreeSet::new();
        for job in jobs {
            let output = job.wait_with_output()?;
            let line = String::from_utf8(output.stdout)?;
            ensure!(
                output.status.success() && line.starts_with("GPU-"),
                "{line}"
            );
            devices.insert(line);
        }
        ensure!(devices.len() == 8, "{devices:?}");
        await_offers(cluster, 4, &["node-1", "node-2"])
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn busy_lost_and_faulty_gpus_are_not_offered() {
    with_gpus(|files, env, cluster| {
        let cards = files.join("node-2/sys/class/drm");
        write(&cards.join("card0/device/gpu_busy_percent"), "100")?;
        write(&cards.join("card2/device/gpu_busy_percent"), "")?;
        fs::remove_file(cards.join("card1/device/vendor"))?;
        let changed = Instant::now();
        write(&files.join("nvml"), "busy=100\nlost=1\npid=1\n\n")?;
        await_offers(cluster, 2, &[])?;
        peermon_testbed::report(&format!("left placement in {:?}", changed.elapsed()));
        await_states(cluster, "busy lost held free busy lost unknown free")?;
        await_offers(cluster, 1, &["node-1", "node-2"])?;

        for (option, expected) in [
            ("--gpu-mem=40G", "GPU-00000000-0000-0000-0000-000000000003"),
            ("--gpu-model=amd", "GPU-00000000000000a3"),
        ] {
            let output = env.run(&["peermon", "ssh", option, "--", "-x", SHOW_DEVICES])?;
            ensure!(output.trim() == expected, "{output}");
        }

        wait_for("an alert for the lost GPU", TIMEOUT, || {
            let list = cluster.daemons[0].client().call(&ListAlerts::default());
            let alerts = list.map_err(|e| e.to_string())?.alerts;
            let mut firing = alerts.iter().filter(|alert| alert.state.is_firing());
            let is_found = firing.any(|alert| format!("{alert:?}").contains("0000:11:00.0"));
            is_found.then_some(()).ok_or(format!("{alerts:?}"))
        })?;

        write(&files.join("nvml"), "busy=100\nlost=1\npid=1\necc=1\n")?;
        await_offers(cluster, 1, &["node-2"])?;
        await_states(cluster, "busy lost held faulty busy lost unknown free")
    });
}

#[test]
fn idle_time_of_a_gpu_outlasts_a_restart() -> Result<()> {
    const TRACE: &str = r#"peermon-trace 1
sample peermon_gpu_info{gpu="0"} 1 0
sample peermon_gpu_device_busy_ratio{gpu="0"} 0 0
sample peermon_gpu_device_mem_used_bytes{gpu="0"} 4e9 0
sample peermon_gpu_device_mem_total_bytes{gpu="0"} 8e9 0
vitals load.1
0
"#;
    let directory = TestDir::new()?;
    let trace = directory.path().join("gpu.trace");
    fs::write(&trace, TRACE)?;
    let config = format!("sample_source = 'replay:{}'", trace.display());
    let spec = DaemonSpec::standalone("node")?.without_probes();
    let mut daemon = Daemon::start(BINARY.as_ref(), None, &directory, spec.with_config(&config))?;
    let await_idle = |daemon: &Daemon, least: f64| {
        eventually("an idle GPU", || {
            let gpus = daemon.client().call(&ListGpus::default())?.gpus;
            let seconds = gpus.first().and_then(|gpu| gpu.idle_seconds);
            ensure!(seconds >= Some(least), "{gpus:?}");
            Ok(seconds)
        })
    };

    let before = await_idle(&daemon, 5.0)?;
    daemon.stop()?;
    daemon.restart()?;
    let after = await_idle(&daemon, 0.0)?;
    ensure!(after >= before, "{after:?} < {before:?}");
    Ok(())
}
