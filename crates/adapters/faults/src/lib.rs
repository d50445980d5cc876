//! Hardware faults: their kinds, the node's list of them, and readers of the kernel log and SMART.
//!
//! The checks are collectors in `peermon-collector`. A check either reports a state, with
//! [`Faults::observe`], or something that happened once, with [`Faults::raise`]. The fault's kind
//! decides its effect and how it ends.

pub mod drive_health;
pub mod drives;
mod fault;
pub mod fuzzing;
mod gpus;
pub mod growth;
pub mod helper;
pub mod kernel_log;
pub mod kinds;
mod kmsg;
mod list;
pub mod machine_check;
pub mod patterns;
pub mod record;
pub mod smartctl;
mod text;
pub mod xid;

pub use fault::Fault;
pub use gpus::GpuUsers;
pub use list::{FAULT, FAULTS_MAX, Faults, Inventory, Item, wall_clock};
pub use text::pci_address;
