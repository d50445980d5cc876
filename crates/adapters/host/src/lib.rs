//! Readers of the local host's `/proc`, `/sys` and clock state.
//!
//! The collectors, the self-probes, the fault detection and the path tests share them. Reads are
//! limited in size. A driver can block one indefinitely, so callers use a [`pool::Pool`] or a thread
//! of their own.

pub mod adjtimex;
mod command_line;
mod error;
pub mod file;
pub mod limits;
pub mod mounts;
pub mod netlink;
pub mod pool;
pub mod procfs;
mod root;
pub mod sysfs;
#[cfg(feature = "testing")]
pub mod testing;
pub mod text;

pub use command_line::read_command_line;
pub use error::CollectError;
pub use root::{FileSystemSize, Root};
