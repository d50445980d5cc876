//! Runs whole daemons in virtual time, deterministically.
//!
//! Each node is a [`peermon_agent::Daemon`] on a simulated [`peermon_platform::Machine`]. All of them
//! share one thread and one tokio runtime, whose clock jumps to the next timer when no task can run.
//! [`simulate`] gives a script a [`Cluster`], and [`run`] carries out a scenario with one.
//! See `dev/docs/cluster-simulation.md`.

mod clock;
mod cluster;
mod coroutine;
mod disk;
mod interpose;
mod runner;
mod site;
mod trace;
mod usage;
mod world;

pub use clock::{EPOCH, elapsed};
pub use cluster::{Client, Cluster, simulate};
pub use runner::{Outcome, run};
pub use trace::{Event, Trace};
pub use usage::{TaggingAllocator, Usage};
pub use world::{Conditions, Site};
