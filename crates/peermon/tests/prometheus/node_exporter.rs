//! Compares the `node_*` metrics with a real node_exporter, and measures dashboard coverage.

use super::{TIMEOUT, get, start_daemon};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{Daemon, Process, TestDir, free_address, report, require_program, wait_for};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const FIXTURES: [&str; 3] = ["small-vm", "old-server", "large-numa"];

/// Prefixes of metrics whose values come from system calls and so change between scrapes.
const VOLATILE: &[&str] = &[
    "node_time",
    "node_filesystem_avail",
    "node_filesystem_free",
    "node_filesystem_files",
];

/// Values by metric name and label set. Labels have the form `name=value`.
type Scrape = BTreeMap<String, BTreeMap<BTreeSet<String>, f64>>;

#[test]
#[ignore = "system: needs node_exporter"]
fn node_metrics_match_node_exporter() -> Result<()> {
    let Some(program) = require_program("prometheus-node-exporter", "prometheus-node-exporter")
    else {
        return Ok(());
    };

    let mut differences = Vec::new();
    for fixture in FIXTURES {
        let host = FixtureHost::start(fixture)?;
        let expected = scrape_node_exporter(&program, &host.root)?;
        let actual = host.scrape()?;

        let mut compared = 0;
        for (name, actual) in actual.iter().filter(|(name, _)| name.starts_with("node_")) {
            let Some(expected) = expected.get(name) else {
                // A few metrics are newer than the installed node_exporter.
                continue;
            };
            let label_sets: BTreeSet<_> = actual.keys().chain(expected.keys()).collect();
            for labels in label_sets {
                if is_known_difference(name, labels) {
                    continue;
                }
                compared += 1;
                let actual = actual.get(labels);
                let expected = expected.get(labels);
                if !actual
                    .zip(expected)
                    .is_some_and(|(a, b)| values_match(name, *a, *b))
                {
                    differences.push(format!(
                        "{fixture}: {name} {labels:?}: {actual:?}, expected {expected:?}"
                    ));
                }
            }
        }
        report(&format!("{fixture}: compared {compared} series"));
        ensure!(compared > 450, "too few series in common");
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

#[test]
fn dashboard_metrics_are_served() -> Result<()> {
    let list = std::fs::read_to_string(testdata("node-exporter/dashboard-metrics.txt"))?;
    let mut missing: Vec<_> = list.lines().filter(|line| !line.starts_with('#')).collect();
    let total = missing.len();

    for fixture in FIXTURES {
        let served = FixtureHost::start(fixture)?.scrape()?;
        missing.retain(|name| !served.contains_key(*name));
    }

    let served = total - missing.len();
    let percent = 100.0 * served as f64 / total as f64;
    report(&format!(
        "Node Exporter Full: {served} of {total} metrics ({percent:.1}%); missing: {missing:?}"
    ));
    ensure!(percent >= 98.0, "coverage is below 98%");
    Ok(())
}

fn is_known_difference(name: &str, labels: &BTreeSet<String>) -> bool {
    let has = |label: &str, value: &str| labels.contains(&format!("{label}={value}"));
    match name {
        // The two programs have different collectors.
        "node_scrape_collector_duration_seconds" | "node_scrape_collector_success" => true,
        // node_exporter 1.5 skips operations 35 and 36 of RFC 7530 and mislabels the next three.
        "node_nfsd_requests_total" => {
            has("proto", "4")
                && [
                    "SetClientID",
                    "SetClientIDConfirm",
                    "Verify",
                    "Write",
                    "RelLockOwner",
                ]
                .iter()
                .any(|method| has("method", method))
        }
        // The overlay's bonds exist only in sysfs, and peermon lists interfaces from procfs.
        "node_network_info" | "node_network_up" => has("device", "bond7") || has("device", "bond8"),
        // node_exporter 1.5 does not know this state.
        "node_zfs_zpool_state" => has("state", "suspended"),
        // peermon omits disconnected and faulty sensors.
        "node_hwmon_temp_celsius" => {
            has("chip", "w83627ehf") && (has("sensor", "temp2") || has("sensor", "temp3"))
        }
        // peermon omits compressed RAM disks and optical drives.
        _ => has("device", "zram0") || has("device", "sr0"),
    }
}

fn values_match(name: &str, actual: f64, expected: f64) -> bool {
    VOLATILE.iter().any(|prefix| name.starts_with(prefix))
        || (actual - expected).abs() <= expected.abs() * 1e-12
}

/// A daemon that monitors a fixture, extended with `testdata/node-exporter/overlay`.
struct FixtureHost {
    root: PathBuf,
    http: SocketAddr,
    _daemon: Daemon,
    _directory: TestDir,
}

impl FixtureHost {
    fn start(fixture: &str) -> Result<Self> {
        let directory = TestDir::new()?;
        let root = directory.path().join("root");
        for source in [fixture, "node-exporter/overlay"] {
            let status = Command::new("cp")
                .arg("-RT")
                .arg(testdata(source))
                .arg(&root)
                .status()?;
            ensure!(status.success(), "cannot copy {source}");
        }

        // Both programs find the host's namespaces through its init process.
        std::fs::create_dir_all(root.join("proc/1"))?;
        std::os::unix::fs::symlink("../net", root.join("proc/1/net"))?;
        std::fs::write(root.join("proc/1/mounts"), "/dev/sda1 / ext4 rw 0 0\n")?;

        let (daemon, http) =
            start_daemon(&directory, vec![format!("--host-root={}", root.display())])?;
        Ok(FixtureHost {
            root,
            http,
            _daemon: daemon,
            _directory: directory,
        })
    }

    /// Scrapes the daemon once all collectors have succeeded.
    fn scrape(&self) -> Result<Scrape> {
        let mut metrics = Scrape::new();
        wait_for("all collectors to succeed", TIMEOUT, || {
            metrics = scrape(self.http)?;
            let collectors = metrics
                .get("node_scrape_collector_success")
                .ok_or("no samples")?;
            match collectors.iter().find(|(_, success)| **success == 0.0) {
                Some((collector, _)) => Err(format!("{collector:?} failed")),
                None if !metrics.contains_key("node_filesystem_size_bytes") => {
                    Err("no file systems".into())
                }
                None => Ok(()),
            }
        })?;
        Ok(metrics)
    }
}

fn scrape_node_exporter(program: &Path, root: &Path) -> Result<Scrape> {
    let address = free_address()?;
    let root = root.display();
    let _exporter = Command::new(program)
        .arg(format!("--web.listen-address={address}"))
        .arg(format!("--path.rootfs={root}"))
        .arg(format!("--path.procfs={root}/proc"))
        .arg(format!("--path.sysfs={root}/sys"))
        .arg("--no-collector.netdev.netlink")
        // Debian's build hides the loopback interface by default.
        .arg("--collector.netdev.device-exclude=^$")
        .arg("--collector.meminfo_numa")
        .stderr(Stdio::null())
        .spawn()
        .map(Process::from)
        .context("starting node_exporter")?;
    wait_for("node_exporter to respond", TIMEOUT, || {
        get(address, "/").map(drop)
    })?;
    scrape(address).map_err(anyhow::Error::msg)
}

fn scrape(address: SocketAddr) -> Result<Scrape, String> {
    let (_, body) = get(address, "/metrics")?;
    let mut metrics = Scrape::new();
    for line in body.lines().filter(|line| !line.starts_with('#')) {
        let (series, value) = line.rsplit_once(' ').ok_or(line)?;
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        // Prometheus treats empty labels as absent. node_exporter 1.5 has no `adminstate` label.
        let labels = labels
            .trim_end_matches("\"}")
            .split("\",")
            .filter_map(|label| label.split_once("=\""))
            .filter(|(label, value)| !value.is_empty() && *label != "adminstate")
            .map(|(label, value)| format!("{label}={value}"))
            .collect();
        let value = value.parse().map_err(|_| line)?;
        metrics
            .entry(name.into())
            .or_default()
            .insert(labels, value);
    }
    Ok(metrics)
}

fn testdata(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../testdata")
        .join(path)
}
