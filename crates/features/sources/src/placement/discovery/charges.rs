//! The memory of the lists that a node keeps.

use peermon_model::Principal;
use peermon_model::memory::{OutOfMemory, Pool, Reservation};
use peermon_runtime::Context;
use std::collections::BTreeMap;

/// A list of this size, which has about a hundred targets, is kept even if the pool is full.
const GUARANTEED_BYTES: usize = 128 << 10;

/// The memory of each list by its key, and why its latest version was refused.
#[derive(Default)]
pub(super) struct Charges(BTreeMap<String, (Reservation, Option<OutOfMemory>)>);

impl Charges {
    /// Returns whether a list may have this size. The lists of one job have one share of the pool.
    pub(super) fn resize(&mut self, cx: &Context, key: &str, bytes: usize) -> bool {
        let (memory, refusal) = self.0.entry(key.into()).or_insert_with(|| {
            let job = key.split('/').nth(1).unwrap_or(key);
            let principal = Principal::Source(format!("{job}'s discovery").into());
            (cx.memory.reservation(Pool::Series, principal), None)
        });
        if bytes <= GUARANTEED_BYTES {
            memory.set(bytes);
        }
        *refusal = memory.resize(bytes).err();
        let fits = refusal.is_none();
        self.report(cx);
        fits
    }

    /// Releases the lists whose keys `keep` rejects.
    pub(super) fn retain(&mut self, cx: &Context, keep: impl Fn(&str) -> bool) {
        self.0.retain(|key, _| keep(key));
        self.report(cx);
    }

    fn report(&self, cx: &Context) {
        let refusal = self.0.values().find_map(|(_, refusal)| refusal.as_ref());
        let problem = refusal.map(|error| format!("{error}, so its previous targets stay"));
        cx.set_problem("discovery.memory", problem);
    }
}
