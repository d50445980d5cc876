//! The default rules, fed by the real collectors.

use super::fixture::{BINARY, Lab};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{Testbed, WITHOUT_PROBES, contains, eventually};
use serde_json::Value;

/// Starts a daemon with a small file system that other tests cannot see, and returns its PID.
pub(crate) fn with_private_disk() -> Result<(Lab, String, u32)> {
    let mut lab = Lab::start(0)?;
    let disk = lab.path("disk");
    std::fs::create_dir(&disk)?;
    let mount = format!("mount -t tmpfs -o size=1m small {disk}");
    lab.add_wrapped(
        &format!("exec unshare -m sh -c '{mount} && exec \"$@\"' sh \"$@\""),
        "",
    )?;
    let pid = lab.daemons[0].pid().context("not running")?;
    Ok((lab, disk, pid))
}

#[test]
#[ignore = "system: needs root to mount a file system"]
fn full_file_system_fires() -> Result<()> {
    if !Testbed::available_or_skip() {
        return Ok(());
    }
    let (lab, disk, pid) = with_private_disk()?;
    lab.add_webhook(&format!("--group-wait 0 --match mountpoint={disk}"))?;
    let error = std::fs::write(format!("/proc/{pid}/root{disk}/filler"), vec![1; 2 << 20]).err();
    ensure!(error.is_some_and(|error| error.kind() == std::io::ErrorKind::StorageFull));

    lab.expect_messages("filesystem-full", &[("FIRING", "n0")])?;
    contains(
        &lab.messages("filesystem-full")[0].to_string(),
        &format!("{disk} on n0 is 100 % full"),
    )
}

#[test]
fn mount_that_all_nodes_lack_from_boot_is_one_alert() -> Result<()> {
    let mut lab = Lab::start(0)?;
    write_host(&lab, 0)?;
    lab.write("host/etc/fstab", "nas:/home /home nfs defaults 0 0")?;
    let config = format!(
        "host_root = {:?}\nprobes.without = ['resolver', 'ssh', 'time', 'write']",
        lab.path("host")
    );
    for _ in 0..2 {
        let mut spec = lab.spec()?.with_config(&config);
        spec.config = spec.config.replace(WITHOUT_PROBES, "");
        lab.launch(BINARY.as_ref(), spec)?;
    }
    lab.converge()?;

    let message = "on most running nodes: file system /home is not mounted";
    for node in 0..2 {
        lab.expect(node, "alert list", message)?;
    }
    lab.expect(0, "nodes", "mount")?;
    lab.add_webhook("--group-wait 0 --match probe=mount")?;
    lab.shell(0, "alert rule add probe-failing --for 1s")?;
    eventually("the message", || {
        let messages = lab.messages("probe-failing");
        let [sent] = &messages[..] else {
            anyhow::bail!("{messages:?}")
        };
        ensure!(sent["alerts"].as_array().map(Vec::len) == Some(1), "{sent}");
        contains(&sent.to_string(), message)
    })
}

