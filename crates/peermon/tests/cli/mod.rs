//! End-to-end tests of the executable: exit status, output streams, the demo and joining.

mod demo;
mod joining;
mod usage;

use anyhow::{Context, Result, ensure};
use peermon_testbed::wait_for;
use serde_json::Value;
use std::fs;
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
