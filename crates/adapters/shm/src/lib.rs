//! The cluster table in a memory-mapped file.
//!
//! The daemon publishes the table next to its API socket. A read makes no system call and never
//! waits for the daemon. `clients/c/peermon.h` reads the same format.
//!
//! ```no_run
//! # fn main() -> Result<(), peermon_shm::Error> {
//! let table = peermon_shm::Reader::open("/run/peermon/peermon.sock.table")?;
//! if let Some(node) = table.find("node7")? {
//!     println!("{:?} {:?}", node.state(), node.vital("cpu.busy"));
//! }
//! # Ok(()) }
//! ```

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod layout;
mod reader;
mod row;
mod rows;
mod writer;

pub use reader::{Error, Reader};
pub use row::Row;
pub use rows::Rows;
pub use writer::Writer;

use std::path::{Path, PathBuf};

/// Returns the path of the table that belongs to the daemon with this API socket.
pub fn table_path(socket: &Path) -> PathBuf {
    socket.with_added_extension("table")
}

#[cfg(test)]
mod tests;
