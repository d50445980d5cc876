//! A cache shared by all simulated nodes, so that each record is verified and stored only once.

use peermon_node::{SharedRecords, SignedRecord};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Verified records, keyed by a prefix of their signature.
#[derive(Debug, Default)]
pub(crate) struct RecordCache(Mutex<BTreeMap<[u8; 16], Arc<SignedRecord>>>);

fn key(signed: &[u8]) -> Option<[u8; 16]> {
    signed
        .get(signed.len().checked_sub(peermon_trust::SIGNATURE_BYTES)?..)?
        .first_chunk()
        .copied()
}

impl RecordCache {
    /// Returns all cached records.
    pub(crate) fn all(&self) -> Vec<Arc<SignedRecord>> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .cloned()
            .collect()
    }
}

impl SharedRecords for RecordCache {
    fn find(&self, signed: &[u8]) -> Option<Arc<SignedRecord>> {
        let records = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        records
            .get(&key(signed)?)
            .filter(|p| *p.bytes == *signed)
            .cloned()
    }

    fn insert(&self, published: &Arc<SignedRecord>) {
        if let Some(key) = key(&published.bytes) {
            self.0
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(key, Arc::clone(published));
        }
    }
}
