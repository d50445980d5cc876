//! The state of each alert.
//!
//! This module takes one observation after another. It returns the alerts that fired or were resolved, with their
//! labels and texts.

pub mod describe;
pub mod expansion;
pub(crate) mod lifecycle;
pub mod recording;
pub mod tracker;
