//! Help, errors, configuration and output streams.

use super::{TIMEOUT, check_closed_pipe, peermon, run, text};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{TestDir, wait_for};
use std::fs;
use std::process::Output;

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
        &["nodes", "groups"],
        &["best"],
        &["ssh"],
        &["run", "--", "true"],
        &["hostfile"],
        &["status"],
        &["access", "key"],
        &["access", "key", "rotate"],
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
        (&["events", "-n", "1"], 2, &["--follow"]),
        (&["events", "-f", "--kind", "a"], 2, &["--follow"]),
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
        (&["run", "-o", "log", "--", "true"], 2, &["--detach"]),
        (
            &["run", "--group", "up", "--cpus", "4", "--", "true"],
            2,
            &["--group", "--cpus"],
        ),
        (&["job", "cancel", "4711"], 2, &["run-3fa9c01d", "scancel"]),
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
        (&["help", "--man", "/proc/nothing"], 1, &["/proc/nothing"]),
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
        "watch",
        "history",
        "best",
        "ssh",
        "run",
        "hostfile",
        "status",
        "access",
        "events",
        "completions",
        "help",
    ];

    let out = run(
        dir.path(),
        &[
            "help",
            "--man",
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

    assert!(text(&run(dir.path(), &["help", "--man"])?.stdout).contains(".TH peermon 1"));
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
fn unknown_command_fails_with_a_suggestion() -> Result<()> {
    let dir = TestDir::new()?;
    for args in [&["doctor"][..], &["help", "doctor"]] {
        let out = run(dir.path(), args)?;
        assert_eq!(out.status.code(), Some(2), "{args:?}");
        let error = text(&out.stderr);
        assert!(error.contains("'peermon status --doctor'"), "{error}");
    }
    Ok(())
}

#[test]
fn closed_pipe_is_not_an_error() -> Result<()> {
    let dir = TestDir::new()?;
    for args in [
        &["completions", "bash"][..],
        &["help", "--man"],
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
