//! Cluster time and versions.

use std::time::Duration;

/// Resolution of a [`Version`]. A tick lasts 15.625 ms, so the rows of a wave share one version if
/// clocks agree to within half of that.
pub(crate) const TICKS_PER_SECOND: u64 = 64;
const MICROS_PER_TICK: u64 = 1_000_000 / TICKS_PER_SECOND;
/// Resolution of packet timestamps.
const MICROS_PER_UNIT: u64 = 16;

/// Microseconds since the cluster was founded, on the shared cluster clock. Unrelated to wall-clock
/// time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct ClusterTime(pub u64);

impl ClusterTime {
    /// The latest time that is accepted from a peer: 71 years, or half the range of the wire
    /// format.
    pub(crate) const MAX: ClusterTime = ClusterTime(MICROS_PER_UNIT << 47);

    /// Returns the tick that contains this time.
    pub fn version(self) -> Version {
        Version((self.0 / MICROS_PER_TICK) as u32)
    }

    /// Returns the time in wire units of 16 µs, rounded down.
    pub(crate) fn units(self) -> u64 {
        self.0 / MICROS_PER_UNIT
    }

    /// Converts from wire units. Uses the midpoint so that rounding does not bias clock offsets.
    pub(crate) fn from_units(units: u64) -> ClusterTime {
        ClusterTime(units * MICROS_PER_UNIT + MICROS_PER_UNIT / 2)
    }

    /// Returns the value that a peer decodes when it receives this time.
    pub(crate) fn to_wire_precision(self) -> ClusterTime {
        ClusterTime::from_units(self.units())
    }
}

/// The version of a row: its sampling time on the cluster clock, in ticks of 1/64 s.
///
/// Versions wrap after about two years and compare as serial numbers (RFC 1982).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Version(pub u32);

impl Version {
    /// The absence of a version. A real row can have this value once per wrap, which only causes a
    /// full row to be sent.
    pub const NONE: Version = Version(0);

    /// Returns whether `self` is newer than `other`. Any real version is newer than [`Self::NONE`].
    pub fn newer_than(self, other: Version) -> bool {
        if other == Version::NONE || self == Version::NONE {
            return self != other && other == Version::NONE;
        }
        self.ticks_since(other) > 0
    }

    /// Returns the newest of `versions`, or [`Self::NONE`] if there are none.
    pub(crate) fn newest(versions: impl Iterator<Item = Version>) -> Version {
        versions.fold(Version::NONE, |a, b| if b.newer_than(a) { b } else { a })
    }

    /// Returns `self` if it is newer than `floor`, or else the version that follows `floor`.
    pub(crate) fn or_after(self, floor: Version) -> Version {
        if self.newer_than(floor) {
            self
        } else {
            floor.later(1)
        }
    }

    /// Returns the ticks from `other` to `self`, negative if `other` is newer.
    pub fn ticks_since(self, other: Version) -> i32 {
        self.0.wrapping_sub(other.0) as i32
    }

    /// Returns the version `ticks` before this one.
    pub fn earlier(self, ticks: u32) -> Version {
        Version(self.0.wrapping_sub(ticks))
    }

    /// Returns the version `ticks` after this one.
    pub fn later(self, ticks: u32) -> Version {
        Version(self.0.wrapping_add(ticks))
    }

    /// Returns the age of this version at `now`, or zero if it lies in the future.
    pub fn age(self, now: ClusterTime) -> Duration {
        let ticks = now.version().ticks_since(self);
        if ticks < 0 {
            return Duration::ZERO;
        }
        Duration::from_micros(ticks as u64 * MICROS_PER_TICK + now.0 % MICROS_PER_TICK)
    }
}

/// Converts a duration to ticks, rounding down.
pub(crate) fn ticks(duration: Duration) -> u32 {
    let from_seconds = duration.as_secs().saturating_mul(TICKS_PER_SECOND);
    u32::try_from(
        from_seconds.saturating_add(u64::from(duration.subsec_micros()) / MICROS_PER_TICK),
    )
    .unwrap_or(u32::MAX / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_across_the_wrap() {
        let old = Version(u32::MAX - 1);
        let new = Version(3);
        assert!(new.newer_than(old) && !old.newer_than(new) && !new.newer_than(new));
        assert_eq!(new.ticks_since(old), 5);
        assert!(
            Version(u32::MAX / 2 + 9).newer_than(Version::NONE) && !Version::NONE.newer_than(old)
        );
    }

    #[test]
    fn age_has_sub_tick_precision() {
        let version = ClusterTime(10_000_000).version();
        assert_eq!(
            version.age(ClusterTime(10_500_000)),
            Duration::from_millis(500)
        );
        assert_eq!(version.age(ClusterTime(9_000_000)), Duration::ZERO);
    }
}
