//! The steps of `docs/guides/backup.md`.

use super::fixture::{start, start_invited, start_with};
use anyhow::Result;
use peermon_testbed::{Daemon, TestDir, combined_output};
use std::fs;
use std::process::Command;

#[test]
fn cluster_is_rebuilt_from_its_keys_its_settings_and_one_history_directory() -> Result<()> {
    let dir = TestDir::new()?;
    let mut first = start(&dir, "first")?;
    let mut second = start_invited(&dir, "second", &first.run("invite")?)?;
    first.run("alert rule add busy --when load.1>1000")?;
    first.run("push orders 42 --label shop=north")?;
    second.shows("query orders", "north")?;

    let settings = dir.path().join("settings.json");
    fs::write(&settings, first.run("config export")?)?;
    // A node that stops sends the rest of its history to its holders.
    first.shows("status", "1 of 1")?;
    first.stop()?;
    second.stop()?;

    for has_keys in [true, false] {
        let dir = TestDir::new()?;
        let mut rebuilt = start_with(&dir, "rebuilt", |spec| {
            if has_keys {
                spec.key = first.spec().key;
            }
        })?;
        rebuilt.stop()?;
        restore_history(&second, &rebuilt)?;
        rebuilt.restart()?;
        rebuilt.wait_until_ready()?;
        rebuilt.run(&format!("config import {}", settings.display()))?;
        rebuilt.run("access admin add ada")?;

        let member = start_invited(&dir, "member", &rebuilt.run("invite")?)?;
        member.shows("alert rule list", "busy")?;
        member.shows("query max_over_time(orders[1h])", "north")?;
    }
    Ok(())
}

/// Leaves the stopped daemon `to` with only its root secret and a copy of the history directory of `from`.
fn restore_history(from: &Daemon, to: &Daemon) -> Result<()> {
    for entry in fs::read_dir(to.state_dir())? {
        let path = entry?.path();
        if path.is_dir() {
            fs::remove_dir_all(path)?;
        } else if !path.ends_with("cluster.keys") {
            fs::remove_file(path)?;
        }
    }
    let history = from.state_dir().join("history");
    combined_output(
        Command::new("cp")
            .arg("-r")
            .arg(history)
            .arg(to.state_dir()),
    )?;
    Ok(())
}
