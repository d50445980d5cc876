//! Stage 1: takes an API request, and returns the response with warnings about missing data.
//!
//! [`promql`], [`select`] and [`inputs`] turn a request into a `Task` for the next stage. [`chart`], [`rest`],
//! [`incomplete`] and [`gap_points`] help with PromQL requests. [`labels`], [`events`], [`processes`] and [`holders`]
//! read no samples, so they call the other nodes directly.

mod chart;
pub(crate) mod events;
mod gap_points;
pub(crate) mod holders;
pub(crate) mod incomplete;
mod inputs;
mod labels;
pub(crate) mod processes;
pub(crate) mod promql;
mod rest;
pub(crate) mod select;
