//! The demo, and the commands that run against it.

use super::{TIMEOUT, TestDaemon, check_closed_pipe, peermon, run, text};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{Process, TestDir, wait_for};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// A running `peermon demo`, killed on drop.
struct Demo {
    child: Process,
    /// The output printed at startup.
    banner: String,
    socket: String,
    pids: Vec<(String, i32)>,
}

impl Demo {
    fn start(home: &Path) -> Result<Demo> {
        let mut child = peermon(home)
            .args(["demo", "--exit-after", "300"])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("starting the demo")?;
        let stdout = BufReader::new(child.stdout.take().context("stdout is piped")?);
        let mut demo = Demo {
            child: child.into(),
            banner: String::new(),
            socket: String::new(),
            pids: vec![],
        };

        for line in stdout.lines() {
            let line = line.context("reading stdout")?;
            demo.banner.push_str(&line);
            demo.banner.push('\n');
            if line.starts_with("Ctrl-C") {
                break;
            }
        }
        if !demo.banner.contains("Ctrl-C") {
            let mut stderr = String::new();
            demo.child
                .stderr
                .take()
                .context("stderr is piped")?
                .read_to_string(&mut stderr)
                .context("reading stderr")?;
            anyhow::bail!("the demo exited early: {}{stderr}", demo.banner);
        }

        let socket = demo
            .banner
            .lines()
            .find_map(|l| l.trim().strip_prefix("export PEERMON_API="));
        demo.socket = socket.context("no socket path in the output")?.to_string();
        let row = |l: &str| -> Option<(String, i32)> {
            let fields: Vec<_> = l.split_whitespace().collect();
            (fields.len() == 4 && fields[1].starts_with("http://"))
                .then(|| Some((fields[0].to_string(), fields[3].parse().ok()?)))?
        };
        demo.pids = demo.banner.lines().filter_map(row).collect();
        Ok(demo)
    }

    fn run(&self, home: &Path, args: &[&str]) -> Result<Output> {
        let out = peermon(home)
            .env("PEERMON_API", &self.socket)
            .args(args)
            .output();
        out.with_context(|| format!("running peermon {args:?}"))
    }

    /// Runs a command that must succeed and returns its standard output.
    fn stdout(&self, home: &Path, args: &[&str]) -> Result<String> {
        let out = self.run(home, args)?;
        ensure!(out.status.success(), "{args:?}: {}", text(&out.stderr));
        Ok(text(&out.stdout))
    }

    fn json(&self, home: &Path, args: &[&str]) -> Result<Value> {
        serde_json::from_str(&self.stdout(home, args)?)
            .with_context(|| format!("parsing the output of {args:?}"))
    }
}

fn is_running(pid: i32) -> bool {
    // A zombie still accepts signals but counts as exited.
    let is_zombie = || {
        fs::read_to_string(format!("/proc/{pid}/stat"))
            .ok()?
            .rsplit_once(") ")
            .map(|(_, rest)| rest.starts_with('Z'))
    };
    Pid::from_raw(pid).is_some_and(|p| test_kill_process(p).is_ok()) && is_zombie() == Some(false)
}

#[test]
fn demo_json_reports_lifecycle_events() -> Result<()> {
    let dir = TestDir::new()?;
    let out = run(
        dir.path(),
        &["demo", "--count", "2", "--exit-after", "0", "--json"],
    )?;
    ensure!(
        out.status.success() && out.stderr.is_empty(),
        "{}",
        text(&out.stderr)
    );

    let printed = text(&out.stdout);
    let lines: Vec<Value> = printed
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<_, _>>()
        .context(printed.clone())?;
    let events: Vec<_> = lines
        .iter()
        .map(|l| l["event"].as_str().unwrap_or("none"))
        .collect();
    assert_eq!(events, ["starting", "ready", "stopped"], "{printed}");
    let first = &lines[1]["nodes"][0];
    assert_eq!(first["name"], "here-1");
    assert!(
        first["http"]
            .as_str()
            .is_some_and(|h| h.starts_with("http://127.0.0.1:"))
            && first["pid"].is_u64(),
        "{first}"
    );
    Ok(())
}

