//! Formatting and parsing of values with units, shared by every frontend and the configuration.
//!
//! `web/src/units.ts` is the web UI's equivalent. Both are tested against `testdata/units.json`.
//!
//! ```
//! use peermon_model::units;
//!
//! assert_eq!(units::bytes(units::parse_bytes("1536M")?), "1.5 GiB");
//! assert_eq!(units::seconds(0.02), "20.0 ms");
//! # Ok::<(), units::ParseError>(())
//! ```

mod dimension;
mod display;
mod parse;
mod short;
#[cfg(test)]
mod tests;
mod vital;

pub use dimension::{Dimension, UNITS, UnitSuffix, find, suggestion};
pub use display::{age, bytes, exact_seconds, format, number, percent, rate, seconds};
pub use parse::{ParseError, parse_bytes, parse_duration, parse_percent};
pub use short::{
    short_bytes, short_count, short_latency, short_number, short_percent, short_rate, short_seconds,
};
pub use vital::{format_metric, short_vital_rate, vital_rate};
