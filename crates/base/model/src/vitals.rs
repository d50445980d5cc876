//! Vitals: the small set of metrics that every node gossips each period, at one byte each.
//!
//! A row holds one code per slot. The last eight slots are for [`crate::CustomVital`]s.

use crate::metric::{Metric, Unit};
use crate::quantity::{ABSENT, Quantiser};

/// Number of slots in a row: 20 built-in and 8 custom.
pub const SLOTS: usize = 28;
/// Index of the first custom slot.
pub const FIRST_CUSTOM: usize = 20;

/// The position of a vital in a row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Slot(u8);

impl Slot {
    /// Returns slot `n`, or `None` if it is out of range.
    pub const fn new(n: usize) -> Option<Slot> {
        if n < SLOTS { Some(Slot(n as u8)) } else { None }
    }

    /// Returns the slot of the `n`th custom vital, or `None` if it is out of range.
    pub const fn custom(n: usize) -> Option<Slot> {
        Slot::new(FIRST_CUSTOM + n)
    }

    /// Returns the slot's index.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// A built-in vital.
#[derive(Debug)]
pub struct Vital {
    /// The short name, such as `cpu.busy`. Placement uses it, and selectors accept it as an alias.
    pub name: &'static str,
    /// The metric that holds the vital at full precision.
    pub metric: Metric,
    /// The position in the row.
    pub slot: Slot,
    /// The encoding.
    pub quantiser: Quantiser,
    /// The smallest change, in code steps, that is sent at once. Smaller changes are sent within 16
    /// periods.
    pub dead_band: u8,
}

const fn vital(
    slot: usize,
    name: &'static str,
    metric_name: &'static str,
    unit: Unit,
    quantiser: Quantiser,
    dead_band: u8,
    help: &'static str,
) -> Vital {
    Vital {
        name,
        metric: Metric::gauge(metric_name, unit, help),
        slot: Slot(slot as u8),
        quantiser,
        dead_band,
    }
}

/// The lowest rate, in bytes per second, that vitals distinguish from zero.
pub(crate) const RATE_FLOOR: f64 = 1000.0;
const RATE: Quantiser = Quantiser::Log { floor: RATE_FLOOR };

/// All built-in vitals, in slot order.
pub static VITALS: &[Vital] = &[
    vital(
        0,
        "cpu.busy",
        "peermon_cpu_busy_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        4,
        "Fraction of CPU time that was not idle in the last period.",
    ),
    vital(
        1,
        "mem.available",
        "peermon_mem_available_bytes",
        Unit::Bytes,
        Quantiser::FractionOf("mem.total"),
        2,
        "Memory available to new programs without swapping.",
    ),
    vital(
        2,
        "disk.busy",
        "peermon_disk_busy_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        10,
        "Utilisation of the busiest disk in the last period.",
    ),
    vital(
        3,
        "net.rx.rate",
        "peermon_net_rx_bytes_per_second",
        Unit::BytesPerSecond,
        RATE,
        4,
        "Bytes received per second by all network cards.",
    ),
    vital(
        4,
        "net.tx.rate",
        "peermon_net_tx_bytes_per_second",
        Unit::BytesPerSecond,
        RATE,
        4,
        "Bytes sent per second by all network cards.",
    ),
    vital(
        5,
        "load.1",
        "peermon_load_1",
        Unit::Count,
        Quantiser::Log { floor: 1.0 / 64.0 },
        2,
        "One-minute load average.",
    ),
    vital(
        6,
        "cpu.iowait",
        "peermon_cpu_iowait_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        5,
        "Fraction of CPU time spent waiting for I/O in the last period.",
    ),
    vital(
        7,
        "cpu.system.max3m",
        "peermon_cpu_system_max3m_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        2,
        "Peak fraction of CPU time spent in the kernel in the last 3 minutes (option \
         probes.cpu_window).",
    ),
    vital(
        8,
        "swap.used",
        "peermon_swap_used_bytes",
        Unit::Bytes,
        Quantiser::FractionOf("swap.total"),
        2,
        "Swap space in use.",
    ),
    vital(
        9,
        "pressure.cpu",
        "peermon_pressure_cpu_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        10,
        "Fraction of the last period in which at least one task waited for a CPU.",
    ),
    vital(
        10,
        "pressure.memory",
        "peermon_pressure_memory_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        4,
        "Fraction of the last period in which at least one task waited for memory.",
    ),
    vital(
        11,
        "pressure.io",
        "peermon_pressure_io_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        10,
        "Fraction of the last period in which at least one task waited for I/O.",
    ),
    vital(
        12,
        "procs.running",
        "peermon_procs_running",
        Unit::Count,
        Quantiser::Count,
        4,
        "Number of runnable processes.",
    ),
    vital(
        13,
        "cpu.steal",
        "peermon_cpu_steal_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        4,
        "Fraction of CPU time stolen by the hypervisor in the last period.",
    ),
    vital(
        14,
        "users.logged_in",
        "peermon_users_logged_in",
        Unit::Count,
        Quantiser::Count,
        1,
        "Distinct users logged in.",
    ),
    vital(
        15,
        "gpu.busy",
        "peermon_gpu_busy_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        4,
        "Utilisation of the busiest GPU.",
    ),
    vital(
        16,
        "gpu.mem.used",
        "peermon_gpu_mem_used_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        2,
        "Fraction of total GPU memory in use.",
    ),
    vital(
        17,
        "temperature.max",
        "peermon_temperature_max_celsius",
        Unit::Celsius,
        Quantiser::Count,
        2,
        "Temperature of the hottest sensor.",
    ),
    vital(
        18,
        "health",
        "peermon_health_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        1,
        "Health score from self-probes: 1 is healthy, 0 is unusable.",
    ),
    vital(
        19,
        "fs.used.max",
        "peermon_fs_used_max_ratio",
        Unit::Ratio,
        Quantiser::Ratio,
        2,
        "Usage of the fullest file system, by space or inodes.",
    ),
];

/// Returns the built-in vital with this short name.
pub fn find(name: &str) -> Option<&'static Vital> {
    VITALS.iter().find(|v| v.name == name)
}

/// A row of quantised vitals. Missing values are [`ABSENT`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Vitals {
    codes: [u8; SLOTS],
}

impl Default for Vitals {
    fn default() -> Self {
        Vitals {
            codes: [ABSENT; SLOTS],
        }
    }
}

impl From<[u8; SLOTS]> for Vitals {
    fn from(codes: [u8; SLOTS]) -> Self {
        Vitals { codes }
    }
}

impl Vitals {
    /// Returns the code in `slot`.
    pub fn code(&self, slot: Slot) -> u8 {
        self.codes[slot.index()]
    }

    /// Sets the code in `slot`.
    pub fn put(&mut self, slot: Slot, code: u8) {
        self.codes[slot.index()] = code;
    }

    /// Returns all codes, indexed by slot.
    pub fn codes(&self) -> &[u8; SLOTS] {
        &self.codes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_dense_and_unique() {
        for (i, v) in VITALS.iter().enumerate() {
            assert_eq!(v.slot.index(), i, "{}", v.name);
        }
        assert_eq!(VITALS.len(), FIRST_CUSTOM);
        assert_eq!(
            Slot::custom(crate::limits::CUSTOM_VITALS_MAX - 1),
            Slot::new(SLOTS - 1)
        );
        assert_eq!(Slot::custom(crate::limits::CUSTOM_VITALS_MAX), None);
    }
}
