//! Saves since when GPUs have been held but idle, so that a restart does not reset those times.

use super::store::Store;
use crate::config::Config;
use crate::state::StateDir;
use crate::threads::shared::Shared;
use peermon_model::Instant;
use peermon_node::gpus::{IDLE_AFTER, IdleGpu};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// After a longer time without a daemon, a GPU may well have worked, so its idle time starts again.
const GAP_MAX: Duration = Duration::from_mins(5);
/// The time between writes while a GPU stays idle. It counts towards [`GAP_MAX`] after a crash.
const SAVE_INTERVAL: Duration = Duration::from_mins(2);

/// The contents of the file, as last written.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct IdleGpus {
    boot_id: String,
    /// In microseconds since boot.
    saved_at: u64,
    gpus: Vec<IdleGpu>,
}

impl IdleGpus {
    /// Gives the pool the times from the file, unless that is missing, damaged or out of date.
    pub(super) fn restore(
        now: Instant,
        config: &Config,
        state: &StateDir,
        shared: &Shared,
    ) -> Self {
        let boot_id = std::fs::read_to_string(config.root().path("proc/sys/kernel/random/boot_id"));
        let bytes = state.idle_gpus().ok().flatten().unwrap_or_default();
        let restored = IdleGpus::decode(now, boot_id.unwrap_or_default().trim(), &bytes);
        shared.gpus().restore_idle(now, restored.gpus.clone());
        restored
    }

    /// Writes the file if it is out of date. A job's short pauses cause no write.
    pub(super) fn tick(&mut self, now: Instant, shared: &Shared, store: &mut Store) {
        let gpus = shared.gpus().idle(now, IDLE_AFTER);
        if gpus != self.gpus || now.since(Instant::from_micros(self.saved_at)) >= SAVE_INTERVAL {
            self.save(now, gpus, store);
        }
    }

    /// Writes the file before the daemon exits.
    pub(super) fn stop(&mut self, now: Instant, shared: &Shared, store: &mut Store) {
        let gpus = shared.gpus().idle(now, Duration::ZERO);
        self.save(now, gpus, store);
    }

    fn save(&mut self, now: Instant, gpus: Vec<IdleGpu>, store: &mut Store) {
        if gpus.is_empty() && self.gpus.is_empty() {
            return;
        }
        self.saved_at = now.as_micros();
        self.gpus = gpus;
        let bytes = serde_json::to_vec(self).expect("it has no map");
        store.write(move |state| state.store_idle_gpus(&bytes));
    }

    fn decode(now: Instant, boot_id: &str, bytes: &[u8]) -> IdleGpus {
        let is_current = |saved: &IdleGpus| {
            let saved_at = Instant::from_micros(saved.saved_at);
            saved.boot_id == boot_id && saved_at <= now && now - saved_at <= GAP_MAX
        };
        let saved = serde_json::from_slice(bytes).ok().filter(is_current);
        saved.unwrap_or_else(|| IdleGpus {
            boot_id: boot_id.into(),
            saved_at: 0,
            gpus: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_file_is_read_whole_if_it_is_recent_and_of_this_boot() -> std::io::Result<()> {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../peermon/tests/frozen");
        let bytes = std::fs::read(format!("{directory}/idle-gpus-1.1.json"))?;
        let saved: IdleGpus = serde_json::from_slice(&bytes)?;
        assert_eq!(serde_json::to_vec(&saved)?, bytes);

        let limit = Instant::from_micros(saved.saved_at) + GAP_MAX;
        let count = |now, boot_id: &str| IdleGpus::decode(now, boot_id, &bytes).gpus.len();
        assert_eq!(count(limit, &saved.boot_id), 1);
        assert_eq!(count(limit + Duration::from_secs(1), &saved.boot_id), 0);
        assert_eq!(count(limit, "another"), 0);
        Ok(())
    }
}
