//! A polled switch in the other features, and its failover.

use super::PROGRAM;
use anyhow::{Context, Result, ensure};
use peermon_testbed::{
    LoopbackCluster, Process, Signal, Webhook, combined_output, eventually, report,
    require_program, skip,
};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

const INTERVAL_SECONDS: f64 = 2.0;
/// The samples that may die with their poller.
const UNSAVED_SECONDS: f64 = 15.0;
const SWITCH: &str = r#"
echo "port.up{port=\"p10\"} 0"
echo "port.up{port=\"p2\",alias=\"uplink\"} 1"
echo "switch.clock $(date +%s)"
"#;

/// Starts three nodes that may poll `sw1`, and returns the index of the one that does.
fn start_with_switch() -> Result<(LoopbackCluster, usize)> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    let script = lab.write("switch.sh", SWITCH)?;
    for _ in 0..3 {
        lab.start(&format!("[sources.commands]\nswitch = ['sh', '{script}']"))?;
    }
    lab.shows(0, "nodes", "n2")?;
    lab.run(
        0,
        &format!("source add exec switch --name sw1 --interval {INTERVAL_SECONDS}s"),
    )?;
    let poller = poller(&lab, 0, None)?;
    Ok((lab, poller))
}

/// Waits until exactly one node, other than `except`, polls the switch.
fn poller(lab: &LoopbackCluster, observer: usize, except: Option<usize>) -> Result<usize> {
    eventually("one poller", || {
        let targets = lab.json(observer, "source targets")?;
        ensure!(
            targets[0]["up"] == true && targets[1].is_null(),
            "{targets}"
        );
        let node = targets[0]["node"].as_str().context("no node")?[1..].parse()?;
        ensure!(Some(node) != except, "{targets}");
        Ok(node)
    })
}

/// Returns the values of the only series that a history query finds.
fn history(lab: &LoopbackCluster, observer: usize, options: &str) -> Result<Vec<f64>> {
    let found = lab.json(observer, &format!("history switch.clock --raw{options}"))?;
    ensure!(found[0]["node"] == "sw1" && found[1].is_null(), "{found}");
    let points = found[0]["points"].as_array().into_iter().flatten();
    Ok(points.filter_map(|point| point[1].as_f64()).collect())
}

#[test]
fn switch_moves_to_another_node_and_keeps_one_series() -> Result<()> {
    let (mut lab, first) = start_with_switch()?;
    let observer = (first + 1) % 3;
    let mut watch = lab.command(observer, "watch switch.clock --nodes sw1 --json");
    let mut watch = Process::from(watch.stdout(Stdio::piped()).spawn()?).stop_with(Signal::TERM);
    let before = eventually("a sample that must survive its poller", || {
        let values = history(&lab, observer, " --nodes sw1")?;
        ensure!(
            matches!(values[..], [_, second, .., last] if last - second >= UNSAVED_SECONDS),
            "{values:?}"
        );
        Ok(values)
    })?;

    lab.daemons[first].kill()?;
    let killed = peermon_runtime::now().as_seconds();
    poller(&lab, observer, Some(first))?;
    for options in [" --nodes sw1", ""] {
        eventually("samples from both nodes", || {
            let values = history(&lab, observer, options)?;
            ensure!(values.contains(&before[1]), "{values:?} lacks {before:?}");
            ensure!(values.last() > Some(&killed), "{values:?}");
            Ok(())
        })?;
    }

    // The subscription that began before the failover continues after it.
    let lines = BufReader::new(watch.stdout.take().context("no output")?).lines();
    for line in lines {
        let sample: Value = serde_json::from_str(&line?)?;
        if let Some(time) = sample["time"].as_f64().filter(|_| sample["node"] == "sw1")
            && time > killed
        {
            let intervals = (time - killed) / INTERVAL_SECONDS;
            report(&format!(
                "the switch was polled again after {intervals:.1} intervals"
            ));
            return Ok(());
        }
    }
    anyhow::bail!("the watch ended")
}

