//! Benchmark support: local clusters of real daemons, process accounting and result tables.
//!
//! Used by the `peermon-bench` binary and by `dev/bench/comparisons`. It is not shipped.

#![expect(clippy::print_stdout, reason = "benchmarks print their results")]

pub mod detection;
pub mod figures;
pub mod fleet;
pub mod preflight;
pub mod process;
pub mod table;
pub mod udp;
