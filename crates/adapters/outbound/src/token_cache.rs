//! Keeps an access token between requests.

use parking_lot::Mutex;
use peermon_model::Secret;
use std::sync::Arc;
use tokio::time::Instant;

/// An access token, and until when to use it. Clones share it, and comparisons ignore it.
#[derive(Clone, Debug, Default)]
pub struct TokenCache(pub(crate) Arc<Mutex<Option<(Secret, Instant)>>>);

impl TokenCache {
    /// Returns the latest token, so that the caller can keep it out of messages.
    pub fn latest(&self) -> Option<Secret> {
        self.0.lock().clone().map(|(token, _)| token)
    }
}

impl PartialEq for TokenCache {
    fn eq(&self, _: &TokenCache) -> bool {
        true
    }
}
