//! Compression, rollups, rates and trends of time series.
//!
//! Times are Unix milliseconds. New samples pass a [`Throttle`] and are appended to a [`Buffer`],
//! which is later compressed into a [`chunk`]. Both encodings keep every bit of a value. A
//! [`Resampler`] turns samples into rollups and query results.

mod buffer;
pub mod chunk;
mod resample;
mod throttle;
mod trend;

pub use buffer::Buffer;
pub use resample::{Bucket, Mode, Resampler, union};
pub use throttle::Throttle;
pub use trend::Trend;
