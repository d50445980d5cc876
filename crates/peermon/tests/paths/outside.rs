//! Tests with programs outside the cluster, which run on host B.

use super::fixture::{A, B, BINARY, Lab, assert_fails, link};
use anyhow::{Context, Result, ensure};
use peermon_diagnosis::{Direction, Report, Verdict, export};
use peermon_testbed::{TestDir, require_program, skip, stdout};
use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
#[ignore = "system: needs network namespaces"]
fn stamp_interoperates_with_scapy() -> Result<()> {
    if require_program("scapy", "python3-scapy").is_none() {
        return Ok(());
    }
    link(0, 0).config("path.reflector = true").run(|lab| {
        lab.python(&lab.path.hosts[B], include_str!("stamp.py"))?;
        let probes = lab
            .test("a stamp://10.77.1.1 --duration 1s")?
            .measurements
            .latency
            .context("no probes")?;
        assert!(probes.loss() < 0.5, "{probes:?}");
        assert!((1e-6..1.0).contains(&probes.rtt.context("no round trip")?.min_seconds));
        Ok(())
    })
}

#[test]
#[ignore = "system: needs network namespaces"]
fn iperf3_server_is_measured_both_ways() -> Result<()> {
    if require_program("iperf3", "iperf3").is_none() {
        return Ok(());
    }
    link(20, 0).run(|lab| {
        lab.shell(B, "iperf3 --server --daemon")?;
        assert_fails(lab.test("a iperf3://10.77.1.1:1"), "Connection refused");
        let report = lab.test("a iperf3://10.77.1.1 --quick")?;
        ensure!(report.measurements.latency.is_some(), "no idle round trip");
        check_transfers(&report)
    })
}

#[test]
#[ignore = "system: needs network namespaces"]
fn standalone_client_needs_a_ticket() -> Result<()> {
    link(20, 0).config("path.max_duration = '1s'").run(|lab| {
        let client = SmallClient::build()?;
        let run = |arguments: &[&str]| client.run(lab, arguments);

        let first = ticket(lab)?;
        let second = ticket(lab)?;
        assert_fails(run(&["http://10.77.0.1:19814"]), "ticket is invalid");
        let named = run(&[&first])?;
        check_transfers(&named)?;
        ensure!(
            named.verdict != Verdict::Ok && named.summary.contains("peermon path URL"),
            export::text(&named)
        );
        assert_fails(run(&[&first]), "ticket is invalid");

        let named = named.measurements.b;
        let anonymous = run(&[&second, "--anonymize"])?.measurements.b;
        assert_eq!(named.id, anonymous.id);
        assert!(named.name != anonymous.name && anonymous.address.is_none());
        assert!(named.facts.sysctl("net.ipv4.tcp_rmem").is_some());
        Ok(())
    })
}

#[test]
#[ignore = "system: needs network namespaces"]
fn standalone_client_reports_stalls_and_loss() -> Result<()> {
    let client = SmallClient::build()?;
    for (dropped, rule) in [
        ("meta length > 1400", "stalled_transfer"),
        ("meta length > 1400 numgen inc mod 33 == 0", "loss"),
    ] {
        link(20, 0).config("path.max_duration = '2s'").run(|lab| {
            lab.drop_from(A, dropped)?;
            lab.drop_from(B, dropped)?;
            let report = client.run(lab, &[&ticket(lab)?])?;
            for direction in [Direction::Forward, Direction::Reverse] {
                let mut findings = report.findings.iter();
                let is_found =
                    findings.any(|it| it.rule == rule && it.direction == Some(direction));
                ensure!(is_found, export::text(&report));
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "release/network: needs Wine and a cross compiler; see clients/path/build-for-wine.sh"]
fn windows_client_runs_under_wine() -> Result<()> {
    let libraries = stdout(
        Command::new("rustc").args(["--print=target-libdir", "--target=x86_64-pc-windows-msvc"]),
    )?;
    let has_target =
        Path::new(libraries.trim()).is_dir() || std::env::var_os("WINDOWS_SYSROOT").is_some();
    if !has_target || peermon_testbed::find_program("wine").is_err() {
        skip("Wine or Rust's Windows target is not installed");
        return Ok(());
    }
    link(20, 0).run(|lab| {
        let directory = TestDir::new()?;
        let directory = directory.path();
        stdout(Command::new(source("clients/path/build-for-wine.sh")).arg(directory))?;

        let mut wine = lab.path.hosts[B].command("wine");
        wine.env("WINEPREFIX", directory.join("wine"))
            .arg(directory.join("peermon-path.exe"));
        let report: Report = serde_json::from_str(&stdout(wine.args(["--json", &ticket(lab)?]))?)?;
        assert_eq!(report.measurements.b.facts.system, "windows x86_64");
        check_transfers(&report)
    })
}

#[test]
#[ignore = "system: needs a browser"]
fn browser_test_finds_a_small_buffer() -> Result<()> {
    if !browser_available() {
        return Ok(());
    }
    link(20, 60)
        .config("path.browser = true\npath.max_duration = '2s'")
        .run(|lab| {
            lab.sysctl(B, "tcp_rmem=4096 32768 32768")?;
            let summary = stdout(
                lab.path.hosts[B]
                    .command("node")
                    .arg(source("web/e2e/path-test.mjs"))
                    .arg("http://10.77.0.1:19814"),
            )?;

            let tests: Vec<peermon_paths::api::PathTestSummary> = lab.json(A, "path list")?;
            let report = lab.test(&format!("show {}", tests[0].id))?;
            ensure!(summary.contains("receive buffer"), export::text(&report));
            check_transfers(&report)
        })
}

#[test]
#[ignore = "system: needs a browser"]
fn network_view_runs_a_test() -> Result<()> {
    if !browser_available() {
        return Ok(());
    }
    stdout(
        Command::new("node")
            .arg(source("web/e2e/network.mjs"))
            .arg(BINARY),
    )
    .map(drop)
}

/// `peermon-path`, in a directory that is also its user's home.
struct SmallClient(TestDir);

impl SmallClient {
    fn build() -> Result<SmallClient> {
        let home = TestDir::new()?;
        stdout(
            Command::new("rustc")
                .args(["--edition", "2024", "-o"])
                .arg(home.path().join("peermon-path"))
                .arg(source("clients/path/src/main.rs")),
        )?;
        Ok(SmallClient(home))
    }

    fn run(&self, lab: &Lab, arguments: &[&str]) -> Result<Report> {
        let home = self.0.path();
        let mut command = lab.path.hosts[B].command(home.join("peermon-path"));
        command.env("HOME", home).arg("--json").args(arguments);
        Ok(serde_json::from_str(&stdout(&mut command)?)?)
    }
}

fn browser_available() -> bool {
    if !peermon_http::has_web_ui() || !source("web/node_modules/playwright-core").is_dir() {
        skip("the web UI is not built: run `make web`");
        return false;
    }
    require_program("chromium", "chromium").is_some()
}

/// Checks that both directions of a 20 Mbit/s link carried data.
fn check_transfers(report: &Report) -> Result<()> {
    for leg in [&report.measurements.forward, &report.measurements.reverse] {
        ensure!(
            leg.throughput()
                .is_some_and(|rate| (5e5..4e7).contains(&rate)),
            export::text(report)
        );
    }
    Ok(())
}

fn ticket(lab: &Lab) -> Result<String> {
    Ok(lab.cli(A, "path ticket")?.trim().into())
}

fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path)
}
