//! Prometheus remote write 1.0 and remote read.

mod names;
mod read;
mod receive;
mod wire;
mod write;

pub use read::{ReadQuery, ReadResponse, decode_read_request};
pub use receive::{WriteRequest, WrittenSeries};
pub use write::RemoteWrite;
