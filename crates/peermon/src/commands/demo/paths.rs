//! Gives the demo cluster a latency mesh and a path report.

use super::cluster::Member;
use crate::Failure;
use peermon_api::ConnectionExt;
use peermon_paths::api::{MeshSchedule, RunPathTest, SetMeshSchedule};

/// Keeps the test from loading this machine's CPUs.
const BITS_PER_SECOND: f64 = 200e6;

pub(super) fn seed(members: &[Member]) -> Result<(), Failure> {
    members[0].client()?.call(&SetMeshSchedule {
        name: "demo".into(),
        schedule: Some(MeshSchedule {
            nodes: "all".into(),
            zones: false,
            interval_seconds: 10,
        }),
    })?;

    // A node runs one test at a time, so leave the first two free for the user if possible.
    let [.., a, b] = members else {
        return Ok(());
    };
    let request = RunPathTest {
        a: a.name.clone(),
        b: b.name.clone(),
        quick: true,
        duration_seconds: Some(1.0),
        cap_bits_per_second: Some(BITS_PER_SECOND),
        ..RunPathTest::default()
    };
    // The test takes several seconds, and ends early if nobody reads its events.
    let client = a.client()?;
    std::thread::Builder::new()
        .spawn(move || client.subscribe(&request).map(Iterator::count).ok())
        .map_err(|e| Failure::new(format!("the demo cannot start a thread: {e}")))?;
    Ok(())
}
