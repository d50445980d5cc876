//! Runs the commands of `docs/guides/tutorial.md`.

use std::process::{Command, Stdio};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../dev/xtask/tutorial.sh");

#[test]
fn tutorial_commands_succeed() {
    let status = Command::new("bash")
        .args([SCRIPT, env!("CARGO_BIN_EXE_peermon")])
        .stdin(Stdio::null())
        .status()
        .expect("bash is installed");
    assert!(status.success(), "the tutorial failed: {status}");
}
