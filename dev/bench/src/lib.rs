//! Benchmark support: local clusters of real daemons, process accounting and result tables.
//!
//! Used by the `peermon-bench` binary and by `dev/bench/comparisons`. It is not shipped.

#![expect(clippy::print_stdout, reason = "benchmarks print their results")]

pub mod figures;
pub mod fleet;
pub mod process;
pub mod preflight;
pub mod table;
pub mod detection;
pub mod udp;
