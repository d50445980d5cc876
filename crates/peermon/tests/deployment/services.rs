//! Services, as seen by another node, `dig` and Prometheus.

use crate::admin::fixture::{start, start_with};
use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, GetStatus};
use peermon_testbed::{
    Daemon, Listen, Process, ReferenceServer, Signal, TestDir, eventually, report, require_program,
};
use rustix::process::{Pid, kill_process};
use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::Instant;

/// Waits until `dig +short` prints `expected`.
fn resolves(daemon: &Daemon, query: &str, expected: &str) -> Result<()> {
    eventually("the DNS answer", || {
        let urls = daemon.client().call(&GetStatus {})?.api;
        let mut ports = urls
            .iter()
            .filter_map(|u| u.strip_prefix("dns://127.0.0.1:"));
        let output = Command::new("dig")
            .args([
                "@127.0.0.1",
                "+short",
                "-p",
                ports.next().context("no DNS")?,
            ])
            .args(query.split(' '))
            .output()?;
        let answer = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{output:?}");
        ensure!(answer.trim() == expected, "{query}: {answer}");
        Ok(())
    })
}

#[test]
#[ignore = "system: needs BIND"]
fn service_appears_and_disappears_for_watchers_and_dig() -> Result<()> {
    if require_program("dig", "bind9-dnsutils").is_none() {
        return Ok(());
    }
    let dir = TestDir::new()?;
    let reader = start_with(&dir, "reader", |spec| {
        spec.config += "dns.listen = ['127.0.0.1:0']\ndns.zone = 'c.test'\n";
    })?;
    let mut nodes = Vec::new();
    for (name, trace) in [("busy", "busy-compute"), ("idle", "idle-desktop")] {
        nodes.push(start_with(&dir, name, |spec| {
            (spec.key, spec.join) = (reader.spec().key, vec![reader.spec().listen]);
            spec.flags = vec!["--replay".into(), trace.into()];
        })?);
    }
    reader.sees("busy idle reader")?;
    let log = dir.path().join("events");
    let mut watch = reader.command("service watch web");
    let _watch = Process::from(watch.stdout(File::create(&log)?).spawn()?);
    let notified = |change: &str, node: &str, detail: &str| {
        eventually("the event", || {
            let events = fs::read_to_string(&log)?;
            let is_match =
                |l: &str| l.starts_with(change) && l.contains(node) && l.ends_with(detail);
            ensure!(events.lines().any(is_match), "{change} {node}: {events}");
            Ok(())
        })
    };

    let started = Instant::now();
    nodes[0].run("service add web --port 80 --ttl 1h --label tier=front")?;
    reader.shows("service list --label tier=front", "web busy")?;
    report(&format!("measured: listed after {:?}", started.elapsed()));
    notified("added", "busy", "healthy")?;
    reader.shows("best --service web", "busy")?;

    nodes[1].run("service add web --port 81 --ttl 1h")?;
    let both = "0 1 81 idle.c.test.\n1 1 80 busy.c.test.";
    resolves(&reader, "_web._tcp.c.test SRV", both)?;
    let [busy, idle] = [0, 1].map(|i| nodes[i].spec().listen.ip());
    resolves(&reader, "web.service.c.test A", &format!("{idle}\n{busy}"))?;
    assert_eq!(reader.json("service list")?[0]["port"], 81);
    reader.shows("best --service web", "idle")?;

    nodes[1].run("service add web --port 81 --ttl 1h --check-command false")?;
    notified("changed", "idle", "(exit status: 1)")?;
    resolves(&reader, "web.service.c.test A", &busy.to_string())?;

    nodes[1].run("service add web --port 81 --ttl 1s")?;
    notified("removed", "idle", "its lease ended")?;
    nodes[0].kill()?;
    notified("removed", "busy", "state is down")?;
    resolves(&reader, "_web._tcp.c.test SRV", "")?;
    reader.fails("best --service web", "no eligible node")
}

#[test]
fn run_holds_the_lease_while_the_command_lives() -> Result<()> {
    let dir = TestDir::new()?;
    let mut node = start(&dir, "node")?;
    let run = "service run job --port 9 --ttl 3s --check-command true --";
    let mut wrapper = node.command(run);
    let wrapper = wrapper.arg("cat").stdin(Stdio::piped());
    let mut wrapper = Process::from(wrapper.stderr(Stdio::null()).spawn()?);
    node.shows("service list --healthy", "job node")?;

    // A renewal restores the lease after the daemon has crashed.
    node.kill()?;
    node.restart()?;
    node.shows("service list --healthy", "job node")?;

    kill_process(Pid::from_child(&wrapper), Signal::TERM)?;
    let _input = wrapper.stdin.take();
    assert_eq!(wrapper.wait()?.code(), Some(143));
    assert_eq!(node.run("service list --json")?.trim(), "[]");
    assert_eq!(node.json("service release job")?["name"], "job");

    let status = node.command(run).args(["sh", "-c", "exit 7"]).status()?;
    assert_eq!(status.code(), Some(7));
    node.fails(&format!("{run} /nonexistent"), "cannot run")
}

#[test]
#[ignore = "release/daemons: slow"]
fn prometheus_scrapes_a_discovered_service() -> Result<()> {
    let (Some(_), Some(promtool)) = (
        require_program("prometheus", "prometheus"),
        require_program("promtool", "prometheus"),
    ) else {
        return Ok(());
    };
    let dir = TestDir::new()?;
    let first = start_with(&dir, "first", |spec| {
        spec.http = Some((spec.listen.ip(), 19842).into());
    })?;
    first.run("service add api --port 19842 --ttl 1h --label team-name=ops --check /healthz")?;

    let ip = first.spec().listen.ip();
    let config = format!(
        "scrape_configs:
  - job_name: services
    scrape_interval: 1s
    http_sd_configs:
      - url: http://{ip}:19842/api/v1/services/prometheus?name=api
    relabel_configs:
      - source_labels: [__meta_peermon_service_label_team_name]
        target_label: team
"
    );
    let server = ReferenceServer::prometheus(Listen::Loopback, dir.path(), &config, &[])?;

    eventually("the scrape", || {
        let output = Command::new(&promtool)
            .args(["query", "instant", &format!("http://{}", server.address)])
            .arg("up{team='ops'}")
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(text.contains("=> 1"), "{output:?}");
        Ok(())
    })
}
