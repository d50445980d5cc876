//! Takes the host's samples to the bus.
//!
//! 1. The thread in [`collect`] runs the collectors and [`ebpf`] at the times that [`round_times`] chooses.
//! 2. [`feed`] publishes each round, and [`series_cache`] keeps the bus's series in step with it.
//!
//! [`workload_rounds`] keeps earlier rounds, for the rates of workloads.

pub(crate) mod collect;
pub(crate) mod ebpf;
pub(crate) mod feed;
pub(crate) mod round_times;
pub(crate) mod series_cache;
pub(crate) mod workload_rounds;
