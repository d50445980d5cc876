//! Tests of rules on clusters in one process.

mod defaults;
mod placement;
