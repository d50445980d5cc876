//! Compression, rollups, rates and trends of time series.
//!
//! Times are Unix milliseconds. New samples are appended to a [`Buffer`], which is later compressed
//! into a [`chunk`]. Meanwhile, the newest samples of many series are saved as a [`frame`]. All three
//! encodings keep every bit of a value. A [`Resampler`] turns samples into rollups and query results.

mod buffer;
pub mod chunk;
pub mod frame;
mod order;
mod resample;
mod trend;

pub use buffer::Buffer;
pub use order::{next_time, sort_rollups, sort_samples};
pub use peermon_model::Bucket;
pub use resample::{Mode, Resampler};
pub use trend::Trend;

/// How long a sample stays the value of its series, in milliseconds, as in Prometheus. A longer
/// time without samples is a gap.
pub const LOOKBACK: i64 = 300_000;
/// The samples from before its range that a read keeps of a series with fewer than two in the first
/// [`LOOKBACK`] of the range. They show its interval.
pub const EARLIER_SAMPLES_MAX: usize = 4;
