//! Daemons that become members by a shared key or an invitation.

use anyhow::{Context, Result};
use peermon_testbed::{Daemon, DaemonSpec, TestDir};

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_peermon");

/// Starts a daemon with its own address and, unless `edit` changes it, its own root secret.
pub(crate) fn start_with(
    dir: &TestDir,
    name: &str,
    edit: impl FnOnce(&mut DaemonSpec),
) -> Result<Daemon> {
    let mut spec = DaemonSpec::standalone(name)?
        .without_probes()
        .with_config("period = '500ms'");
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
        spec.key = seed.spec().key;
        spec.join = vec![seed.spec().listen];
    })
}

pub(crate) fn start_invited(dir: &TestDir, name: &str, token: &str) -> Result<Daemon> {
    let daemon = start(dir, name)?;
    daemon.run(&format!("join {token}"))?;
    Ok(daemon)
}

/// Returns the fingerprint of the newest gossip key.
pub(crate) fn newest_key(daemon: &Daemon) -> Result<String> {
    let keys = daemon.json("access key")?;
    let newest = keys
        .as_array()
        .and_then(|keys| keys.last()?["fingerprint"].as_str());
    Ok(newest.context("no key")?.into())
}
