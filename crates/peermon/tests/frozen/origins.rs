//! Starts a daemon from the state directory of a node that had other labels, and had imported two files.

use super::{FROZEN, NAME, copy, start};
use anyhow::{Context, Result};
use peermon_testbed::{TestDir, contains};
use std::fs;
use std::path::Path;

/// The file that the test adds to the directory: a time at which the node had its former labels.
const TIME: &str = "time";
const SCRAPES: &str = "scrape_configs: [{job_name: NAME}]";
const ROUTES: &str = "route: {receiver: NAME}\nreceivers: [{name: NAME, webhook_configs: [{url: 'http://127.0.0.1:1'}]}]";

#[test]
fn former_labels_and_imported_files_of_1_1_are_known() -> Result<()> {
    let frozen = Path::new(FROZEN).join("origins-1.1");
    if std::env::var_os("UPDATE_FROZEN").is_some() && !frozen.exists() {
        record(&frozen)?;
    }
    let time = fs::read_to_string(frozen.join(TIME))?;
    let dir = TestDir::new()?;
    copy(&frozen, &dir.path().join(NAME).join("state"))?;
    let daemon = start(&dir)?;

    daemon.shows("query up{rack='new-rack'}", NAME)?;
    let past = format!("query up{{rack='old-rack'}} --at {}", time.trim());
    daemon.shows(&past, NAME)?;
    for (text, file) in [(SCRAPES, "prometheus.yml"), (ROUTES, "alertmanager.yml")] {
        let import = write(&dir, "other.yml", &text.replace("NAME", "other"))?;
        let error = daemon.run(&import).err().context("it is replaced")?;
        contains(&error.to_string(), &format!("{file}, and this other file"))?;
    }
    Ok(())
}

fn record(frozen: &Path) -> Result<()> {
    let dir = TestDir::new()?;
    let mut daemon = start(&dir)?;
    daemon.run("config set labels.rack old-rack")?;
    daemon.shows("query count_over_time(up{rack='old-rack'}[1m])>1", NAME)?;
    let time = peermon_runtime::now().as_seconds();
    for (text, file) in [(SCRAPES, "prometheus.yml"), (ROUTES, "alertmanager.yml")] {
        daemon.run(&write(&dir, file, &text.replace("NAME", "first"))?)?;
    }
    daemon.run("config set labels.rack new-rack")?;
    daemon.shows("query count_over_time(up{rack='new-rack'}[1m])>1", NAME)?;
    daemon.stop()?;

    copy(&daemon.state_dir(), frozen)?;
    Ok(fs::write(frozen.join(TIME), format!("{time}\n"))?)
}

/// Writes a file, and returns the command that imports it.
fn write(dir: &TestDir, name: &str, text: &str) -> Result<String> {
    let path = dir.path().join(name);
    fs::write(&path, text)?;
    Ok(format!("import {}", path.display()))
}
