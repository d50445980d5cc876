//! Hardware faults with the real smartctl, systemd, ipmitool and Slurm, as
//! `docs/guides/hardware.md` has them.

use super::jobs::check_passes;
use super::{await_metrics, programs, slurm};
use crate::export::fixture::{command, daemon, isolated};
use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, GetStatus};
use peermon_testbed::{Daemon, Process, eventually, skip, stdout};
use std::fs;
use std::path::Path;
use std::process::Command;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/protocols");
const PACKAGING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging");
const GUIDE: &str = include_str!("../../../../docs/guides/hardware.md");

/// The console port shows when the emulator has started.
const BMC_CONFIG: &str = r#"
name "test"
set_working_mc 0x20
startlan 1
addr 127.0.0.1 623
priv_limit admin
allowed_auths_user md5
guid a123456789abcdefa123456789abcdef
endlan
user 2 true "monitor" "secret" user 10 md5
"#;

/// Returns the guide's code block that contains `text`.
fn example(text: &str) -> Result<&'static str> {
    let mut blocks = GUIDE.split("```").skip(1).step_by(2);
    let block = blocks.find(|block| block.contains(text));
    let (_language, code) = block
        .and_then(|b| b.split_once('\n'))
        .context("no such example")?;
    Ok(code)
}

/// Runs the guide's commands that contain `text` against a daemon.
fn run_example(daemon: &Daemon, text: &str) -> Result<String> {
    eventually("the daemon", || {
        Ok(daemon.client().call(&GetStatus {}).map(drop)?)
    })?;
    let script = format!(
        "peermon() {{ \"$0\" --api \"$API\" \"$@\"; }}\n{}",
        example(text)?
    );
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script, env!("CARGO_BIN_EXE_peermon")]);
    stdout(shell.env("API", daemon.socket()))
}

#[test]
#[ignore = "release/hardware: emulates a machine for several minutes"]
fn failing_nvme_drive_raises_an_alert_with_the_packaged_privileges() -> Result<()> {
    let needed = [
        ("qemu-system-x86_64", "qemu-system-x86"),
        ("busybox", "busybox-static"),
        ("smartctl", "smartmontools"),
        ("systemctl", "systemd"),
    ];
    if !cfg!(target_arch = "x86_64") {
        skip("the guest needs an x86_64 host");
        return Ok(());
    }
    if programs(needed).is_none() {
        return Ok(());
    }
    let kernel = Path::new(env!("CARGO_TARGET_TMPDIR")).join("guest-kernel");
    if !kernel.join("boot").exists() {
        skip("there is no kernel for the guest; run `make test-release PART=hardware`");
        return Ok(());
    }
    let peermon = std::env::var("GUEST_PEERMON");
    let mut guest = Command::new("bash");
    guest
        .arg(format!("{SCRIPTS}/hardware-guest.sh"))
        .arg(kernel);
    check_passes(guest.arg(peermon.as_deref().unwrap_or(env!("CARGO_BIN_EXE_peermon"))))
}

#[test]
#[ignore = "release/hardware: needs an IPMI emulator"]
fn bmc_sensor_beyond_its_limit_raises_an_alert() -> Result<()> {
    let Some([emulator, _]) = programs([("ipmi_sim", "openipmi"), ("ipmitool", "ipmitool")]) else {
        return Ok(());
    };
    isolated(move |directory| {
        let path = directory.path();
        fs::write(path.join("lan.conf"), BMC_CONFIG)?;
        fs::write(path.join("bmc.password"), "secret\n")?;
        let arguments = format!("-c lan.conf -f {SCRIPTS}/bmc.emu -s . -n");
        let _bmc = Process::spawn(&mut command(&emulator, path, &arguments))?;

        let config = example("bmc-sensors")?
            .replace("/usr/share/peermon", PACKAGING)
            .replace("/etc/peermon", &path.to_string_lossy())
            .replace("node7-bmc", "127.0.0.1")
            .replace("\"1m\"", "\"2s\"");
        let node = daemon(directory, 0, &config)?;
        run_example(&node, "ipmi_sensor_state")?;

        await_metrics(&[&["ipmi_sensor_value{", r#"name="Fan 1""#, " 200;"]])?;
        eventually("the alert", || {
            let alerts = node.run("alert list")?;
            ensure!(
                alerts.contains("Inlet Temp") && !alerts.contains("Fan 1"),
                "{alerts}"
            );
            Ok(())
        })
    })
}

#[test]
#[ignore = "release/hardware: starts Slurm"]
fn severe_fault_drains_the_node_in_slurm() -> Result<()> {
    let Some([slurmctld, sinfo]) =
        programs([("slurmctld", "slurmctld"), ("sinfo", "slurm-client")])
    else {
        return Ok(());
    };
    isolated(move |directory| {
        let path = directory.path();
        let file = path.join("slurm.conf");
        fs::write(&file, slurm::configuration(path).replace("=n1", "=n0"))?;
        let slurm = |program: &Path, arguments| {
            let mut command = command(program, path, arguments);
            command.env("SLURM_CONF", &file);
            command
        };
        let _controller = Process::serve(slurm(&slurmctld, "-D"), 6817)?;

        let counts = path.join("host/sys/devices/system/edac/mc/mc0");
        fs::create_dir_all(&counts)?;
        fs::write(counts.join("ue_count"), "1")?;
        std::os::unix::fs::symlink("/proc", path.join("host/proc"))?;
        // The test runs as root, so it needs no sudo.
        let without_sudo = format!("env SLURM_CONF={}", file.display());
        let commands = example("[alerts.commands]")?.replace("sudo", &without_sudo);
        let node = daemon(
            directory,
            0,
            &format!("host_root = {:?}\n{commands}", path.join("host")),
        )?;
        run_example(&node, "--run slurm-drain")?;

        eventually("the drain", || {
            let reasons = stdout(&mut slurm(&sinfo, "--noheader --format %T:%E"))?;
            ensure!(reasons.contains("peermon: mc0 ecc"), "{reasons}");
            Ok(())
        })
    })
}
