//! End-to-end tests of the executable: exit status, output streams, the demo and joining.

use anyhow::{Context, Result, ensure};
use peermon_testbed::{TestDir, wait_for};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

/// Generous enough for a heavily loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Builds a `peermon` command isolated from the user's configuration.
fn peermon(home: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_peermon"));
    for (name, _) in
        std::env::vars_os().filter(|(n, _)| n.to_string_lossy().starts_with("PEERMON_"))
    {
        command.env_remove(name);
    }
    command
        .env("HOME", home)
        .env("TMPDIR", home)
        .env("NO_COLOR", "1")
        .stdin(Stdio::null());
    command
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("the program prints UTF-8")
}

fn run(home: &Path, args: &[&str]) -> Result<Output> {
    peermon(home)
        .args(args)
        .output()
        .with_context(|| format!("running peermon {args:?}"))
}

#[test]
fn missing_daemon_gives_a_one_line_error() -> Result<()> {
    let dir = TestDir::new()?;
    let missing_socket = dir.path().join("nothing.sock");
    let missing_socket = missing_socket.to_str().context("a temporary path")?;
    let commands: &[&[&str]] = &[
        &["nodes"],
        &["nodes", "--json"],
        &["top"],
        &["top", "--json"],
        &["status", "x", "--info"],
        &["history"],
        &["history", "--json"],
        &["groups"],
        &["best"],
        &["ssh"],
        &["run", "--", "true"],
        &["hostfile"],
        &["status"],
        &["key"],
        &["key", "rotate"],
        &["events"],
        &["invite"],
    ];

    for command in commands {
        let args = [&["--api", missing_socket], *command].concat();
        let out = run(dir.path(), &args)?;
        let stderr = text(&out.stderr);
        assert_eq!(out.status.code(), Some(1), "{command:?}: {stderr}");
        assert_eq!(text(&out.stdout), "", "{command:?}");
        assert_eq!(stderr.lines().count(), 1, "{command:?}: {stderr}");
        for part in ["peermon: ", "nothing.sock", "peermon daemon"] {
            assert!(
                stderr.contains(part),
                "{command:?}: expected {part:?} in {stderr}"
            );
        }
    }
    Ok(())
}

