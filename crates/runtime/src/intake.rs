//! Decides whether the daemon accepts samples that a client sends.
//!
//! A client is told that its samples were accepted only if the store will have them. Otherwise it gets an error, and
//! can send them again.

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_model::{Instant, Principal, TokenBucket};
use std::collections::HashMap;
use std::sync::Arc;

/// The samples that one client may send in a second. It is about what two daemons can pass to a subscriber.
const SAMPLES_PER_SECOND: f64 = 200_000.0;
/// What it may send at once after a pause, such as a backlog.
const SAMPLES_BURST: f64 = 1_000_000.0;

/// Waits until the store has room for this many samples, or says why it cannot take them.
pub type MakeRoom = Arc<dyn Fn(usize) -> BoxFuture<'static, Result<(), Error>> + Send + Sync>;

pub(crate) struct Intake {
    /// Absent if history is off.
    store: Mutex<Option<MakeRoom>>,
    quotas: Mutex<HashMap<Principal, TokenBucket>>,
    started: tokio::time::Instant,
}

impl Intake {
    pub(crate) fn new() -> Intake {
        Intake {
            store: Mutex::default(),
            quotas: Mutex::default(),
            started: tokio::time::Instant::now(),
        }
    }

    pub(crate) fn set_store(&self, store: Option<MakeRoom>) {
        *self.store.lock() = store;
    }

    pub(crate) async fn admit(&self, producer: &Principal, count: usize) -> Result<(), Error> {
        let store = self.store.lock().clone();
        if let Some(make_room) = store {
            make_room(count).await?;
        }
        match producer.is_client() {
            true => self.charge(producer, count),
            false => Ok(()),
        }
    }

    fn charge(&self, client: &Principal, count: usize) -> Result<(), Error> {
        let now = Instant::ZERO + self.started.elapsed();
        let mut quotas = self.quotas.lock();
        if !quotas.contains_key(client) {
            quotas.retain(|_, quota| {
                quota.refill(now);
                quota.tokens() < quota.capacity()
            });
        }
        let unused = || TokenBucket::new(SAMPLES_PER_SECOND, SAMPLES_BURST, now);
        let quota = quotas.entry(client.clone()).or_insert_with(unused);
        match quota.try_take(count as f64, now) {
            true => Ok(()),
            false => Err(Error::TooMany(format!(
                "{} sends more than {SAMPLES_PER_SECOND} samples a second; send a counter or a summary instead",
                client.describe()
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn client_beyond_its_quota_is_refused_until_it_slows_down() {
        let intake = Intake::new();
        let [ada, bob] = ["ada", "bob"].map(|name| Principal::User(name.into()));
        assert_eq!(intake.admit(&ada, 1_000_000).await, Ok(()));
        assert!(matches!(
            intake.admit(&ada, 1).await,
            Err(Error::TooMany(_))
        ));
        assert_eq!(intake.admit(&bob, 1).await, Ok(()));
        assert!(intake.admit(&ada, 1).await.is_err());

        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(intake.admit(&ada, 199_999).await, Ok(()));
    }
}
