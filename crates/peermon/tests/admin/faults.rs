//! A hardware fault from its report to its acknowledgement.

use super::fixture::{start, start_with};
use anyhow::{Result, ensure};
use peermon_testbed::{TestDir, eventually};
use std::fs;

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
