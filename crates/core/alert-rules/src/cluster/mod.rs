//! What a node knows about the other members and their clocks.
//!
//! From the cluster table, this module computes the agreed time, and series about the members that rules can select.

pub mod clock;
pub mod members;
pub mod probes;
pub mod snapshot;
pub mod summary;
