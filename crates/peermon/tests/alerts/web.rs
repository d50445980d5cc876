//! The Alerts view in headless Chromium.

use super::fixture::Lab;
use anyhow::{Context, Result, ensure};
use peermon_testbed::{require_program, skip};
use std::process::Command;

#[test]
#[ignore = "system: needs a browser"]
fn browser_previews_saves_and_silences_a_rule() -> Result<()> {
    if !peermon_http::has_web_ui() {
        skip("the web UI is not embedded: run `make web` and rebuild");
        return Ok(());
    }
    let Some(node) = require_program("chromium", "chromium").and(require_program("node", "nodejs"))
    else {
        return Ok(());
    };

    let lab = Lab::start(1)?;
    lab.add_webhook("")?;
    lab.shell(0, "push app.queue 9")?;
    let http = lab.daemons[0].spec().http.context("no HTTP address")?;
    let output = Command::new(node)
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../web/e2e/alerts.mjs"
        ))
        .arg(format!("http://{http}"))
        .arg(
            lab.shell(0, "access token add browser --role admin")?
                .trim(),
        )
        .arg(
            lab.shell(0, "access token add reader --role viewer")?
                .trim(),
        )
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
