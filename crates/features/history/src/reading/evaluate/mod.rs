//! Stage 3: takes an `Assignment`, and returns its `Outcome`: partial results, and a report of missing data.
//!
//! [`dispatch`] sends each assignment to its evaluator. There, [`local`] runs the PromQL engine or streams samples,
//! over the evaluator's own store and the series from the next stage. [`former`] finds the history that re-imaged
//! machines have lost.

pub(crate) mod dispatch;
pub(crate) mod former;
pub(crate) mod local;
