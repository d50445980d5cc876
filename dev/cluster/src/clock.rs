//! Virtual time.

use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::Instant;

/// The true Unix time at the start of a simulation.
pub const EPOCH: Duration = Duration::from_secs(1_800_000_000);

/// Returns the virtual time since the start of the simulation.
pub fn elapsed() -> Duration {
    static START: OnceLock<Instant> = OnceLock::new();
    START.get_or_init(Instant::now).elapsed()
}
