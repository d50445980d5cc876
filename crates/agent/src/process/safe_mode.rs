//! Breaks a loop in which saved input kills the daemon at each start.
//!
//! A process that is killed for its memory cannot record why. So each start is noted in a file, which a clean stop
//! removes. After several deaths in a row, the features leave out what may have caused them, and the settings can
//! then be repaired. Nothing is deleted.

use peermon_model::{Extension, Instant};
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The time after which a daemon in safe mode should restart, because the cause may be gone.
pub const SAFE_MODE_DURATION: Duration = Duration::from_mins(15);
/// As many as systemd allows a service by default.
const DEATHS_MAX: u32 = 5;
/// A run that is longer than this has survived its first scrapes and evaluations.
const RUN_MIN: Duration = Duration::from_mins(3);
const FILE: &str = "running";

/// The record that the daemon is running.
#[derive(Debug)]
pub(crate) struct Run {
    path: PathBuf,
    deaths: u32,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    /// A power failure is not a death of the daemon.
    boot: String,
    /// Nor is that of a release which has been rolled back.
    executable: Option<PathBuf>,
    /// The start, in microseconds since the boot.
    started: u64,
    /// The deaths in a row before that.
    deaths: u32,
}

impl Run {
    /// Records a start in the state `directory`, which the caller has locked.
    pub(crate) fn start(directory: &Path, now: Instant) -> Run {
        let path = directory.join(FILE);
        let mut run = Saved {
            boot: fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default(),
            executable: std::env::current_exe().ok(),
            started: now.as_micros(),
            deaths: 0,
        };
        if let Ok(last) = serde_json::from_slice::<Saved>(&fs::read(&path).unwrap_or_default())
            && (&last.boot, &last.executable) == (&run.boot, &run.executable)
            && now.since(Instant::from_micros(last.started)) < RUN_MIN
        {
            run.deaths = last.deaths.saturating_add(1);
            tracing::info!(
                deaths = run.deaths,
                "the last run ended early, without a clean stop"
            );
        }

        // The daemon also starts on a full or read-only disk.
        let text = serde_json::to_string(&run).unwrap_or_default();
        if let Err(error) = crate::state::write_file(&path, &text) {
            tracing::debug!(%error, "cannot record the start");
        }
        Run {
            path,
            deaths: run.deaths,
        }
    }

    /// Puts a context into safe mode if that is needed. Call it before the features start.
    pub(crate) fn apply(&self, cx: &mut Context) {
        if self.deaths < DEATHS_MAX {
            return;
        }
        cx.is_in_safe_mode = true;
        cx.host.advertise(Extension::SAFE_MODE, Some(Vec::new()));
        let problem = format!(
            "the daemon died {} times in a row, so for {} minutes it runs without history, \
             sources, modules and heartbeats, and resolves no alerts; nothing was deleted. Undo the last change or \
             raise its memory limit, and restart it",
            self.deaths,
            SAFE_MODE_DURATION.as_secs() / 60
        );
        cx.set_problem("safe-mode", Some(problem));
    }

    /// Records a clean stop.
    pub(crate) fn stop(&self) {
        fs::remove_file(&self.path).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_early_deaths_in_a_row_count() -> std::io::Result<()> {
        let directory = tempfile::tempdir()?;
        let start = |second: u64| Run::start(directory.path(), Instant::from_millis(second * 1000));
        assert_eq!(
            [0, 100, 200, 400, 401].map(|second| start(second).deaths),
            [0, 1, 2, 0, 1]
        );
        start(402).stop();
        assert_eq!(start(403).deaths, 0);
        Ok(())
    }
}
