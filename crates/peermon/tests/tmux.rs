//! Runs a terminal program in tmux.

use anyhow::{Context, Result, ensure};
use peermon_testbed::wait_for;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A private tmux server with one session, killed on drop.
pub(crate) struct Tmux {
    socket: String,
}

impl Tmux {
    pub(crate) fn start(
        dir: &Path,
        name: &str,
        columns: u16,
        rows: u16,
        command: &str,
    ) -> Result<Tmux> {
        let socket = dir.join(format!("tmux-{name}")).display().to_string();
        let tmux = Tmux { socket };
        let x = columns.to_string();
        let y = rows.to_string();
        tmux.run(&[
            "-f",
            "/dev/null",
            "-u",
            "new-session",
            "-d",
            "-s",
            "t",
            "-x",
            &x,
            "-y",
            &y,
            command,
        ])?;
        Ok(tmux)
    }

    pub(crate) fn run(&self, args: &[&str]) -> Result<String> {
        let out = Command::new("tmux")
            .args(["-S", &self.socket])
            .args(args)
            .env_remove("TMUX")
            .output()
            .context("running tmux")?;
        ensure!(
            out.status.success(),
            "tmux {args:?}: {}",
            String::from_utf8_lossy(&out.stderr)
        );
        Ok(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    pub(crate) fn send_keys(&self, keys: &[&str]) -> Result<()> {
        self.run(&[&["send-keys", "-t", "t"], keys].concat())
            .map(drop)
    }

    pub(crate) fn screen(&self) -> Result<String> {
        self.run(&["capture-pane", "-p", "-t", "t"])
    }

    /// Waits until the screen satisfies `predicate` and returns its text.
    pub(crate) fn wait_for_screen(
        &self,
        description: &str,
        predicate: impl Fn(&str) -> bool,
    ) -> Result<String> {
        let mut last = String::new();
        wait_for(description, TIMEOUT, || {
            last = self.screen().map_err(|e| e.to_string())?;
            if predicate(&last) {
                Ok(())
            } else {
                Err(format!("the screen is\n{last}"))
            }
        })?;
        Ok(last)
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        self.run(&["kill-server"]).ok();
    }
}
