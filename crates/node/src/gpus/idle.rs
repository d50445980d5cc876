//! Carries the time for which a GPU has been held but idle over a restart of the daemon.

use peermon_api::gpus::{GpuState, GpuStatus};
use peermon_model::Instant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The time after a start in which a node learns again of claims and of a scheduler's allocations.
const RESUME_WITHIN: Duration = Duration::from_mins(2);

/// A GPU that is held but idle.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdleGpu {
    /// See [`GpuStatus::visible_as`].
    pub(super) device: String,
    /// In microseconds since boot.
    pub(super) since: u64,
    pub(super) users: BTreeSet<String>,
    /// Whether a claim, job or allocation holds it. It can then seem free just after a start.
    pub(super) is_reserved: bool,
}

/// The GPUs that were idle before the start, and have not been seen to be anything else.
#[derive(Debug, Default)]
pub(super) struct Earlier {
    gpus: Vec<IdleGpu>,
    expiry: Option<Instant>,
}

impl Earlier {
    pub(super) fn new(now: Instant, gpus: Vec<IdleGpu>) -> Earlier {
        let expiry = Some(now + RESUME_WITHIN);
        Earlier { gpus, expiry }
    }

    pub(super) fn gpus(&self) -> &[IdleGpu] {
        &self.gpus
    }

    pub(super) fn handle_tick(&mut self, now: Instant) {
        if self.expiry.is_some_and(|expiry| expiry <= now) {
            *self = Earlier::default();
        }
    }

    /// Takes a reading of `gpu`. Returns since when it has been idle, if `users` still hold it.
    pub(super) fn resume(&mut self, gpu: &GpuStatus, users: &BTreeSet<String>) -> Option<Instant> {
        let index = self.gpus.iter().position(|g| g.device == gpu.visible_as)?;
        let earlier = &self.gpus[index];
        let is_same = gpu.state == GpuState::Held && earlier.users == *users;
        let has_ended = match gpu.state {
            GpuState::Busy => true,
            GpuState::Free | GpuState::Unavailable => !earlier.is_reserved,
            _ => false,
        };
        let since = Instant::from_micros(earlier.since);
        if is_same || has_ended {
            self.gpus.remove(index);
        }
        is_same.then_some(since)
    }
}
