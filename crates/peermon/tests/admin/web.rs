//! The administration view, in headless Chromium.

use super::fixture::{start, start_invited, start_with};
use anyhow::{Result, ensure};
use peermon_testbed::{Daemon, TestDir, require_program, skip};
use std::path::Path;
use std::process::Command;

const HTTP_PORT: u16 = 19842;

fn has_browser() -> bool {
    if !peermon_http::has_web_ui() {
        skip("the web UI is not embedded: run `make web` and rebuild");
        return false;
    }
    require_program("node", "nodejs").is_some() && require_program("chromium", "chromium").is_some()
}

fn start_with_http(dir: &TestDir, name: &str) -> Result<Daemon> {
    start_with(dir, name, |spec| {
        spec.http = Some((spec.listen.ip(), HTTP_PORT).into());
    })
}

fn run_script(script: &str, daemon: &Daemon, secret: &str, peer: &str) -> Result<()> {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../web/e2e");
    let output = Command::new("node")
        .arg(scripts.join(script))
        .arg(format!("http://{}:{HTTP_PORT}", daemon.spec().listen.ip()))
        .args([secret.trim(), peer])
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

#[test]
#[ignore = "system: needs a browser"]
fn administration_view_changes_the_cluster() -> Result<()> {
    if !has_browser() {
        return Ok(());
    }
    let dir = TestDir::new()?;
    let first = start_with_http(&dir, "node-1")?;
    let _second = start_invited(&dir, "node-2", &first.run("invite")?)?;
    first.sees("node-1 node-2")?;
    let token = first.run("access token add browser --role admin")?;

    run_script("admin.mjs", &first, &token, "node-2")?;
    first.shows("events --audit", "token:browser@node-1 revoke node-2")
}

#[test]
#[ignore = "system: needs a browser"]
fn browser_signs_with_a_key_through_a_member() -> Result<()> {
    if !has_browser() {
        return Ok(());
    }
    let dir = TestDir::new()?;
    let mut first = start(&dir, "node-1")?;
    let key = first.run("access admin add ada")?;
    let member = start_with_http(&dir, "node-2")?;
    member.run(&format!("join {}", first.run("invite")?))?;
    member.sees("node-1 node-2")?;
    first.kill()?;

    run_script("admin-key.mjs", &member, &key, "node-1")?;
    member.shows("events --audit", "admin:ada@node-2 drain node-1")
}
