//! Formatting that depends on the metric. In particular, the quantisation of gossiped rates cannot
//! distinguish light traffic from none.

use super::{rate, short_rate};
use crate::metric::Unit;
use crate::vitals::{self, RATE_FLOOR};

/// Formats a value of the vital or fact with the short name `name`.
pub fn format_metric(name: &str, unit: Unit, value: f64) -> String {
    // An MTU is conventionally written as 9000 B, not 8.8 KiB.
    if name.ends_with(".mtu") {
        return format!("{value:.0} B");
    }
    if unit == Unit::BytesPerSecond && vitals::find(name).is_some() {
        return vital_rate(value);
    }
    super::format(unit, value)
}

/// Like [`rate`], but shows values below the quantisation floor as `<1 kB/s`.
pub fn vital_rate(value: f64) -> String {
    if value < RATE_FLOOR {
        "<1 kB/s".into()
    } else {
        rate(value)
    }
}

/// Like [`short_rate`], but shows values below the quantisation floor as `<1k`.
pub fn short_vital_rate(value: f64) -> String {
    if value < RATE_FLOOR {
        "<1k".into()
    } else {
        short_rate(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn light_traffic_is_not_shown_as_zero() {
        let vital = vitals::find("net.rx.rate").expect("built-in vital");
        for (measured, expected) in [(800.0, "<1 kB/s"), (1000.0, "1.0 kB/s")] {
            let code = vital.quantiser.encode(measured, None);
            let received = vital.quantiser.decode(code, None).expect("code is present");
            assert_eq!(
                format_metric(vital.name, vital.metric.unit, received),
                expected
            );
        }
        assert_eq!(short_vital_rate(0.0), "<1k");
    }
}
