//! A hardware fault from its report to its acknowledgement.

use super::fixture::{BINARY, start, start_with};
use anyhow::{Result, ensure};
use peermon_testbed::{TestDir, WITHOUT_PROBES, eventually, free_address, stdout};
use std::fs;
use std::process::Command;

const SURVEY: &str = r#"{"lacks_smartctl": false, "drives": {
    "nvme0": {"health": {"failure": "it has become read-only"}}
}}"#;

#[test]
fn faults_change_placement_until_an_administrator_acknowledges_them() -> Result<()> {
    let dir = TestDir::new()?;
    let host = dir.path().join("host");
    for (file, text) in [
        ("run/peermon-hardware/drives.json", SURVEY),
        ("sys/devices/system/edac/mc/mc0/ue_count", "1"),
    ] {
        let file = host.join(file);
        fs::create_dir_all(file.parent().expect("a parent"))?;
        fs::write(file, text)?;
    }
    std::os::unix::fs::symlink("/proc", host.join("proc"))?;

    let first = start(&dir, "first")?;
    let token = first.run("invite")?;
    let mut sick = start_with(&dir, "sick", |spec| {
        spec.config += &format!("host_root = {host:?}\n");
    })?;
    sick.run(&format!("join {}", token.trim()))?;
    let shows = |command: &str, texts: &[&str]| {
        eventually("the output", || {
            let output = first.run(command)?;
            ensure!(texts.iter().all(|text| output.contains(text)), "{output}");
            Ok(())
        })
    };

    shows("best -n 2 --explain", &["memory controller mc0"])?;
    shows(
        "fault",
        &[
            "nvme0 is failing: it has become read-only",
            "the node is avoided",
        ],
    )?;
    shows(
        "alert list --json",
        &["hardware-fault", "Copy its data and replace it."],
    )?;

    first.run("fault acknowledge sick mc0")?;
    shows("status sick --health", &["is degraded"])?;
    shows("best -n 2 --explain", &["critical alert hardware-fault"])?;
    sick.run("fault acknowledge sick")?;
    eventually("the end of the drawback", || {
        let best = first.run("best -n 2 --explain")?;
        ensure!(!best.contains("critical alert"), "{best}");
        Ok(())
    })?;

    sick.kill()?;
    sick.restart()?;
    eventually("the acknowledgements", || {
        let faults = sick.run("fault list --nodes sick")?;
        ensure!(faults.matches("acknowledged by").count() == 2, "{faults}");
        Ok(())
    })?;
    shows("status sick --health", &["is healthy"])
}

#[test]
fn only_admins_see_evidence_from_a_restricted_kernel_log() -> Result<()> {
    const LINE: &str = "nvme nvme0: Disabling device after reset failure: payroll";
    const OTHER_PROBES_OFF: &str = "probes.without = ['sockets', 'resolver', 'mount', 'write', \
        'fork', 'limits', 'ssh', 'time', 'cpu', 'space']\n";
    for (setting, is_public) in [("0", true), ("1", false)] {
        let dir = TestDir::new()?;
        let host = dir.path().join("host");
        for (file, text) in [
            ("dev/kmsg", &*format!("3,1,0,-;{LINE}\n")),
            ("proc/sys/kernel/dmesg_restrict", setting),
            ("proc/stat", "cpu0 1 0 1 1"),
        ] {
            let file = host.join(file);
            fs::create_dir_all(file.parent().expect("a parent"))?;
            fs::write(file, text)?;
        }
        let http = free_address()?;
        let node = start_with(&dir, "sick", |spec| {
            spec.http = Some(http);
            // Turning off the probe `kmsg` would stop all use of the log.
            spec.config = spec.config.replace(WITHOUT_PROBES, OTHER_PROBES_OFF);
            spec.config += &format!("host_root = {host:?}\n");
        })?;
        eventually("the evidence", || {
            let output = node.run("fault")?;
            ensure!(output.contains("payroll"), "{output}");
            Ok(())
        })?;

        let url = format!("http://{http}");
        let output = stdout(Command::new(BINARY).args(["--api", &url, "fault"]))?;
        ensure!(output.contains("nvme0 was disabled"), "{output}");
        ensure!(output.contains("payroll") == is_public, "{output}");
    }
    Ok(())
}
