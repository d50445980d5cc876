//! Daemons on loopback addresses, and commands that talk to them.

use anyhow::{Context, Result, ensure};
use peermon_api::{NodesQuery, Service};
use peermon_testbed::{Daemon, DaemonSpec, TestDir, WITHOUT_PROBES, wait_for};
use serde_json::Value;
use std::net::SocketAddr;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_peermon");

/// Starts a daemon with its own address and, unless `edit` changes it, its own root secret.
pub(crate) fn start_with(
    dir: &TestDir,
    name: &str,
    edit: impl FnOnce(&mut DaemonSpec),
) -> Result<Daemon> {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let pid = std::process::id().to_le_bytes();
    let mut spec = DaemonSpec {
        name: name.into(),
        listen: SocketAddr::from(([127, pid[1], pid[0], number], 19841)),
        http: None,
        join: Vec::new(),
        key: [number; 32],
        config: format!("discovery.enabled = false\nperiod = '500ms'\n{WITHOUT_PROBES}"),
        flags: Vec::new(),
    };
    edit(&mut spec);

    let daemon = Daemon::start(BINARY.as_ref(), None, dir, spec)?;
    daemon.shows("status", name)?;
    Ok(daemon)
}

pub(crate) fn start(dir: &TestDir, name: &str) -> Result<Daemon> {
    start_with(dir, name, |_| {})
}

/// Starts a daemon that shares the key file of `seed`.
pub(crate) fn start_root(dir: &TestDir, name: &str, seed: &Daemon) -> Result<Daemon> {
    start_with(dir, name, |spec| {
        (spec.key, spec.join) = (seed.spec().key, vec![seed.spec().listen]);
    })
}

pub(crate) fn start_invited(dir: &TestDir, name: &str, token: &str) -> Result<Daemon> {
    let daemon = start(dir, name)?;
    daemon.run(&format!("join {token}"))?;
    Ok(daemon)
}

pub(crate) fn eventually(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let check = || check().map_err(|error| format!("{error:#}"));
    wait_for("the expected state", Duration::from_secs(45), check).map(drop)
}

/// Commands for a daemon. Arguments are separated by whitespace.
pub(crate) trait Cli {
    fn output(&self, args: &str) -> Result<Output>;

    /// Waits until exactly these nodes, in alphabetical order, are up.
    fn sees(&self, names: &str) -> Result<()>;

    fn run(&self, args: &str) -> Result<String> {
        let output = self.output(args)?;
        ensure!(output.status.success(), "{args}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    fn json(&self, args: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&format!("{args} --json"))?)?)
    }

    fn fails(&self, args: &str, message: &str) -> Result<()> {
        let output = self.output(args)?;
        let has_message = String::from_utf8_lossy(&output.stderr).contains(message);
        ensure!(
            output.status.code() == Some(1) && has_message,
            "{args}: {output:?}"
        );
        Ok(())
    }

    /// Waits until the output contains `text`, ignoring alignment.
    fn shows(&self, args: &str, text: &str) -> Result<()> {
        eventually(|| {
            let output = self.run(args)?;
            let words: Vec<_> = output.split_whitespace().collect();
            ensure!(
                words.join(" ").contains(text),
                "{args}: no {text:?} in\n{output}"
            );
            Ok(())
        })
    }

    /// Waits until the output does not contain `text`.
    fn omits(&self, args: &str, text: &str) -> Result<()> {
        eventually(|| {
            let output = self.run(args)?;
            ensure!(!output.contains(text), "{args}: {text:?} in\n{output}");
            Ok(())
        })
    }

    /// Returns the fingerprint of the newest gossip key.
    fn key(&self) -> Result<String> {
        let keys = self.json("key")?;
        let newest = keys
            .as_array()
            .and_then(|keys| keys.last()?["fingerprint"].as_str());
        Ok(newest.context("no key")?.into())
    }
}

impl Cli for Daemon {
    fn output(&self, args: &str) -> Result<Output> {
        Ok(Command::new(BINARY)
            .arg("--api")
            .arg(self.socket())
            .args(args.split_whitespace())
            .output()?)
    }

    fn sees(&self, names: &str) -> Result<()> {
        eventually(|| {
            let mut nodes = self.client().nodes(&NodesQuery::default())?;
            nodes.retain(|node| node.state.is_live());
            let up: Vec<_> = nodes.into_iter().map(|node| node.name).collect();
            ensure!(
                up.join(" ") == names,
                "{} sees {up:?}, not {names}",
                self.name()
            );
            Ok(())
        })
    }
}
