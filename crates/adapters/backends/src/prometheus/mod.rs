//! Prometheus remote write 1.0 and remote read.

mod names;
mod read;
mod wire;
mod write;

pub use read::{ReadQuery, ReadResponse, decode_read_request};
pub use write::RemoteWrite;