#[test]
fn demo_serves_every_command_and_cleans_up() -> Result<()> {
    let dir = TestDir::new()?;
    let home = dir.path();
    let mut demo = Demo::start(home)?;
    let names: Vec<_> = demo.pids.iter().map(|(n, _)| n.clone()).collect();
    assert_eq!(names.len(), 5, "{}", demo.banner);
    assert_eq!(
        names.iter().filter(|n| n.starts_with("here-")).count(),
        2,
        "{names:?}"
    );
    assert_eq!(
        names.iter().filter(|n| n.starts_with("replay-")).count(),
        3,
        "{names:?}"
    );
    for part in [
        "NAME",
        "AVAILABLE",
        "replay",
        "Best node:",
        "recorded traces",
    ] {
        assert!(
            demo.banner.contains(part),
            "expected {part:?} in the demo output:\n{}",
            demo.banner
        );
    }

    // The replayed desktop is free, however busy this host is.
    let best = demo.json(home, &["best", "--json"])?;
    assert!(best[0]["drawback"].is_null(), "{best}");

    let nodes = demo.json(home, &["nodes", "--json"])?;
    let list = nodes.as_array().context("an array")?;
    assert_eq!(list.len(), 5);
    for node in list {
        let name = node["name"].as_str().context("a name")?;
        assert_eq!(node["id"].as_str().map(str::len), Some(64), "{name}");
        assert!(
            node["addresses"][0]
                .as_str()
                .is_some_and(|a| a.starts_with("127.0.0.1:")),
            "{name}: {}",
            node["addresses"]
        );
        assert_eq!(node["state"], "alive", "{name}");
        assert!(
            node["age_seconds"]
                .as_f64()
                .is_some_and(|a| (0.0..60.0).contains(&a)),
            "{name}: {}",
            node["age_seconds"]
        );
        assert!(
            node["vitals"]["mem.available"]
                .as_f64()
                .is_some_and(|m| m > 0.0),
            "{name}: {}",
            node["vitals"]
        );
        let replayed = node["facts"]["source"]
            .as_str()
            .is_some_and(|s| s.starts_with("replay"));
        assert_eq!(
            replayed,
            name.starts_with("replay-"),
            "{name}: {}",
            node["facts"]
        );
    }
    assert!(demo.stdout(home, &["nodes"])?.starts_with("NAME"));
    assert!(demo.stdout(home, &["nodes", "--state", "down"])?.is_empty());

    let best = demo.json(home, &["best", "-n", "9", "--json"])?;
    let first = &best[0];
    assert!(
        first["score"].is_f64() && first["reasons"][0].is_string(),
        "{best}"
    );
    let name = demo.stdout(home, &["best"])?;
    assert!(names.contains(&name.trim().to_string()), "{name:?}");
    assert!(
        demo.stdout(home, &["best", "-n", "5", "--by", "mem", "--explain"])?
            .contains("GiB available")
    );

    let shown = demo.stdout(home, &["status", "here-1", "--info"])?;
    assert!(
        shown.starts_with("here-1 (this node), alive") && shown.contains("mem.available"),
        "{shown}"
    );
    let unknown = demo.run(home, &["status", "missing", "--info"])?;
    assert_eq!(unknown.status.code(), Some(1));
    assert!(
        text(&unknown.stderr).contains("missing"),
        "{}",
        text(&unknown.stderr)
    );

    let status = demo.json(home, &["status", "--json"])?;
    assert_eq!(status["name"], "here-1");
    assert_eq!(status["nodes"]["alive"], 5);
    assert!(demo.stdout(home, &["status", "--all"])?.contains("gossip"));
    let id = demo.stdout(home, &["access", "node-id"])?;
    assert_eq!(status["id"].as_str(), Some(id.trim()));
    assert_eq!(
        demo.json(home, &["access", "key", "list", "--json"])?[0]["sending"],
        true
    );
    let token = demo.stdout(home, &["invite"])?;
    assert!(
        token.starts_with("pm1-") && token.lines().count() == 1,
        "{token:?}"
    );
    assert!(
        demo.stdout(home, &["join", token.trim()])?
            .contains("Joined a cluster"),
        "joining with the node's own token failed"
    );

    for args in [
        &["nodes"][..],
        &["status"],
        &["nodes", "--json"],
        &["best", "-n", "5"],
        &["events", "--follow"],
    ] {
        let mut command = peermon(home);
        command.env("PEERMON_API", &demo.socket).args(args);
        check_closed_pipe(command)?;
    }

    // Killing a node produces a `down` event and excludes it from placement.
    let (victim, pid) = demo
        .pids
        .iter()
        .find(|(n, _)| n == "here-2")
        .context("here-2")?
        .clone();
    let mut follower = peermon(home);
    follower
        .env("PEERMON_API", &demo.socket)
        .args(["events", "--follow", "--json"])
        .stdout(Stdio::piped());
    let mut follower = follower.spawn().context("starting peermon events")?;
    let events = BufReader::new(follower.stdout.take().context("stdout is piped")?);
    let (sender, lines) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        events
            .lines()
            .map_while(Result::ok)
            .try_for_each(|line| sender.send(line))
    });

    // Trigger record events until one arrives, which proves that the stream is open.
    wait_for("a first event", TIMEOUT, || {
        drop(
            demo.run(home, &["access", "key", "rotate"])
                .map_err(|e| e.to_string())?,
        );
        lines
            .recv_timeout(Duration::from_secs(1))
            .map(drop)
            .map_err(|e| e.to_string())
    })?;

    kill_process(Pid::from_raw(pid).context("a process")?, Signal::KILL)
        .context("killing here-2")?;
    loop {
        let line = lines
            .recv_timeout(TIMEOUT)
            .context("waiting for the down event")?;
        let event: Value = serde_json::from_str(&line).context("an event")?;
        if event["event"] == "member"
            && event["name"] == victim.as_str()
            && event["state"] == "down"
        {
            break;
        }
    }
    follower.kill().context("killing the follower")?;
    follower.wait().context("waiting for the follower")?;

    let eligible = demo.stdout(home, &["best", "-n", "9"])?;
    assert!(!eligible.lines().any(|l| l == victim), "{eligible}");
    // The snapshot can lag the event by a few milliseconds.
    wait_for("the exclusion reason", TIMEOUT, || {
        let explained = demo
            .stdout(home, &["best", "-n", "9", "--explain"])
            .map_err(|e| e.to_string())?;
        if explained.contains("here-2: down") {
            Ok(())
        } else {
            Err(explained)
        }
    })?;

    kill_process(Pid::from_child(&demo.child), Signal::TERM).context("stopping the demo")?;
    let status = demo.child.wait().context("waiting for the demo")?;
    assert!(status.success(), "{status}");
    for (name, pid) in &demo.pids {
        assert!(!is_running(*pid), "{name} is still running");
    }
    let remaining: Vec<_> = fs::read_dir(home)
        .context("listing temporary files")?
        .flatten()
        .map(|e| e.file_name())
        .collect();
    assert!(
        !remaining
            .iter()
            .any(|f| f.to_string_lossy().starts_with("peermon-demo")),
        "{remaining:?}"
    );
    Ok(())
}

