//! The nodes `local` and `remote`. The latter monitors a copy of a recorded host.

use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, GetNode};
use peermon_testbed::{Daemon, DaemonSpec, Process, TestDir, eventually, skip};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const PEERMON: &str = env!("CARGO_BIN_EXE_peermon");
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const CONFIG: &str = "cpu_budget = \"off\"\n";

/// Shell functions for every script.
const PRELUDE: &str = r#"
set -eu -o pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
# fails MESSAGE COMMAND: the command fails and prints the message.
fails() {
    local output
    if output=$(eval "$2" 2>&1); then echo "succeeded: $2: $output" >&2; return 1; fi
    [[ $output == *"$1"* ]] || { echo "$2: expected $1, got $output" >&2; return 1; }
}
eventually() {
    local deadline=$((SECONDS + 25))
    until "$@" 2>/dev/null; do ((SECONDS < deadline)) || { "$@"; return; }; sleep 0.05; done
}
holds() { diff <(echo "$2") <(cat "$1") >&2; }
push() { "$PEERMON" --api "$REMOTE_API" push "$@"; }
set_proc() { cat >"$PROC/new"; mv "$PROC/new" "$PROC/$1"; }
"#;

pub(crate) struct Pair {
    pub(crate) local: Daemon,
    pub(crate) remote: Daemon,
    mount: Option<Process>,
    directory: TestDir,
}

impl Pair {
    pub(crate) fn start(config: &str) -> Result<Pair> {
        let directory = TestDir::new()?;
        let root = directory.path().join("root");
        let fixture = format!("{REPOSITORY}/testdata/large-numa");
        ensure!(
            Command::new("cp")
                .args(["-a", &fixture])
                .arg(&root)
                .status()?
                .success()
        );
        std::fs::write(root.join("proc/loadavg"), "41.25 42.50 43.75 3/999 12345\n")?;
        std::fs::write(root.join("proc/uptime"), "67132900.00 100.00\n")?;
        std::fs::write(root.join("proc/version"), "Linux version 9.9.9-remote\n")?;
        std::fs::write(
            root.join("proc/swaps"),
            "Filename Type Size Used Priority\n",
        )?;

        let start = |spec: DaemonSpec| {
            let spec = spec
                .without_probes()
                .with_config(CONFIG)
                .with_config(config);
            Daemon::start(Path::new(PEERMON), None, &directory, spec)
        };
        let host_root = format!("--host-root={}", root.display());
        let remote = start(DaemonSpec::loopback("remote")?.with_flags([host_root]))?;
        remote.wait_until_ready()?;
        let local = start(DaemonSpec::loopback("local")?.joining([&remote]))?;
        eventually("the exchange of vitals", || {
            remote
                .client()
                .call(&GetNode::new("local"))?
                .age_seconds
                .context("no vitals")?;
            local
                .client()
                .call(&GetNode::new("remote"))?
                .age_seconds
                .context("no vitals")
        })?;
        Ok(Pair {
            local,
            remote,
            mount: None,
            directory,
        })
    }

    /// Returns whether FUSE is available, and otherwise records that the test is skipped.
    pub(crate) fn has_fuse() -> bool {
        let device = std::fs::File::options().write(true).open("/dev/fuse");
        if let Err(error) = &device {
            skip(format!("cannot open /dev/fuse: {error}"));
        }
        device.is_ok()
    }

    /// Runs `test` with the cluster mounted on `cluster`, or skips it without FUSE.
    pub(crate) fn mounted(
        flags: &[&str],
        test: impl FnOnce(&mut Pair) -> Result<()>,
    ) -> Result<()> {
        if !Pair::has_fuse() {
            return Ok(());
        }
        // Replication of history would add to the traffic that tests measure.
        let mut pair = Pair::start("history.enabled = false\n")?;
        pair.mount(flags)?;
        test(&mut pair)
    }

    pub(crate) fn mount(&mut self, flags: &[&str]) -> Result<()> {
        self.mount = None;
        self.mount = Some(
            self.command(PEERMON)
                .args(["mount", "cluster"])
                .args(flags)
                .spawn()?
                .into(),
        );
        self.run("eventually grep -q alive cluster/remote/status")
    }

    pub(crate) fn run(&self, script: &str) -> Result<()> {
        self.output(script).map(drop)
    }

    /// Runs a Bash script in the test's directory and returns what it prints.
    pub(crate) fn output(&self, script: &str) -> Result<String> {
        // Files instead of pipes, which a background process could keep open.
        let stdout = self.path("stdout");
        let stderr = self.path("stderr");
        let status = self
            .command("timeout")
            .args([
                "--kill-after=2",
                "90",
                "bash",
                "-c",
                &format!("{PRELUDE}{script}"),
            ])
            .stdout(std::fs::File::create(&stdout)?)
            .stderr(std::fs::File::create(&stderr)?)
            .status()?;
        let stdout = std::fs::read_to_string(stdout)?;
        ensure!(
            status.success(),
            "{status}\n{stdout}{}",
            std::fs::read_to_string(stderr)?
        );
        Ok(stdout)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.directory.path())
            .stdin(Stdio::null())
            .envs([
                ("LC_ALL", "C"),
                ("PEERMON", PEERMON),
                ("REPOSITORY", REPOSITORY),
            ])
            .env("PEERMON_API", self.local.socket())
            .env("REMOTE_API", self.remote.socket())
            .env("PROC", self.path("root/proc"))
            .envs(self.local.pid().map(|pid| ("LOCAL_PID", pid.to_string())))
            .envs(self.remote.pid().map(|pid| ("REMOTE_PID", pid.to_string())))
            .envs(
                self.mount
                    .as_ref()
                    .map(|mount| ("MOUNT_PID", mount.id().to_string())),
            );
        command
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        self.mount = None;
        peermon_fuse::unmount(&self.path("cluster")).ok();
    }
}
