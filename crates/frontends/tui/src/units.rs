//! The shared unit formatters, and formatting by metric name.

pub(crate) use peermon_model::units::*;
use peermon_model::{Unit, facts, vitals};

/// Formats a value in the unit of the built-in vital or fact `name`, or else as a plain number.
pub(crate) fn value(name: &str, n: f64) -> String {
    let vital = vitals::find(name).map(|vital| vital.metric.unit);
    match vital.or_else(|| Some(facts::resolve(name)?.0.unit)) {
        Some(unit) => format_metric(name, unit, n),
        None => format(Unit::None, n),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_use_the_unit_of_their_metric() {
        assert_eq!(value("mem.available", 3072.0), "3.0 KiB");
        assert_eq!(value("nic.eth0.speed", 1e10), "10.0 Gbit/s");
        assert_eq!(value("nic.eth0.mtu", 9000.0), "9000 B");
        assert_eq!(value("my.own", 3.25), "3.25");
    }
}
