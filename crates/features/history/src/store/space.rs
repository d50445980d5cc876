//! Decides how far the store may grow on its file system.

use crate::config::SIZE_MIN;
use peermon_platform::disk::Space;

/// Without `history.size_max`, the store takes this fraction of its file system, up to one of these sizes.
const DEFAULT_DIVISOR: u64 = 4;
const DEFAULT_MAX: u64 = 100 << 30;
const EPHEMERAL_DEFAULT_MAX: u64 = 1 << 30;
/// The store leaves this percentage of its file system free, or this size if that is less.
const FREE_PERCENT: u64 = 15;
const FREE_MAX: u64 = 1 << 30;

/// What is assumed of a file system that does not report its size.
pub(crate) const UNKNOWN_SPACE: Space = Space {
    total: 4 << 30,
    available: u64::MAX,
};

/// How large the store may become, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Allowance {
    /// The option `history.size_max`, or its default.
    pub(crate) size_max: u64,
    /// What the file system has room for.
    pub(crate) room: u64,
}

impl Allowance {
    /// Returns the allowance of a store of `used` bytes. `configured` is the option `history.size_max`.
    pub(crate) fn new(
        configured: Option<u64>,
        is_ephemeral: bool,
        space: Space,
        used: u64,
    ) -> Allowance {
        let default_max = if is_ephemeral {
            EPHEMERAL_DEFAULT_MAX
        } else {
            DEFAULT_MAX
        };
        let default = (space.total / DEFAULT_DIVISOR).clamp(SIZE_MIN, default_max);
        let kept_free = (space.total / 100 * FREE_PERCENT).min(FREE_MAX);
        Allowance {
            size_max: configured.unwrap_or(default),
            room: used
                .saturating_add(space.available)
                .saturating_sub(kept_free)
                .max(used),
        }
    }

    pub(crate) fn bytes(self) -> u64 {
        self.size_max.min(self.room)
    }

    /// Returns whether a higher `history.size_max` would not help.
    pub(crate) fn is_limited_by_disk(self) -> bool {
        self.room < self.size_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_storage::Limits;

    const GB: u64 = 1_000_000_000;
    const GIB: u64 = 1 << 30;

    fn bytes(
        configured: Option<u64>,
        is_ephemeral: bool,
        total: u64,
        available: u64,
        used: u64,
    ) -> u64 {
        Allowance::new(configured, is_ephemeral, Space { total, available }, used).bytes()
    }

    #[test]
    fn size_follows_the_disk_and_leaves_some_of_it_free() {
        assert_eq!(bytes(None, false, 200 * GB, 150 * GB, 0), 50 * GB);
        assert_eq!(bytes(None, false, 8000 * GB, 7000 * GB, 0), 100 * GIB);
        assert_eq!(bytes(None, true, 1000 * GB, 900 * GB, 0), GIB);
        assert_eq!(bytes(Some(80 * GB), true, 200 * GB, 150 * GB, 0), 80 * GB);
        assert_eq!(
            bytes(Some(80 * GB), false, 200 * GB, 10 * GB, 5 * GB),
            15 * GB - GIB
        );
        assert_eq!(bytes(None, false, 200 * GB, 0, 0), 0);
    }

    #[test]
    fn three_servers_with_200_gb_keep_15_days_of_200_targets() {
        // Each has its own log and both copies, and a target has about as many series as a node_exporter.
        let series = 203.0 * 1200.0;
        let limits = Limits {
            size_max: bytes(None, false, 200 * GB, 150 * GB, 0),
            ..Limits::default()
        };
        assert_eq!(
            limits.forecast(series, series / 15.0).seconds[0],
            15.0 * 86_400.0
        );
    }
}
