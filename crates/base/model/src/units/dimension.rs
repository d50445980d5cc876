//! Dimensions, and the unit suffixes of numeric literals.

use crate::Unit;
use std::fmt;

/// Maximum exponent of a base unit. Higher powers have no practical meaning.
const POWER_MAX: i8 = 4;

/// The physical dimension of a number, as exponents of the base units. Ratios and counts are
/// dimensionless.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Dimension {
    /// Bytes.
    data: i8,
    /// Seconds.
    time: i8,
    /// Degrees Celsius.
    temperature: i8,
}

const fn dimension(data: i8, time: i8, temperature: i8) -> Dimension {
    Dimension {
        data,
        time,
        temperature,
    }
}

impl Dimension {
    /// Ratios, counts and other dimensionless numbers.
    pub const PLAIN: Dimension = dimension(0, 0, 0);
    /// Bytes.
    pub const BYTES: Dimension = dimension(1, 0, 0);
    /// Bytes per second. Bit rates are converted to this.
    pub const BYTES_PER_SECOND: Dimension = dimension(1, -1, 0);
    /// Seconds.
    pub const SECONDS: Dimension = dimension(0, 1, 0);
    /// Events per second, and hertz.
    pub const PER_SECOND: Dimension = dimension(0, -1, 0);
    /// Degrees Celsius.
    pub const CELSIUS: Dimension = dimension(0, 0, 1);

    /// Returns the dimension of `unit` and the factor that converts its values to base units.
    pub const fn from_unit(unit: Unit) -> (Dimension, f64) {
        match unit {
            // The language has no suffixes for watts or rpm, so they are dimensionless.
            Unit::Ratio | Unit::Count | Unit::Watts | Unit::Rpm | Unit::None => {
                (Dimension::PLAIN, 1.0)
            }
            Unit::Bytes => (Dimension::BYTES, 1.0),
            Unit::BytesPerSecond => (Dimension::BYTES_PER_SECOND, 1.0),
            Unit::BitsPerSecond => (Dimension::BYTES_PER_SECOND, 0.125),
            Unit::Seconds => (Dimension::SECONDS, 1.0),
            Unit::PerSecond | Unit::Hertz => (Dimension::PER_SECOND, 1.0),
            Unit::Celsius => (Dimension::CELSIUS, 1.0),
        }
    }

    /// Returns the dimension of a product (`sign` 1) or a quotient (`sign` -1), or `None` if an
    /// exponent is too large.
    pub fn product(self, other: Dimension, sign: i8) -> Option<Dimension> {
        let sum = |a: i8, b: i8| Some(a + sign * b).filter(|p| p.abs() <= POWER_MAX);
        Some(dimension(
            sum(self.data, other.data)?,
            sum(self.time, other.time)?,
            sum(self.temperature, other.temperature)?,
        ))
    }

    /// Returns a typical unit suffix, for use in hints.
    pub fn example(self) -> Option<&'static str> {
        match self {
            Dimension::BYTES => Some("GiB"),
            Dimension::BYTES_PER_SECOND => Some("MB/s"),
            Dimension::SECONDS => Some("s"),
            Dimension::PER_SECOND => Some("/s"),
            Dimension::CELSIUS => Some("C"),
            _ => None,
        }
    }
}

impl fmt::Display for Dimension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Dimension::PLAIN => return f.write_str("a number without a unit"),
            Dimension::BYTES => return f.write_str("a size in bytes"),
            Dimension::BYTES_PER_SECOND => return f.write_str("a data rate"),
            Dimension::SECONDS => return f.write_str("a duration"),
            Dimension::PER_SECOND => return f.write_str("a rate per second"),
            Dimension::CELSIUS => return f.write_str("a temperature"),
            _ => {}
        }

        f.write_str("a value in")?;
        for (power, name) in [
            (self.data, "byte"),
            (self.time, "second"),
            (self.temperature, "degree"),
        ] {
            match power {
                0 => {}
                1 => write!(f, " {name}")?,
                p => write!(f, " {name}^{p}")?,
            }
        }
        Ok(())
    }
}

/// A unit suffix of a numeric literal.
#[derive(PartialEq, Debug)]
pub struct UnitSuffix {
    /// The spelling accepted in input.
    pub symbol: &'static str,
    /// The spelling used in output.
    pub canonical: &'static str,
    /// The factor that converts to base units.
    pub scale: f64,
    /// The quantity that the suffix measures.
    pub dimension: Dimension,
}

const fn unit(symbol: &'static str, scale: f64, dimension: Dimension) -> UnitSuffix {
    UnitSuffix {
        symbol,
        canonical: symbol,
        scale,
        dimension,
    }
}

const fn alias(
    symbol: &'static str,
    canonical: &'static str,
    scale: f64,
    dimension: Dimension,
) -> UnitSuffix {
    UnitSuffix {
        symbol,
        canonical,
        scale,
        dimension,
    }
}

const KI: f64 = 1024.0;
use Dimension as D;

