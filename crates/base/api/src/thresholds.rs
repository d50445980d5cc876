//! The values from which a quantity means trouble. Utilisation alone is none.
//!
//! The web UI reads the same numbers from `web/src/thresholds.json`, which a test compares.

use crate::AlertSeverity;

/// The values from which a quantity is shown as a warning and as critical.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Thresholds {
    /// The lowest value that is a warning.
    pub warning: f64,
    /// The lowest value that is critical.
    pub critical: f64,
}

impl Thresholds {
    /// Returns the severity of a value that has reached one of the thresholds.
    pub fn severity(self, value: f64) -> Option<AlertSeverity> {
        if value >= self.critical {
            Some(AlertSeverity::Critical)
        } else {
            (value >= self.warning).then_some(AlertSeverity::Warning)
        }
    }
}

/// The fraction of memory or storage that is in use.
pub const CAPACITY: Thresholds = Thresholds {
    warning: 0.9,
    critical: 0.95,
};
/// The fraction of time in which tasks wait for memory.
pub const MEMORY_PRESSURE: Thresholds = Thresholds {
    warning: 0.1,
    critical: 0.4,
};
/// Degrees Celsius.
pub const TEMPERATURE: Thresholds = Thresholds {
    warning: 85.0,
    critical: 95.0,
};
/// One minus the health score.
pub const HEALTH_LOSS: Thresholds = Thresholds {
    warning: 0.005,
    critical: 0.5,
};
