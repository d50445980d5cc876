//! Who used the CPUs.

use crate::STEP;
use crate::scene::Scene;
use crate::shares::{self, Shares};
use crate::signals::CPU_BUSY;
use peermon_api::Error;
use peermon_api::workloads::CPU;

/// A program that only fills the last part of a busy node has not saturated it.
const SHARE_MIN: f64 = 0.25;

pub(super) fn listed(scene: &Scene<'_>) -> Shares {
    let cpus = |times| Some(scene.signals.mean(CPU_BUSY, &times)? * scene.signals.capacity.cpus?);
    let before = scene.list_before.as_ref();
    Shares {
        total: cpus(scene.times.clone()),
        total_before: before.and_then(|(time, _)| cpus(time - STEP..time + STEP)),
        share_min: SHARE_MIN,
        ..Shares::from_lists(
            &scene.lists,
            before.map(|(_, list)| list),
            |process| process.cpus.unwrap_or(0.0),
            |user| user.cpus,
        )
    }
}

/// The workloads' own counters include their short-lived processes, which no list has.
pub(super) async fn shares(scene: &Scene<'_>) -> Result<Shares, Error> {
    let details = scene.details(&[&CPU.name]).await?;
    let mut shares = listed(scene);
    if !details.during.is_empty() {
        shares.workloads = shares::over_series(scene, &details, &[&CPU.name]);
    }
    Ok(shares)
}
