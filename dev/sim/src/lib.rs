//! A deterministic discrete-event simulator for peermon clusters.
//!
//! Each simulated host runs a real [`peermon_node::Node`], including its encryption. The network,
//! clocks and workloads are simulated, and a reference model checks the nodes' tables as the
//! simulation runs. A run depends only on its seed, so every failure can be reproduced.
//!
//! ```
//! use peermon_sim::World;
//! use std::time::Duration;
//!
//! let mut world = World::new(1);
//! world.start_cluster(5);
//! world.run_until_converged(Duration::from_secs(3));
//!
//! world.crash(2);
//! world.run_for(Duration::from_secs(3));
//! assert_eq!(world.views_of(2), [peermon_model::MemberState::Down; 4]);
//! ```

mod ages;
mod attacker;
pub mod baseline;
mod clock;
mod emulator;
pub mod jobs;
mod machine;
mod model;
mod network;
mod probe;
mod queue;
mod record_cache;
mod rng;
pub mod traces;
mod world;

pub use ages::Ages;
pub use attacker::AttackStats;
pub use emulator::ClusterEmulator;
pub use machine::Workload;
pub use network::{BurstLoss, BurstScope, DropReason, Drops, Network, Partitions, Path, RateLimit};
pub use probe::Mount;
pub use rng::Rng;
pub use traces::Series;
pub use world::{Host, World};
