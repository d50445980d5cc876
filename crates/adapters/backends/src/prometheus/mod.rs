//! Prometheus remote write 1.0 and remote read.

mod chunks;
mod names;
mod read;
mod receive;
mod wire;
mod write;

pub use chunks::{ChunkedSeries, STREAMED_CONTENT_TYPE, encode_chunks_request, read_chunks};
pub use read::{ReadQuery, ReadResponse, decode_read_request};
pub use receive::{WriteRequest, WrittenSeries};
pub use write::RemoteWrite;
