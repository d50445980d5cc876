//! One evaluation of a rule.
//!
//! This module takes a compiled rule and samples, and returns an [`Observation`](observation::Observation): the series
//! that match, and the data that was missing.

pub mod buffer;
pub mod context;
pub mod gap;
pub mod observation;
pub mod ranges;
