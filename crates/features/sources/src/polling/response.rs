//! Keeps the response of one target from taking the memory or the thread of the others.

use crate::definition::spec::RESPONSES_BYTES_MAX;
use crate::error::RunError;
use crate::polling::env::Env;
use peermon_model::memory::{Pool, Reservation};
use tokio::sync::Semaphore;

/// The input that a poll reads before the others have their turn.
pub(crate) const TURN_BYTES: usize = 16 << 10;
/// What a poll may hold in any case, so that large responses cannot fail small ones.
const FREE_BYTES: usize = 16 << 10;

/// The cost of reading one response.
pub(crate) struct Meter<'a> {
    shared: &'a Semaphore,
    memory: Reservation,
    turn_bytes: usize,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(env: &'a Env) -> Meter<'a> {
        Meter {
            shared: &env.spec().responses,
            memory: env.reservation(Pool::Series),
            turn_bytes: 0,
        }
    }

    /// Charges buffers that have reached `bytes`. Fails if those of the source are too large.
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), RunError> {
        let added = bytes.saturating_sub(FREE_BYTES + self.memory.bytes());
        let permits = self.shared.try_acquire_many(added as u32).map_err(|_| {
            let limit = RESPONSES_BYTES_MAX >> 20;
            RunError::Limit(format!(
                "the targets of this source are sending more than {limit} MiB at once"
            ))
        })?;
        permits.forget();
        self.memory.set(self.memory.bytes() + added);
        Ok(())
    }

    /// Counts input that has been read, and lets the other polls run at the end of a turn.
    pub(crate) async fn pass(&mut self, bytes: usize) {
        self.turn_bytes += bytes;
        if self.turn_bytes >= TURN_BYTES {
            self.turn_bytes = 0;
            tokio::task::yield_now().await;
        }
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        self.shared.add_permits(self.memory.bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_responses_share_a_limit_that_small_ones_are_free_of() {
        let definition = serde_json::json!({"kind": "prometheus", "target": "http://db/"});
        let (_, env) = crate::polling::trial::testing::source(definition);
        let mut large = Meter::new(&env);
        large.hold(RESPONSES_BYTES_MAX + FREE_BYTES).unwrap();

        let mut other = Meter::new(&env);
        assert!(other.hold(FREE_BYTES).is_ok());
        assert!(other.hold(1 << 20).is_err());
        drop(large);
        assert!(other.hold(1 << 20).is_ok());
    }
}