#[test]
fn blocked_log_output_does_not_stall_the_daemon() -> Result<()> {
    use std::io::Write;
    let dir = TestDir::new()?;
    let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();

    let (_unread, full) = std::io::pipe().context("a pipe")?;
    rustix::io::ioctl_fionbio(&full, true).context("the pipe")?;
    for bytes in [&[b'x'; 4096][..], b"x"] {
        while (&full).write(bytes).is_ok() {}
    }
    rustix::io::ioctl_fionbio(&full, false).context("the pipe")?;

    let socket = path("socket");
    let state = path("state");
    let mut daemon = peermon(dir.path());
    daemon.args([
        "daemon",
        "--listen",
        "127.0.0.1:0",
        "--http",
        "off",
        "--socket",
        &socket,
        "--state-dir",
        &state,
    ]);
    let mut daemon = daemon.stderr(full).spawn().context("starting a daemon")?;

    // `invite` is handled by the event loop, so it shows that the loop is running.
    let responded = wait_for("an invitation", TIMEOUT, || {
        match run(dir.path(), &["--api", &socket, "invite"]) {
            Ok(out) if out.status.success() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    daemon.kill().context("killing the daemon")?;
    daemon.wait().context("waiting for the daemon")?;
    responded.map(drop)
}

#[test]
fn errors_name_the_invalid_argument() -> Result<()> {
    let dir = TestDir::new()?;
    fs::write(dir.path().join("bad.toml"), "nmae = \"x\"\n").context("writing")?;
    let bad = dir.path().join("bad.toml");
    let bad = bad.to_str().context("a temporary path")?;
    let cases: &[(&[&str], i32, &[&str])] = &[
        (&["nodse"], 2, &["nodse", "nodes"]),
        (&["top", "--theme", "pink"], 2, &["--theme", "pink", "dark"]),
        (&["top", "--interval", "0"], 2, &["--interval", "0.5"]),
        (
            &["history", "--last", "7 parsecs"],
            2,
            &["--last", "7 parsecs", "10m"],
        ),
        (
            &["history", "--source", "tape"],
            2,
            &["--source", "auto, embedded, archive"],
        ),
        (&["history", "sum(load.1"], 2, &["no closing", "^^^"]),
        (&["query", "-x < 1Gib"], 2, &["column 7", "^^^", "GiB"]),
        (&["events", "--kind", "a", "--audit"], 2, &["--audit"]),
        (&["events", "--last", "1h", "-n", "1"], 2, &["--count"]),
        (
            &["report", "--last", "1h", "--from", "2h"],
            2,
            &["--last", "--since"],
        ),
        (&["best", "-n", "0"], 2, &["--count", "from 1 to 100000"]),
        (&["best", "--mem", "16"], 2, &["needs a unit", "16GiB"]),
        (&["best", "--mem", "8 parsecs"], 2, &["--mem", "8GiB"]),
        (&["run", "-n", "2"], 2, &["<COMMAND>"]),
        (
            &["run", "-n", "2", "-w", "a", "--", "true"],
            2,
            &["--count", "--nodes"],
        ),
        (
            &["run", "--group", "up", "--cpus", "4", "--", "true"],
            2,
            &["--group", "--cpus"],
        ),
        (
            &["run", "-w", "a", "--claim=9", "--", "true"],
            2,
            &["--nodes", "--claim"],
        ),
        (
            &["hostfile", "--format", "lam"],
            2,
            &["lam", "openmpi, mpich"],
        ),
        (&["ssh", "--proxy", "0"], 2, &["--proxy", "0"]),
        (&["join"], 2, &["TOKEN"]),
        (&["join", "pm1-nonsense"], 1, &["invalid invitation token"]),
        (&["join", "-"], 1, &["invalid invitation token"]),
        (&["--api", "ftp://x", "nodes"], 1, &["ftp://x"]),
        (
            &["daemon", "--listen", "nowhere"],
            1,
            &["gossip.listen", "nowhere"],
        ),
        (
            &["daemon", "--period", "7 parsecs"],
            1,
            &["period", "7 parsecs"],
        ),
        (&["daemon", "--name", "a b"], 1, &["name", "a b"]),
        (&["daemon", "--label", "rack"], 1, &["labels", "rack"]),
        (&["daemon", "--log", "loud"], 1, &["log.level", "loud"]),
        (
            &["daemon", "--config", "/nonexistent/x.toml"],
            1,
            &["/nonexistent/x.toml"],
        ),
        (
            &["daemon", "--config", bad],
            1,
            &["bad.toml", "nmae", "name"],
        ),
        (
            &["daemon", "--with-parent", "1", "--print-config"],
            1,
            &["process 1"],
        ),
        (&["man", "/proc/nothing"], 1, &["/proc/nothing"]),
        (&["demo", "--count", "999"], 2, &["--count", "999"]),
    ];

    for (args, code, parts) in cases {
        let out = run(dir.path(), args)?;
        let stderr = text(&out.stderr);
        assert_eq!(out.status.code(), Some(*code), "{args:?}: {stderr}");
        for part in *parts {
            assert!(
                stderr.contains(part),
                "{args:?}: expected {part:?} in {stderr}"
            );
        }
        assert!(
            !stderr.contains("panicked") && !stderr.contains("Error {"),
            "{args:?}: {stderr}"
        );
    }
    Ok(())
}

#[test]
fn help_manual_and_completions_are_generated() -> Result<()> {
    let dir = TestDir::new()?;
    let help = text(&run(dir.path(), &["help", "--all"])?.stdout);
    let names = [
        "daemon",
        "demo",
        "invite",
        "join",
        "nodes",
        "top",
        "groups",
        "history",
        "best",
        "ssh",
        "run",
        "hostfile",
        "status",
        "key",
        "events",
        "completions",
        "man",
    ];

    let out = run(
        dir.path(),
        &[
            "man",
            dir.path()
                .join("man1")
                .to_str()
                .context("a temporary path")?,
        ],
    )?;
    ensure!(out.status.success(), "{}", text(&out.stderr));
    for name in names {
        assert!(
            help.contains(&format!("  {name}")),
            "help --all does not list {name}"
        );
        let command_help = run(dir.path(), &[name, "--help"])?;
        assert!(
            command_help.status.success() && text(&command_help.stdout).contains("Example"),
            "{name} --help has no example"
        );
        let page = fs::read_to_string(dir.path().join(format!("man1/peermon-{name}.1")))
            .with_context(|| format!("reading the manual page for {name}"))?;
        assert!(
            page.contains(".SH NAME") && page.contains("Example"),
            "{name}"
        );
    }

    assert!(text(&run(dir.path(), &["man"])?.stdout).contains(".TH peermon 1"));
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = run(dir.path(), &["completions", shell])?;
        assert!(
            script.status.success() && text(&script.stdout).contains("peermon"),
            "{shell}"
        );
    }
    let version = text(&run(dir.path(), &["--version"])?.stdout);
    assert_eq!(version, format!("peermon {}\n", env!("CARGO_PKG_VERSION")));
    Ok(())
}

#[test]
fn aliases_show_the_help_of_their_commands() -> Result<()> {
    let dir = TestDir::new()?;
    for (args, usage) in [
        (&["help", "doctor"][..], "Usage: peermon status"),
        (&["token", "add", "-h"], "Usage: peermon token add"),
    ] {
        let out = run(dir.path(), args)?;
        assert!(out.status.success(), "{args:?}: {}", text(&out.stderr));
        assert!(text(&out.stdout).contains(usage), "{args:?}");
    }
    Ok(())
}

/// Checks that a command exits quietly when its output is closed, as with `| head -0`.
fn check_closed_pipe(mut command: Command) -> Result<()> {
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let out = command.stdout(writer).output().context("running peermon")?;
    let stderr = text(&out.stderr);
    ensure!(
        out.status.success(),
        "{:?}: {} {stderr}",
        command,
        out.status
    );
    ensure!(stderr.is_empty(), "{command:?}: {stderr}");
    Ok(())
}

#[test]
fn closed_pipe_is_not_an_error() -> Result<()> {
    let dir = TestDir::new()?;
    for args in [
        &["completions", "bash"][..],
        &["man"],
        &["--help"],
        &["help", "--all"],
        &["daemon", "--print-config"],
    ] {
        let mut command = peermon(dir.path());
        command.args(args);
        check_closed_pipe(command)?;
    }
    Ok(())
}

#[test]
fn printed_configuration_round_trips() -> Result<()> {
    let dir = TestDir::new()?;
    let flags = [
        "--name",
        "größe",
        "--listen",
        "127.0.0.1:0",
        "--listen",
        "[::1]:0",
        "--http",
        "off",
        "--socket",
        "/tmp/a b.sock",
        "--state-dir",
        "s",
        "--join",
        "10.0.0.1:7",
        "--join",
        "host",
        "--cluster-key-file",
        "k",
        "--listen-only",
        "--period",
        "500ms",
        "--label",
        "rack=r1",
        "--label",
        "x=\"y\"",
        "--log",
        "debug",
        "--log-format",
        "json",
        "--replay",
        "idle-desktop",
    ];

    let first = run(
        dir.path(),
        &[&["daemon", "--print-config"], &flags[..]].concat(),
    )?;
    ensure!(first.status.success(), "{}", text(&first.stderr));
    let file = dir.path().join("peermon.toml");
    fs::write(&file, &first.stdout).context("writing")?;
    let second = run(
        dir.path(),
        &[
            "daemon",
            "--print-config",
            "--config",
            file.to_str().context("a temporary path")?,
        ],
    )?;
    ensure!(second.status.success(), "{}", text(&second.stderr));

    let options = |out: &Output| {
        text(&out.stdout)
            .lines()
            .filter(|l| !l.starts_with('#'))
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    };
    assert_eq!(options(&first), options(&second));
    for line in [
        "name = \"größe\"",
        "listen_only = true",
        "period = \"500ms\"",
        "api.http = \"\"",
        "sample_source = \"replay:idle-desktop\"",
    ] {
        assert!(
            options(&first).iter().any(|l| l == line),
            "{line} is not in {:?}",
            options(&first)
        );
    }
    Ok(())
}

/// A running `peermon demo`, killed on drop.
struct Demo {
    child: Child,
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
            child,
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

impl Drop for Demo {
    fn drop(&mut self) {
        // The process may have exited already.
        self.child.kill().ok();
        self.child.wait().ok();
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
    let id = demo.stdout(home, &["key", "show-node-id"])?;
    assert_eq!(status["id"].as_str(), Some(id.trim()));
    assert_eq!(
        demo.json(home, &["key", "list", "--json"])?[0]["sending"],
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
        &["events"],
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
        .args(["events", "--json"])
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
            demo.run(home, &["key", "rotate"])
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
    Ok(())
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

/// A standalone daemon with its files in `home/NAME`, killed on drop.
struct TestDaemon {
    child: Child,
    socket: String,
}

impl TestDaemon {
    fn start(home: &Path, name: &str) -> Result<TestDaemon> {
        let dir = home.join(name);
        fs::create_dir_all(&dir).context("creating the daemon's directory")?;
        fs::write(dir.join("peermon.toml"), "discovery.enabled = false\n")
            .context("writing the configuration")?;
        let path = |file: &str| dir.join(file).display().to_string();
        let log = fs::File::create(dir.join("log")).context("creating the log")?;

        let child = peermon(home)
            .args([
                "daemon",
                "--name",
                name,
                "--listen",
                "127.0.0.1:0",
                "--http",
                "off",
                "--socket",
                &path("sock"),
            ])
            .args([
                "--state-dir",
                &path("state"),
                "--config",
                &path("peermon.toml"),
            ])
            .stderr(log)
            .spawn()
            .context("starting a daemon")?;
        let daemon = TestDaemon {
            child,
            socket: path("sock"),
        };

        wait_for("the API to respond", TIMEOUT, || {
            let out = run(home, &["--api", &daemon.socket, "status"]).map_err(|e| e.to_string())?;
            if out.status.success() {
                Ok(())
            } else {
                Err(text(&out.stderr))
            }
        })?;
        Ok(daemon)
    }

    fn nodes(&self, home: &Path) -> Result<Vec<String>> {
        let out = run(
            home,
            &["--api", &self.socket, "nodes", "--json", "--state", "alive"],
        )?;
        let list: Value = serde_json::from_slice(&out.stdout).with_context(|| text(&out.stderr))?;
        Ok(list
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|n| Some(n["name"].as_str()?.to_string()))
            .collect())
    }
}

impl Drop for TestDaemon {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

#[test]
fn failed_join_reports_the_reason() -> Result<()> {
    let dir = TestDir::new()?;
    let home = dir.path();
    let member = TestDaemon::start(home, "member")?;
    let joiner = TestDaemon::start(home, "joiner")?;
    let token = text(&run(home, &["--api", &member.socket, "invite"])?.stdout);
    let check = |token: &str, reason: &str| -> Result<()> {
        let output = run(
            home,
            &["--api", &joiner.socket, "join", "--timeout", "1s", token],
        )?;
        ensure!(
            output.status.code() == Some(1) && output.stdout.is_empty(),
            "{output:?}"
        );
        ensure!(text(&output.stderr).contains(reason), "{output:?}");
        Ok(())
    };

    let mut outdated: peermon_settings::Token = token.parse()?;
    outdated.seed = [1; 32];
    check(&outdated.to_string(), "the invitation is unknown")?;

    drop(member);
    check(token.trim(), "refused")
}

#[test]
fn token_joins_running_and_stopped_daemons() -> Result<()> {
    let dir = TestDir::new()?;
    let home = dir.path();
    let first = TestDaemon::start(home, "first")?;
    let mut second = TestDaemon::start(home, "second")?;

    let token = text(&run(home, &["--api", &first.socket, "invite", "--reusable"])?.stdout);
    let joined = run(home, &["--api", &second.socket, "join", token.trim()])?;
    ensure!(joined.status.success(), "{}", text(&joined.stderr));
    assert!(
        text(&joined.stdout).starts_with("Joined a cluster with 2 live nodes."),
        "{}",
        text(&joined.stdout)
    );
    let mut expected = vec!["first", "second"];

    // Without --api, `join` would reconfigure a real daemon on this machine.
    let third = if run(home, &["status"])?.status.success() {
        peermon_testbed::skip("offline join, because a daemon is running on this machine");
        None
    } else {
        let state = home.join("third/state").display().to_string();
        let stored = run(home, &["join", token.trim(), "--state-dir", &state])?;
        ensure!(stored.status.success(), "{}", text(&stored.stderr));
        assert!(
            text(&stored.stdout).contains(&state)
                && text(&stored.stderr).contains("peermon daemon"),
            "{stored:?}"
        );
        expected.push("third");
        Some(TestDaemon::start(home, "third")?)
    };

    for daemon in [Some(&first), Some(&second), third.as_ref()]
        .into_iter()
        .flatten()
    {
        wait_for("membership to converge", TIMEOUT, || {
            let seen = daemon.nodes(home).map_err(|e| e.to_string())?;
            if seen == expected {
                Ok(())
            } else {
                Err(format!("{seen:?}"))
            }
        })?;
    }

    // SIGTERM causes a graceful leave.
    kill_process(Pid::from_child(&second.child), Signal::TERM)
        .context("stopping the second daemon")?;
    let status = second
        .child
        .wait()
        .context("waiting for the second daemon")?;
    assert!(status.success(), "{status}");
    wait_for("the leave to propagate", TIMEOUT, || {
        let out = run(home, &["--api", &first.socket, "nodes", "--state", "left"])
            .map_err(|e| e.to_string())?;
        if text(&out.stdout).contains("second") {
            Ok(())
        } else {
            Err(text(&out.stderr))
        }
    })?;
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
    let daemon = TestDaemon::start(dir.path(), "alpha")?;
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

    for command in ["nodes", "zones", "key", "ps", "ps --users"] {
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
    let daemon = TestDaemon::start(dir.path(), "alpha")?;
    let json = |command: &str| -> Result<Value> {
        let script = format!("peermon {command} --json");
        Ok(serde_json::from_str(&bash(&daemon.socket, &script)?)?)
    };
    let check = || {
        let table = bash(&daemon.socket, "peermon zones")?;
        ensure!(table.split_whitespace().all(|f| f != "-"), "{table}");

        let nodes = json("nodes")?;
        let zones = json("zones")?;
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