/// All suffixes. Single-letter sizes are powers of 1,024, as in `free`, `sort`, Slurm and LSF.
pub static UNITS: &[UnitSuffix] = &[
    unit("%", 0.01, D::PLAIN),
    unit("B", 1.0, D::BYTES),
    unit("kB", 1e3, D::BYTES),
    alias("KB", "kB", 1e3, D::BYTES),
    unit("MB", 1e6, D::BYTES),
    unit("GB", 1e9, D::BYTES),
    unit("TB", 1e12, D::BYTES),
    unit("PB", 1e15, D::BYTES),
    unit("KiB", KI, D::BYTES),
    unit("MiB", KI * KI, D::BYTES),
    unit("GiB", KI * KI * KI, D::BYTES),
    unit("TiB", KI * KI * KI * KI, D::BYTES),
    unit("PiB", KI * KI * KI * KI * KI, D::BYTES),
    alias("K", "KiB", KI, D::BYTES),
    alias("M", "MiB", KI * KI, D::BYTES),
    alias("G", "GiB", KI * KI * KI, D::BYTES),
    alias("T", "TiB", KI * KI * KI * KI, D::BYTES),
    alias("P", "PiB", KI * KI * KI * KI * KI, D::BYTES),
    unit("B/s", 1.0, D::BYTES_PER_SECOND),
    unit("kB/s", 1e3, D::BYTES_PER_SECOND),
    alias("KB/s", "kB/s", 1e3, D::BYTES_PER_SECOND),
    unit("MB/s", 1e6, D::BYTES_PER_SECOND),
    unit("GB/s", 1e9, D::BYTES_PER_SECOND),
    unit("TB/s", 1e12, D::BYTES_PER_SECOND),
    unit("KiB/s", KI, D::BYTES_PER_SECOND),
    unit("MiB/s", KI * KI, D::BYTES_PER_SECOND),
    unit("GiB/s", KI * KI * KI, D::BYTES_PER_SECOND),
    unit("bit/s", 0.125, D::BYTES_PER_SECOND),
    unit("kbit/s", 125.0, D::BYTES_PER_SECOND),
    unit("Mbit/s", 125e3, D::BYTES_PER_SECOND),
    unit("Gbit/s", 125e6, D::BYTES_PER_SECOND),
    unit("Tbit/s", 125e9, D::BYTES_PER_SECOND),
    alias("bps", "bit/s", 0.125, D::BYTES_PER_SECOND),
    alias("kbps", "kbit/s", 125.0, D::BYTES_PER_SECOND),
    alias("Mbps", "Mbit/s", 125e3, D::BYTES_PER_SECOND),
    alias("Gbps", "Gbit/s", 125e6, D::BYTES_PER_SECOND),
    unit("ns", 1e-9, D::SECONDS),
    unit("us", 1e-6, D::SECONDS),
    alias("µs", "us", 1e-6, D::SECONDS),
    unit("ms", 1e-3, D::SECONDS),
    unit("s", 1.0, D::SECONDS),
    alias("sec", "s", 1.0, D::SECONDS),
    unit("min", 60.0, D::SECONDS),
    alias("m", "min", 60.0, D::SECONDS),
    unit("h", 3600.0, D::SECONDS),
    unit("d", 86_400.0, D::SECONDS),
    unit("w", 604_800.0, D::SECONDS),
    unit("/s", 1.0, D::PER_SECOND),
    unit("Hz", 1.0, D::PER_SECOND),
    unit("kHz", 1e3, D::PER_SECOND),
    unit("MHz", 1e6, D::PER_SECOND),
    unit("GHz", 1e9, D::PER_SECOND),
    unit("C", 1.0, D::CELSIUS),
    alias("°C", "C", 1.0, D::CELSIUS),
];

/// Returns the canonical entry for a suffix.
pub fn find(symbol: &str) -> Option<&'static UnitSuffix> {
    let canonical = UNITS.iter().find(|u| u.symbol == symbol)?.canonical;
    UNITS.iter().find(|u| u.symbol == canonical)
}

/// Returns a hint for an unknown suffix.
pub fn suggestion(symbol: &str) -> String {
    let ambiguous = [
        ("Mb", "MB or Mbit/s"),
        ("Gb", "GB or Gbit/s"),
        ("Kb", "kB or kbit/s"),
    ];
    if let Some((_, options)) = ambiguous.iter().find(|(w, _)| *w == symbol) {
        return format!("write {options}");
    }
    match UNITS.iter().find(|u| u.symbol.eq_ignore_ascii_case(symbol)) {
        Some(u) => format!("write {}", u.symbol),
        None => "valid units include % KiB MiB GiB MB GB MB/s Gbit/s us ms s min h d /s MHz GHz C"
            .to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_match_their_canonical_unit() {
        for (i, u) in UNITS.iter().enumerate() {
            let c = find(u.canonical).expect("a canonical unit is in the list");
            assert_eq!(
                (c.symbol, c.scale, c.dimension),
                (u.canonical, u.scale, u.dimension),
                "{}",
                u.symbol
            );
            assert!(
                UNITS[..i].iter().all(|v| v.symbol != u.symbol),
                "duplicate suffix {}",
                u.symbol
            );
        }
    }

    #[test]
    fn powers_are_bounded() {
        let mut d = Dimension::BYTES;
        for _ in 1..POWER_MAX {
            d = d.product(Dimension::BYTES, 1).expect("within the limit");
        }
        assert_eq!(d.product(Dimension::BYTES, 1), None);
        assert_eq!(
            Dimension::BYTES.product(Dimension::SECONDS, -1),
            Some(Dimension::BYTES_PER_SECOND)
        );
        assert_eq!(
            Dimension::BYTES.product(Dimension::BYTES, -1),
            Some(Dimension::PLAIN)
        );
    }
}
