//! The administration view, in headless Chromium.

use crate::harness::{Cli, start_root, start_with};
use anyhow::{Result, ensure};
use peermon_testbed::{TestDir, require_program, skip_unless_ci};
use std::process::Command;

#[test]
fn administration_view_changes_the_cluster() -> Result<()> {
    if !peermon_http::has_web_ui() {
        skip_unless_ci("the web UI is not embedded: run `make web` and rebuild");
        return Ok(());
    }
    let (Some(node), Some(_)) = (
        require_program("node", "nodejs"),
        require_program("chromium", "chromium"),
    ) else {
        return Ok(());
    };

    let dir = TestDir::new()?;
    let first = start_with(&dir, "node-1", |spec| {
        spec.http = Some((spec.listen.ip(), 19842).into());
    })?;
    let _second = start_root(&dir, "node-2", &first)?;
    first.sees("node-1 node-2")?;
    let token = first.run("token create browser --role admin")?;

    let output = Command::new(node)
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../web/e2e/admin.mjs"
        ))
        .arg(format!("http://{}:19842", first.spec().listen.ip()))
        .args([token.trim(), "node-2"])
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    first.shows("audit", "token:browser@node-1 revoke node-2")
}
