//! What a node knows about the time and the other members.
//!
//! This module takes the cluster table. It returns the agreed time, and series about the members that rules can select.

pub mod clock;
pub mod members;
pub mod probes;
pub mod snapshot;
pub mod summary;
