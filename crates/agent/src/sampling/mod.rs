//! Takes the host's samples to the bus.
//!
//! 1. [`collect`] builds the source: the collectors and [`ebpf`].
//! 2. A [`thread`] with a [`standby`] runs it, and [`round_times`] chooses the timestamps.
//! 3. [`feed`] publishes each round, and [`series_cache`] keeps the bus's series in step with it.
//!
//! [`workload_rounds`] keeps earlier rounds, for the rates of workloads.

pub(crate) mod collect;
pub(crate) mod ebpf;
pub(crate) mod feed;
pub(crate) mod round_times;
pub(crate) mod series_cache;
mod standby;
pub(crate) mod thread;
pub(crate) mod workload_rounds;
