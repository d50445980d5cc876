//! Prometheus's rule files and unit tests.

use super::defaults::with_private_disk;
use super::fixture::{BINARY, Lab};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{TestDir, Testbed, contains, eventually, require_program};
use serde_json::Value;
use std::process::Command;

const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/alerts/data");

/// Runs `alert check` without a daemon. Returns whether it succeeded, and its standard output.
fn check(arguments: &[&str]) -> Result<(bool, String)> {
    let output = Command::new(BINARY)
        .args(["alert", "check"])
        .args(arguments)
        .env("PEERMON_API", "/nonexistent")
        .current_dir(DATA)
        .output()?;
    Ok((output.status.success(), String::from_utf8(output.stdout)?))
}

#[test]
fn check_runs_unit_tests_and_shows_the_differences() -> Result<()> {
    let (ok, text) = check(&["rules.yml", "../data/passing.yml", "templates-test.yml"])?;
    ensure!(ok, "{text}");
    contains(&text, "rules.yml: ok, 4 rules")?;
    contains(&text, "passing.yml: ok, 10 of 10 test cases passed")?;

    let (ok, text) = check(&["failing.yml"])?;
    ensure!(!ok);
    for part in [
        "failing.yml:13:20: wrong expectations: HighTraffic at 2m",
        "-   summary: \"Api gets 3k requests/s\"",
        "+   summary: \"Api gets 2k requests/s\"",
        "- {} 2001\n  + {} 2000",
        "FAILED, 1 of 3 test cases passed",
    ] {
        contains(&text, part)?;
    }

    let (ok, text) = check(&["failing.yml", "--json"])?;
    let reports: Value = serde_json::from_str(&text)?;
    ensure!(!ok && reports[0]["failures"][1]["line"] == 18, "{text}");
    Ok(())
}

#[test]
#[ignore = "system: needs Prometheus"]
fn promtool_agrees_on_the_same_files() -> Result<()> {
    let Some(promtool) = require_program("promtool", "prometheus") else {
        return Ok(());
    };
    for (file, failures) in [
        ("passing.yml", 0),
        ("templates-test.yml", 0),
        ("failing.yml", 2),
    ] {
        let output = Command::new(&promtool)
            .args(["test", "rules", file])
            .current_dir(DATA)
            .output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.success() == (failures == 0), "{text}");
        ensure!(text.matches(" exp:").count() == failures, "{text}");
    }
    Ok(())
}

#[test]
fn check_reports_each_mistake_with_its_position() -> Result<()> {
    let directory = TestDir::new()?;
    let yaml = "groups:\n- name: g\n  rules:\n  - alert: A\n    expr: x >> 1\n  - alert: B\n";
    for (name, text, expected) in [
        ("a.yml", yaml, "a.yml:5:11: rule A, `expr`, column 4"),
        ("a.rules", yaml, "a.rules:6:12: rule B: `expr` is missing"),
        (
            "b",
            "[rules.c]\nfor = 1\nwhen = 'x >> 1'",
            "b:3:1: rule c, `when`, column 4",
        ),
        (
            "c.toml",
            "[rules.c]\nwhn = 'x'",
            "c.toml:2:1: unknown field `whn`",
        ),
        (
            "e.toml",
            "[rules.c]\nwhen = 'x'\nrecord = 'node_load1'",
            "e.toml:1:8: rule c: node_load1 belongs to peermon",
        ),
        (
            "f.toml",
            "[rules.c]\nwhen = 'cpu.bussy > 0'",
            "f.toml:2:1: rule c, `when`, column 1",
        ),
        (
            "g.toml",
            "[receivers.r]\nkind = 'command'\ntarget = 'page'",
            "g.toml: receiver r: say which nodes",
        ),
        (
            "d.yml",
            "rule_files: [none*]\ntests: []",
            "d.yml:1:14: no file matches none*",
        ),
    ] {
        let path = directory.path().join(name);
        std::fs::write(&path, text)?;
        let (ok, text) = check(&[&path.to_string_lossy()])?;
        ensure!(!ok, "{text}");
        contains(&text, expected)?;
    }
    Ok(())
}

#[test]
fn apply_prints_its_changes_and_dry_run_makes_none() -> Result<()> {
    let lab = Lab::start(1)?;
    let apply = |options: &str| lab.shell(0, &format!("import {DATA}/rules.yml {options}"));
    contains(&apply("")?, "HighTraffic.2, job:requests:rate5m")?;
    contains(&apply("")?, "4 rules: 0 changes")?;
    contains(
        &lab.shell(0, "alert rule list DiskFull")?,
        "humanizePercentage",
    )?;

    lab.shell(
        0,
        "alert rule add DiskFull --keep-firing-for 1m --annotation 'runbook=a, b'",
    )?;
    lab.shell(0, "alert rule add extra --when 'x > 1'")?;
    lab.shell(0, "alert rule remove oom-kill")?;
    let before = lab.list(0, "alert rule list")?;
    contains(
        &apply("--prune --dry-run")?,
        "Would change rule DiskFull (annotations, keep_firing_for)\n\
         Would restore the default rule oom-kill (enabled)\n\
         Would remove rule extra\n",
    )?;
    ensure!(lab.list(0, "alert rule list")? == before);
    contains(&apply("--prune")?, "Removed rule extra")
}

#[test]
fn too_many_rules_change_nothing() -> Result<()> {
    let lab = Lab::start(1)?;
    let before = lab.list(0, "alert rule list")?;
    let rules = (0..1001).map(|index| format!("  - {{alert: A{index}, expr: x}}\n"));
    let rules: String = rules.collect();
    lab.write(
        "many.yml",
        &format!("groups:\n- name: g\n  rules:\n{rules}"),
    )?;
    lab.expect_error("import many.yml", "the limit is 1000 rules")?;
    ensure!(lab.list(0, "alert rule list")? == before);
    Ok(())
}

#[test]
#[ignore = "system: needs root to mount a file system"]
fn full_file_system_fires_an_imported_rule() -> Result<()> {
    if !Testbed::available_or_skip() {
        return Ok(());
    }
    let (lab, disk, pid) = with_private_disk()?;
    lab.add_webhook(&format!("--group-wait 0 --match mountpoint={disk}"))?;
    lab.shell(0, &format!("import {DATA}/rules.yml"))?;
    let error = std::fs::write(format!("/proc/{pid}/root{disk}/filler"), vec![1; 2 << 20]).err();
    ensure!(error.is_some_and(|error| error.kind() == std::io::ErrorKind::StorageFull));

    eventually("the message", || {
        let messages = lab.messages("DiskFull");
        let alert = &messages.first().context("no message")?["alerts"][0];
        ensure!(
            alert["annotations"]["summary"] == format!("{disk} on n0 is full"),
            "{alert}"
        );
        ensure!(
            alert["annotations"]["description"] == "0% of the tmpfs is free",
            "{alert}"
        );
        ensure!(alert["labels"]["node"].is_null(), "{alert}");
        ensure!(alert["labels"]["severity"] == "page", "{alert}");
        Ok(())
    })?;
    lab.expect(0, "alert list --verbose", "firing, critical")
}
