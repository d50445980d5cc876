//! Who had the memory.

use crate::STEP;
use crate::scene::Scene;
use crate::shares::Shares;
use crate::signals::MEMORY_AVAILABLE;
use peermon_api::ProcessesResponse;

/// What fills the last tenth of the memory does bring the node down.
const SHARE_MIN: f64 = 0.1;

/// Uses the fullest list, because the kernel may have killed the culprit by the next.
pub(super) fn listed(scene: &Scene<'_>) -> Shares {
    let size = |list: &ProcessesResponse| list.processes.iter().map(|one| one.mem).sum::<u64>();
    let fullest = scene.lists.iter().max_by_key(|(_, list)| size(list));
    let used = |(time, _): &(i64, ProcessesResponse)| {
        let ratio = scene
            .signals
            .mean(MEMORY_AVAILABLE, &(*time..time + STEP - 1))?;
        Some(ratio * scene.signals.capacity.memory?)
    };
    let before = scene.list_before.as_ref();
    Shares {
        total: fullest.and_then(used),
        total_before: before.and_then(used),
        share_min: SHARE_MIN,
        ..Shares::from_lists(
            fullest.map_or(&[], std::slice::from_ref),
            before.map(|(_, list)| list),
            |process| process.mem as f64,
            |user| user.mem as f64,
        )
    }
}
