//! Managing, replaying and displaying rules.

use super::fixture::Lab;
use anyhow::{Context, Result, ensure};
use peermon_testbed::{contains, eventually, http_get};
use std::path::Path;

#[test]
fn bad_rule_is_rejected_with_its_position_and_the_old_one_stays() -> Result<()> {
    let lab = Lab::start(1)?;
    lab.shell(0, "alert rule add queue --when 'app.queue > 5'")?;
    let before = lab.list(0, "alert rule list")?;

    lab.write(
        "bad.toml",
        "[rules.a]\nwhen = 'x > 1'\n[rules.queue]\nfor = '1m'\nwhen = 'x >> 1'",
    )?;
    lab.expect_error(
        "import bad.toml",
        "bad.toml:5:1: rule queue, `when`, column 4",
    )?;
    for (options, error) in [
        ("--when 'app.queue > > 5'", "column 13"),
        ("--when 'cpu.bussy > 5%'", "did you mean cpu.busy?"),
        ("--clear 'app.queue[5m]'", "expected an instant vector"),
        ("--message '{{ labels.x }}'", "did you mean `$labels`?"),
        ("--message '{% if value %}'", "this is a Go template"),
        ("--when 'count(app.queue) < 3' --drain", "actions need"),
    ] {
        lab.expect_error(&format!("alert rule add queue {options}"), error)?;
    }
    ensure!(lab.list(0, "alert rule list")? == before);

    lab.expect(0, "alert silence --nodes n7 2>&1", "no node is named n7")?;
    lab.shell(0, "push app.queue 9")?;
    lab.expect(0, "alert list", "app.queue > 5 on n0")?;
    lab.expect(0, "nodes 2>&1", "queue on n0")?;
    lab.expect(0, "nodes --json", "\"queue\"")?;
    lab.expect(0, "top --once", "▲ queue")?;
    let http = lab.daemons[0].spec().http.context("no HTTP address")?;
    eventually("the metric", || {
        contains(
            &http_get(http, "/metrics")?,
            "alerts_firing{alertname=\"queue\",severity=\"warning\"} 1",
        )
    })
}

#[test]
fn removing_something_unknown_names_the_command_that_lists_it() -> Result<()> {
    let lab = Lab::start(1)?;
    for kind in ["rule", "receiver", "silence"] {
        let hint = format!("peermon alert {kind} list");
        lab.expect_error(&format!("alert {kind} remove nothing"), &hint)?;
    }
    Ok(())
}

#[test]
fn exported_rules_use_known_metrics_and_restore_the_defaults() -> Result<()> {
    let lab = Lab::start(1)?;
    let before = lab.list(0, "alert rule list")?;
    lab.shell(0, "alert rule list --toml > rules.toml")?;
    lab.shell(0, "alert rule remove oom-kill")?;
    lab.shell(0, "alert rule add extra --when 'x > 1'")?;
    contains(&lab.shell(0, "alert rule list")?, "disabled")?;

    contains(
        &lab.shell(0, "import rules.toml --prune --json")?,
        "\"notes\": []",
    )?;
    ensure!(lab.list(0, "alert rule list")? == before);
    Ok(())
}

#[test]
fn recorded_sum_over_nodes_fires_with_its_annotations() -> Result<()> {
    let lab = Lab::start(2)?;
    lab.add_webhook("--group-wait 0")?;
    lab.write(
        "rules.toml",
        r#"
        [rules.total]
        when = 'sum(app.queue)'
        record = 'cluster:queue:sum'
        interval = '1s'
        [rules.long]
        when = 'cluster:queue:sum > 10'
        annotations = { summary = '{{ $value }} jobs', runbook = 'wiki/queue' }
        "#,
    )?;
    lab.shell(0, "import rules.toml")?;
    for node in 0..2 {
        lab.shell(node, "push app.queue 6")?;
    }
    eventually("the message", || {
        let sent = lab.messages("long").pop().context("no message")?;
        let annotations = &sent["alerts"][0]["annotations"];
        ensure!(annotations["summary"] == "12 jobs", "{sent}");
        ensure!(annotations["runbook"] == "wiki/queue", "{sent}");
        Ok(())
    })?;

    // It has no labels of its owner, so it matches the sum that it records, on every node.
    for node in 0..2 {
        let query = "query 'count(cluster:queue:sum == sum(app.queue)) * 777'";
        lab.expect(node, query, "777")?;
    }
    Ok(())
}

#[test]
fn replay_finds_an_episode_on_another_node() -> Result<()> {
    let lab = Lab::start(2)?;
    let command = "alert rule test --when 'app.queue > 5' --last 10m";
    lab.shell(1, "push app.queue 9")?;
    lab.expect(0, command, "ongoing")?;
    eventually("the episode", || {
        lab.shell(1, "push app.queue 1")?;
        let episodes = lab.list(0, command)?;
        ensure!(
            episodes.len() == 1 && episodes[0]["resolved"].is_number(),
            "{episodes:?}"
        );
        ensure!(episodes[0]["alert"]["node"] == "n1");
        Ok(())
    })?;
    ensure!(lab.list(0, &format!("{command} --for 4m"))?.is_empty());

    let both = "alert rule test --when 'count(mem.available > 1B) == 2' --last 10m";
    lab.expect(0, both, "ongoing")?;
    let short = "alert rule test --when 'avg_over_time(app.queue[10s]) > 5' --last 300d 2>&1";
    lab.expect(0, short, "miss alerts")
}

/// Returns the rule files in the guides below `directory`, with their extensions.
fn documented_rule_files(directory: &Path) -> Result<Vec<(&'static str, String)>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(documented_rule_files(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            for block in std::fs::read_to_string(&path)?.split("```") {
                match block.split_once('\n') {
                    Some(("toml", text)) if text.contains("[rules.") => {
                        files.push(("toml", text.into()));
                    }
                    Some(("yaml", text)) if text.starts_with("groups:") => {
                        files.push(("yml", text.into()));
                    }
                    _ => {}
                }
            }
        }
    }
    Ok(files)
}

#[test]
fn rule_files_in_the_guides_apply() -> Result<()> {
    let lab = Lab::start(1)?;
    let files = documented_rule_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs"))?;
    ensure!(files.len() >= 4, "{files:?}");
    for (extension, text) in files {
        // An alert of the test machine must not be mailed to the example's server.
        let text = text.replace("mail.example.org", "127.0.0.1:9");
        lab.write(&format!("rules.{extension}"), &text)?;
        lab.shell(0, &format!("alert check rules.{extension}"))?;
        lab.shell(0, &format!("import rules.{extension}"))?;
    }
    let rules = lab.list(0, "alert rule list")?;
    let disabled = rules.iter().filter(|rule| rule["enabled"] == false);
    ensure!(disabled.map(|rule| &rule["name"]).eq(["oom-kill"]));

    lab.write("typo.toml", "[rules.oom-kil]\nenabled = false")?;
    lab.expect_error("import typo.toml", "no default rule has this name")
}
