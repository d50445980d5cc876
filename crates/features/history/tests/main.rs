//! Tests of history on clusters in one process.

mod cluster;
mod promql;