/// Writes the kernel's files for a machine that is hot and busy, and broken if `faults` is not 0.
fn write_host(lab: &Lab, faults: u64) -> Result<()> {
    let pick = |healthy: &str, broken: &str| if faults == 0 { healthy } else { broken }.to_string();
    let stall = format!(
        "avg10=0.00 avg60=0.00 avg300=0.00 total={}\n",
        faults * 1_000_000
    );
    let data = pick("rw", "ro");
    let archive = "/dev/sdc /archive ext4 ro 0 0";
    let mounts = format!("/dev/sdb /data ext4 {data} 0 0\n{archive}\n");
    let disks = pick("[2/2] [UU]", "[2/1] [U_]");
    let errors = faults * 100;
    for (name, text) in [
        ("data/file", String::new()),
        ("archive/file", String::new()),
        ("proc/loadavg", "90.00 90.00 90.00 90/900 1\n".into()),
        ("proc/meminfo", std::fs::read_to_string("/proc/meminfo")?),
        ("proc/stat", std::fs::read_to_string("/proc/stat")?),
        ("proc/mounts", mounts.clone()),
        ("proc/1/mounts", mounts),
        ("proc/vmstat", format!("oom_kill {}\n", 7 + faults)),
        ("proc/pressure/memory", format!("some {stall}full {stall}")),
        (
            "proc/mdstat",
            format!("md0 : active raid1 sda1[0]\n      1024 blocks {disks}\n"),
        ),
        (
            "proc/net/dev",
            format!("a\nb\n eth0: 1 1 {errors} 0 0 0 0 0 1 1 0 0 0 0 0 0\n"),
        ),
        (
            "sys/devices/system/edac/mc/mc0/ce_count",
            errors.to_string(),
        ),
        (
            "sys/devices/system/edac/mc/mc0/ue_count",
            faults.to_string(),
        ),
        ("sys/class/hwmon/hwmon0/name", "chip".into()),
        ("sys/class/hwmon/hwmon0/temp1_input", "95000".into()),
        ("sys/class/hwmon/hwmon0/temp2_input", pick("70000", "86000")),
        ("sys/class/hwmon/hwmon0/temp2_crit", "85000".into()),
    ] {
        let name = format!("host/{name}");
        if std::fs::read_to_string(lab.path(&name)).ok().as_ref() != Some(&text) {
            lab.write(&name, &text)?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "release/daemons: slow"]
fn kernel_faults_meet_their_rules_and_load_does_not() -> Result<()> {
    let mut lab = Lab::start(0)?;
    write_host(&lab, 0)?;
    lab.add(
        BINARY.as_ref(),
        &format!("host_root = {:?}", lab.path("host")),
    )?;
    for metric in [
        "node_filesystem_readonly",
        "peermon_mem_errors_corrected_total",
        "node_vmstat_oom_kill",
        "node_hwmon_temp_crit_celsius",
    ] {
        lab.expect(0, "metrics", metric)?;
    }
    let alerts = lab.list(0, "alert list")?;
    // The imitated host lacks the files of some collectors.
    let is_expected = |name: &Value| name == "filesystem-full" || name == "monitoring-problem";
    ensure!(
        alerts.iter().all(|alert| is_expected(&alert["name"])),
        "{alerts:?}"
    );

    let mut faults = 0;
    for message in [
        "/data on n0 has become read-only",
        "killed a process",
        "waiting for memory",
        "RAID array md0 on n0 is missing 1",
        "eth0 on n0 has errors",
        "has had uncorrectable errors",
        "memory errors within an hour",
        "reads 86",
    ] {
        eventually("the alert", || {
            faults += 1;
            write_host(&lab, faults)?;
            contains(&lab.shell(0, "alert list")?, message)
        })?;
    }
    let list = lab.shell(0, "alert list")?;
    ensure!(
        !list.contains("/archive") && !list.contains("reads 95"),
        "{list}"
    );
    Ok(())
}

#[test]
fn problems_of_the_daemon_are_sent_until_they_end() -> Result<()> {
    let mut lab = Lab::start(0)?;
    lab.add(BINARY.as_ref(), "history.directory = '/dev/null/store'")?;
    lab.add_webhook("--group-wait 0 --group-by component")?;
    lab.shell(
        0,
        "alert rule add monitoring-problem --for 0s --keep-firing-for 0s",
    )?;
    lab.shell(0, "alert receiver add beat --heartbeat http://127.0.0.1:9/")?;
    let await_message = |status: &str, component: &str| {
        eventually("the message", || {
            let messages = lab.messages("monitoring-problem");
            let mut sent = messages.iter().filter(|m| m["status"] == status);
            ensure!(
                sent.any(|m| m["commonLabels"]["component"] == component),
                "{messages:?}"
            );
            Ok(())
        })
    };

    await_message("firing", "state-directory")?;
    await_message("firing", "alerts.receiver.beat")?;
    lab.shell(0, "alert receiver remove beat")?;
    await_message("resolved", "alerts.receiver.beat")
}
