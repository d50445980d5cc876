//! The input checks that commands share.

use super::PROGRAM;
use anyhow::{Result, ensure};
use peermon_testbed::{LoopbackCluster, squeeze};

#[test]
fn mistakes_are_refused_or_pointed_out() -> Result<()> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    lab.start("sources.secrets.known = '/dev/null'")?;
    lab.shows(0, "nodes", "n1")?;
    let rule = "groups: [{name: a, rules: [{alert: A, expr: up, labels: {severity: critcal}}]}]";
    let rules = lab.write("rules.yml", rule)?;
    let empty = lab.write("empty.yml", "groups: []")?;
    let no_jobs = lab.write("prometheus.yml", "global: {external_labels: {site: a}}")?;
    let no_settings = lab.write("settings.json", "{}")?;
    let scrape = "source add prometheus http://127.0.0.1:1/";

    let check = |line: &str, succeeds: bool, expected: &str| -> Result<String> {
        let result = lab.command(0, line).output()?;
        let text = squeeze(&String::from_utf8([result.stdout, result.stderr].concat())?);
        let is_expected = result.status.success() == succeeds && text.contains(expected);
        ensure!(is_expected, "{line}: {text}");
        Ok(text)
    };
    for (line, expected) in [
        ("push a 1 --label a=1 --label a=2", "given twice"),
        (
            "service add a --port 1 --label a=1 --label a=2",
            "given twice",
        ),
        (
            "alert rule add a --annotation a=1 --annotation a=2",
            "given twice",
        ),
        (&format!("{scrape} --set a=1 --set a=2"), "given twice"),
        (&format!("{scrape} --name a --set name=b"), "given twice"),
        ("push a 1 --label team!=ops", "invalid label name"),
        (
            "alert rule add a --when up --label node=a",
            "sets the label node",
        ),
        ("config set labels.job a", "--from-members"),
        ("alert rule add a --when cpu.busy>90", "write 90%"),
        ("wait cpu.busy>90", "write 90%"),
        ("watch channel add a mem.available<10%", "is in bytes"),
        (&format!("import {empty} --prune"), "--allow-empty"),
        (&format!("import {rules} {empty} --prune"), "--allow-empty"),
        (&format!("import {no_jobs}"), "would be removed"),
        (
            &format!("config import {no_settings} --prune"),
            "--allow-empty",
        ),
    ] {
        check(line, false, expected)?;
    }

    for (line, expected) in [
        ("push a 1 --label job=b", "becomes exported_job"),
        (&*format!("import {rules}"), "did you mean critical?"),
        (
            &format!("import {empty} --prune --allow-empty"),
            "Removed rule A",
        ),
        (
            "alert rule add a --when up --label severity=critical",
            "counts as warning",
        ),
        (
            "alert rule add a --when node_filesystem_size_bytes{mountpint!='/'}",
            "did you mean mountpoint?",
        ),
        (
            &format!("{scrape} --name a --set token=secret:gone"),
            "[sources.secrets]",
        ),
        ("source add exec raid --name raid", "[sources.commands]"),
        ("path mesh add a", "Saved"),
        ("path mesh add a --zones", "replaced the schedule a"),
        ("drain n1 --reason disk", "Drained"),
        ("drain n1", "replaced the drain of n1 (disk)"),
    ] {
        check(line, true, expected)?;
    }
    let text = check(
        &format!("{scrape} --name b --set token=secret:known"),
        true,
        "Added",
    )?;
    ensure!(!text.contains("[sources.secrets]"), "{text}");
    Ok(())
}