#[test]
fn demo_suggests_commands_that_have_something_to_show() -> Result<()> {
    let dir = TestDir::new()?;
    let demo = Demo::start(dir.path())?;
    let suggested = demo.banner.lines().skip_while(|l| !l.contains("export "));
    let commands: Vec<_> = suggested
        .filter_map(|l| Some(l.split_once("peermon ")?.1))
        .collect();
    assert_eq!(commands.len(), 13, "{}", demo.banner);

    let expected = [
        "app.queue",
        "sample-train",
        "Sample GPU 80GB",
        "4712",
        "faulty",
        "4712",
        r#"{zone="geneva"}"#,
        "replay-busy-compute",
        r#"http_requests_total{code="200",job="example-app"}"#,
        r#"up{job="example-app"}"#,
        "example-queue",
        "replay-file-server",
        "admin.add",
    ];
    for (command, expected) in commands.into_iter().zip(expected) {
        // `top` needs a terminal, so the application metric is checked in its place.
        let command = if command == "top" { "metrics" } else { command };
        let args: Vec<_> = match command.split_once(" '") {
            Some((name, quoted)) => vec![name, quoted.trim_end_matches('\'')],
            None => command.split(' ').collect(),
        };
        wait_for(command, Duration::from_mins(1), || {
            match demo.stdout(dir.path(), &args) {
                Ok(text) if text.contains(expected) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
    }

    peermon_testbed::eventually("one ranking", || {
        let best = demo.stdout(dir.path(), &["best", "-n", "5", "--explain"])?;
        let free = best.find("replay-idle-desktop");
        ensure!(
            free.is_some() && free < best.find("critical alert hardware-fault"),
            "{best}"
        );

        let first = &demo.json(dir.path(), &["best", "--json"])?[0];
        let top = demo.json(dir.path(), &["top", "--json"])?;
        let starred = top["best"].as_array().cloned().unwrap_or_default();
        // Only the two nodes that measure this host can share the first tier with the desktop.
        ensure!(
            starred.contains(&first["id"]) && starred.len() <= 3,
            "{first}: {starred:?}"
        );
        Ok(())
    })
}

#[test]
fn killing_the_demo_kills_its_daemons() -> Result<()> {
    let dir = TestDir::new()?;
    let mut demo = Demo::start(dir.path())?;

    demo.child.kill().context("killing the demo")?;
    demo.child.wait().context("waiting for the demo")?;
    let pids = demo.pids.clone();
    assert_eq!(pids.len(), 5);
    wait_for("the daemons to exit", TIMEOUT, || {
        match pids.iter().find(|(_, pid)| is_running(*pid)) {
            Some((name, _)) => Err(format!("{name} is still running")),
            None => Ok(()),
        }
    })?;
    Ok(())
}

#[test]
fn demo_honours_exit_after() -> Result<()> {
    let dir = TestDir::new()?;
    let out = run(dir.path(), &["demo", "--count", "1", "--exit-after", "0"])?;
    ensure!(out.status.success(), "{}", text(&out.stderr));
    assert!(text(&out.stdout).contains("here-1"));
    Ok(())
}

/// Runs a bash script with `peermon` on the `PATH` and returns its standard output.
fn bash(socket: &str, script: &str) -> Result<String> {
    let bin = Path::new(env!("CARGO_BIN_EXE_peermon")).with_file_name("");
    let out = Command::new("bash")
        .args(["--norc", "-o", "pipefail", "-c", script])
        .env("PATH", format!("{}:/usr/bin:/bin", bin.display()))
        .env("PEERMON_API", socket)
        .output()?;
    ensure!(out.status.success(), "{script}: {}", text(&out.stderr));
    Ok(text(&out.stdout).trim_end().to_string())
}

#[test]
fn bash_completes_commands_nodes_and_metrics() -> Result<()> {
    let dir = TestDir::new()?;
    let daemon = TestDaemon::start(&dir, "alpha")?;
    let running = daemon.socket.as_str();
    let missing = "/nonexistent.sock";
    let explicit_api = format!("--api {running} status al");

    for (socket, line, expected) in [
        (running, "hostf", "hostfile"),
        (running, "nodes --sta", "--state"),
        (running, "status al", "alpha"),
        (running, "history cpu.busy --nodes al", "alpha"),
        (running, "run --nodes al", "alpha"),
        (running, "watch mem.av", "mem.available"),
        (running, "nodes --sort fs.used", "fs.used.max"),
        (missing, &explicit_api, "alpha"),
        (missing, "status al", ""),
        (missing, "best --where mem.av", "mem.available"),
    ] {
        let script = format!(
            r#"source <(peermon completions bash)
            COMP_WORDS=(peermon {line})
            COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
            completer=$(complete -p peermon | awk '{{ print $(NF - 1) }}')
            $completer peermon "${{COMP_WORDS[-1]}}" 2>&1
            echo "${{COMPREPLY[@]}}""#
        );
        // Completion gives up on a slow daemon, so retry on a busy machine.
        wait_for(line, TIMEOUT, || match bash(socket, &script) {
            Ok(candidates) if candidates == expected => Ok(()),
            other => Err(format!("{other:?}")),
        })?;
    }
    Ok(())
}

#[test]
fn awk_splits_piped_tables_into_their_columns() -> Result<()> {
    let dir = TestDir::new()?;
    let demo = Demo::start(dir.path())?;

    for command in ["nodes", "nodes zones", "access key", "ps", "ps --users"] {
        let script = format!("peermon {command} | awk 'NR == 1 {{ n = NF }} NF != n'");
        assert_eq!(bash(&demo.socket, &script)?, "", "{command}");
    }
    let last = "peermon nodes --sort -name | awk '{ name = $1 } END { print name }'";
    assert_eq!(bash(&demo.socket, last)?, "here-1");
    Ok(())
}

#[test]
fn single_zone_reports_its_totals() -> Result<()> {
    let dir = TestDir::new()?;
    let daemon = TestDaemon::start(&dir, "alpha")?;
    let json = |command: &str| -> Result<Value> {
        let script = format!("peermon {command} --json");
        Ok(serde_json::from_str(&bash(&daemon.socket, &script)?)?)
    };
    let check = || {
        let table = bash(&daemon.socket, "peermon nodes zones")?;
        ensure!(table.split_whitespace().all(|f| f != "-"), "{table}");

        let nodes = json("nodes")?;
        let zones = json("nodes zones")?;
        let facts = &nodes[0]["facts"];
        let totals = &zones[0]["totals"];
        ensure!(totals["up"] == 1, "{zones}");
        for (total, fact) in [("threads", "cpu.threads"), ("mem_total", "mem.total")] {
            let expected = facts[fact].as_f64().context(fact)?;
            ensure!(totals[total].as_f64() == Some(expected), "{zones}");
        }
        Ok(())
    };
    wait_for("the totals", TIMEOUT, || check().map_err(|e| e.to_string()))?;
    Ok(())
}
