//! Collects series for another thread, so that the two need not wake each other for each one.

use peermon_storage::TieredSeries;

/// A batch is full once it has this much memory.
const BYTES_MAX: usize = 64 << 10;

/// Series, or chunks of them, that have not been passed on yet.
#[derive(Default)]
pub(crate) struct Batch {
    series: Vec<TieredSeries>,
    bytes: usize,
}

impl Batch {
    /// Adds a series. Returns all of them if the batch is now full.
    pub(crate) fn push(&mut self, data: TieredSeries) -> Option<Vec<TieredSeries>> {
        self.bytes += size_of::<TieredSeries>() + data.memory_bytes();
        self.series.push(data);
        (self.bytes >= BYTES_MAX).then(|| self.take())
    }

    pub(crate) fn take(&mut self) -> Vec<TieredSeries> {
        std::mem::take(self).series
    }
}
