//! What all commands share: their error type, their output, and times on the command line.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod clock;
pub mod duration;
mod failure;
pub mod output;
pub mod period;

pub use failure::Failure;
