//! Scripted tests of alerts, with crashes, partitions and an unreliable receiver.

mod closing;
mod defaults;
mod delivery;
mod episodes;
mod home;
mod hostile;
mod imported;
mod machines;
mod members;
mod probes;
mod routing;
mod rules;
mod silences;
mod sizes;

use crate::harness::{Sim, pass};

/// Clock errors, in seconds.
const HOUR: i64 = 3600;
const YEAR: i64 = 365 * 24 * HOUR;

/// Makes a host faulty, and checks that this is sent.
async fn send_fault(sim: &Sim, host: usize) {
    sim.host(host).is_faulty = true;
    pass(20).await;
    assert_eq!(sim.told_firing(), [sim.key("fault", host)].into());
}

/// Makes a host faulty for `seconds`, and then lets as many pass.
async fn run_episode(sim: &Sim, host: usize, seconds: u64) {
    for is_faulty in [true, false] {
        sim.host(host).is_faulty = is_faulty;
        pass(seconds).await;
    }
}
