//! Runs the scripts in `web/e2e` that test the web UI of a demo cluster in headless Chromium.

mod large_cluster;

use anyhow::{Context, Result, ensure};
use peermon_testbed::{find_program, report, skip};
use std::path::Path;
use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_peermon");
/// Names of the Chromium executable on common distributions.
const BROWSERS: &[&str] = &["chromium", "chromium-browser", "google-chrome"];

/// Describes the first missing prerequisite and how to install it.
fn missing_prerequisite(web: &Path) -> Option<&'static str> {
    if !peermon_http::has_web_ui() {
        return Some("the web UI is not embedded: run `make web` and rebuild");
    }
    if find_program("node").is_err() || !web.join("node_modules/playwright-core").is_dir() {
        return Some("Node.js or the npm packages are missing: run `make web`");
    }
    if std::env::var_os("CHROMIUM").is_none() && !BROWSERS.iter().any(|b| find_program(b).is_ok()) {
        return Some("Chromium not found: apt-get install chromium, or set CHROMIUM");
    }
    None
}

#[test]
#[ignore = "system/alone: checks deadlines in a browser"]
fn web_ui_works_in_a_browser() -> Result<()> {
    run("e2e/run.mjs")
}

#[test]
#[ignore = "release/daemons: starts another demo cluster and browser"]
fn dashboard_is_built_shared_and_survives_its_node() -> Result<()> {
    run("e2e/dashboards.mjs")
}

#[test]
#[ignore = "system: starts a daemon and a browser"]
fn jobs_are_found_explained_and_cancelled() -> Result<()> {
    run("e2e/jobs.mjs")
}

#[test]
#[ignore = "system: starts two daemons and a browser"]
fn values_are_current_or_marked_with_few_and_many_nodes() -> Result<()> {
    large_cluster::serve(|url| run_with("e2e/current.mjs", &[url]))
}

#[test]
#[ignore = "system: needs a browser"]
fn forms_change_only_what_the_user_changed() -> Result<()> {
    run("e2e/forms.mjs")
}

#[test]
#[ignore = "system: starts a daemon and a browser"]
fn panels_show_present_values_or_a_reason() -> Result<()> {
    run("e2e/panels.mjs")
}

fn run(script: &str) -> Result<()> {
    run_with(script, &[])
}

fn run_with(script: &str, arguments: &[&str]) -> Result<()> {
    let web = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../web");
    if let Some(reason) = missing_prerequisite(&web) {
        skip(reason);
        return Ok(());
    }

    let out = Command::new("node")
        .arg(script)
        .arg(PROGRAM)
        .args(arguments)
        .current_dir(&web)
        .output()
        .context("running node")?;
    let output = format!(
        "{}{}",
        String::from_utf8_lossy(&out.stdout),
        String::from_utf8_lossy(&out.stderr)
    );
    // The summary of a run shows only the first lines of an error.
    let failure = output.find("FAILED ").unwrap_or(0);
    let (before, failure) = output.split_at(failure);
    ensure!(out.status.success(), "{failure}\nEarlier output:\n{before}");
    report(&output);
    Ok(())
}
