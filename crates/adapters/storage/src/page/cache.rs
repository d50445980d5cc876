//! Keeps the blocks that queries have read lately, checked and unpacked.
//!
//! The queries of a dashboard read the same directories and keys of each page, and often the same samples.

use crate::error::Result;
use lru::LruCache;
use parking_lot::Mutex;
use std::any::Any;
use std::sync::Arc;

/// Enough for the keys of a small host's day, and the samples of a few metrics.
const BYTES_MAX: usize = 3 << 20;
/// The memory of an entry besides its block.
const ENTRY_BYTES: usize = 200;

/// The SHA-256 of a segment of a page, and the offset and size of a block in it.
type Key = ([u8; 32], u32, u32);

/// A handle to a cache. The default one keeps nothing, for reads that need each block once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cache(Option<Arc<Mutex<Entries>>>);

#[derive(Debug)]
struct Entries {
    blocks: LruCache<Key, (Arc<dyn Any + Send + Sync>, usize)>,
    bytes: usize,
    is_used: bool,
}

impl Cache {
    pub(crate) fn new() -> Cache {
        Cache(Some(Arc::new(Mutex::new(Entries {
            blocks: LruCache::unbounded(),
            bytes: 0,
            is_used: false,
        }))))
    }

    /// Returns a block. `load` reads it if necessary, and also returns its size in bytes.
    pub(super) fn get<T: Any + Send + Sync>(
        &self,
        key: Key,
        load: impl FnOnce() -> Result<(T, usize)>,
    ) -> Result<Arc<T>> {
        if let Some(found) = self.0.as_ref().and_then(|entries| entries.lock().get(key)) {
            return Ok(found);
        }
        let (block, bytes) = load()?;
        let block = Arc::new(block);
        if let Some(entries) = &self.0 {
            let kept = Arc::clone(&block);
            entries.lock().insert(key, kept, bytes + ENTRY_BYTES);
        }
        Ok(block)
    }

    /// Frees all blocks if there has been no read since the previous call.
    pub(crate) fn clear_if_unused(&self) {
        if let Some(mut entries) = self.0.as_ref().map(|entries| entries.lock())
            && !std::mem::take(&mut entries.is_used)
        {
            entries.blocks = LruCache::unbounded();
            entries.bytes = 0;
        }
    }
}

impl Entries {
    fn get<T: Any + Send + Sync>(&mut self, key: Key) -> Option<Arc<T>> {
        self.is_used = true;
        Arc::clone(&self.blocks.get(&key)?.0).downcast().ok()
    }

    fn insert(&mut self, key: Key, block: Arc<dyn Any + Send + Sync>, bytes: usize) {
        let replaced = self.blocks.put(key, (block, bytes));
        self.bytes += bytes;
        self.bytes -= replaced.map_or(0, |(_, bytes)| bytes);
        while self.bytes > BYTES_MAX
            && let Some((_, (_, bytes))) = self.blocks.pop_lru()
        {
            self.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_loaded_once_until_it_is_displaced_or_unused() {
        let cache = Cache::new();
        let is_loaded = |offset| {
            let mut is_loaded = false;
            let load = || Ok((std::mem::replace(&mut is_loaded, true), BYTES_MAX / 3));
            cache.get(([0; 32], offset, 1), load).expect("a block");
            is_loaded
        };
        assert_eq!(
            [1, 2, 1, 3, 1, 2].map(is_loaded),
            [true, true, false, true, false, true]
        );
        cache.clear_if_unused();
        assert!(!is_loaded(2));
        (0..2).for_each(|_| cache.clear_if_unused());
        assert!(is_loaded(2));
    }
}
