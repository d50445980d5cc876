//! The Alerts view in headless Chromium.

use super::lab::Lab;
use anyhow::{Context, Result, ensure};
use peermon_testbed::{require_program, skip_unless_ci};
use std::process::Command;

#[test]
fn browser_previews_saves_and_silences_a_rule() -> Result<()> {
    if !peermon_http::has_web_ui() {
        skip_unless_ci("the web UI is not embedded: run `make web` and rebuild");
        return Ok(());
    }
    let Some(node) = require_program("chromium", "chromium").and(require_program("node", "nodejs"))
    else {
        return Ok(());
    };

    let lab = Lab::start(1)?;
    lab.add_webhook("")?;
    lab.run(0, "push app.queue 9")?;
    let http = lab.daemons[0].spec().http.context("no HTTP address")?;
    let output = Command::new(node)
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../web/e2e/alerts.mjs"
        ))
        .arg(format!("http://{http}"))
        .arg(lab.run(0, "token add browser --role admin")?.trim())
        .arg(lab.run(0, "token add reader --role viewer")?.trim())
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