#[test]
#[ignore = "release/daemons: waits 30 s for the handover"]
fn alert_of_a_dead_poller_is_resolved_after_the_failover() -> Result<()> {
    let (mut lab, first) = start_with_switch()?;
    let webhook = Webhook::start()?;
    let receives = |status: &str| {
        eventually(status, || {
            let bodies = Vec::from_iter(webhook.requests().into_iter().map(|r| r.body));
            let mut alerts = bodies.iter().flat_map(|body| {
                let message: Value = serde_json::from_str(body).unwrap_or_default();
                message["alerts"].as_array().cloned().unwrap_or_default()
            });
            let found = alerts.any(|a| a["status"] == status && a["labels"]["node"] == "sw1");
            ensure!(found, "{bodies:?}");
            Ok(())
        })
    };
    lab.run(
        0,
        &format!("alert receiver add hook --webhook {}", webhook.url("hook")),
    )?;
    lab.run(0, "alert rule add port-down --when port.up==0")?;
    receives("firing")?;

    lab.daemons[first].kill()?;
    lab.write("switch.sh", "echo 'port.up{port=\"p10\"} 1'")?;
    receives("resolved")
}

#[test]
fn failing_target_raises_the_default_alert() -> Result<()> {
    let (lab, _) = start_with_switch()?;
    lab.run(0, "alert rule add target-down --for 1s")?;
    lab.write("switch.sh", "exit 1")?;
    lab.shows(0, "alert list --json", "is failing on sw1")
}

#[test]
#[ignore = "system: needs root and FUSE"]
fn polled_series_work_in_commands_alerts_and_files() -> Result<()> {
    let (lab, poller) = start_with_switch()?;
    let other = (poller + 1) % 3;
    lab.shows(
        other,
        "source targets",
        &format!("sw1 up sw1 exec n{poller} 1/2 3"),
    )?;
    lab.shows(
        other,
        "source targets sw1",
        "p2 up - - - - - - uplink p10 down",
    )?;
    lab.shows(
        other,
        "metrics port --nodes sw1",
        "port.up{job=\"sw1\",port=\"p10\"} 0",
    )?;
    lab.shows(
        other,
        &format!("metrics port.up --nodes n{poller}"),
        "No metrics match",
    )?;
    lab.shows(other, "wait port.up==0 --nodes sw1 --timeout 60s", "sw1")?;

    // The poller's own series must not be mixed with those of the switch.
    let watch = lab.run(other, "watch * --nodes sw1 --count 12 --json")?;
    for line in watch.lines().filter(|line| line.contains("\"metric\"")) {
        assert_eq!(serde_json::from_str::<Value>(line)?["node"], "sw1");
    }

    lab.run(0, "alert rule add port-down --when port.up==0")?;
    eventually("the alert", || {
        let alerts = lab.run(other, "alert list")?;
        ensure!(
            ["port-down", "sw1", "firing"]
                .iter()
                .all(|word| alerts.contains(word)),
            "{alerts}"
        );
        Ok(())
    })?;

    if !rustix::process::getuid().is_root() || !std::path::Path::new("/dev/fuse").exists() {
        skip("mounting needs root and /dev/fuse");
        return Ok(());
    }
    let mount = lab.path("cluster");
    std::fs::create_dir(&mount)?;
    let _mounted = Process::from(lab.command(other, &format!("mount {mount}")).spawn()?)
        .stop_with(Signal::TERM);
    let script = "ls targets targets/sw1; cat targets/sw1/port.up; ! ls targets/sw2";
    let read = || combined_output(Command::new("sh").args(["-ec", script]).current_dir(&mount));
    let text = eventually("the files", read)?;
    for expected in [
        "\nsw1\n",
        "\nswitch.clock\n",
        "port.up{job=\"sw1\",port=\"p10\"} 0\n",
    ] {
        ensure!(text.contains(expected), "{text}");
    }
    Ok(())
}

#[test]
#[ignore = "system: needs a browser"]
fn browser_shows_the_ports_of_the_demo_switch() -> Result<()> {
    if !peermon_http::has_web_ui() {
        skip("the web UI is not embedded: run `make web` and rebuild");
        return Ok(());
    }
    let Some(node) = require_program("chromium", "chromium").and(require_program("node", "nodejs"))
    else {
        return Ok(());
    };

    let mut demo = Command::new(PROGRAM);
    let demo = demo
        .args(["demo", "--count", "2", "--json"])
        .stdout(Stdio::piped());
    let mut demo = Process::from(demo.spawn()?).stop_with(Signal::TERM);
    let mut lines = BufReader::new(demo.stdout.as_mut().context("no output")?).lines();
    let ready: Value = serde_json::from_str(&lines.nth(1).context("the demo ended")??)?;
    let url = ready["nodes"][0]["http"].as_str().context("no address")?;
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../web/e2e/targets.mjs");
    combined_output(Command::new(node).args([script, url])).map(drop)
}
