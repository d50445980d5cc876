//! Compression, rollups, rates and trends of time series.
//!
//! Times are whole Unix seconds. New samples are appended to a [`Buffer`], which is later
//! compressed into a [`chunk`]. A [`Resampler`] turns samples into rollups and query results.

mod buffer;
pub mod chunk;
mod resample;
mod trend;

pub use buffer::Buffer;
pub use resample::{Bucket, Mode, Resampler, union};
pub use trend::Trend;
